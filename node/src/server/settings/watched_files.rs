//! Secret files, which are read at startup and reloaded when their contents change.
//!
//! Contents are polled and compared, because files can be replaced in too many ways for change notifications
//! to be reliable.

use std::time::Duration;

use super::SettingsError;

/// The interval at which the files are polled.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A list of watchers. On each poll, a watcher reads its files and applies their contents if they changed.
#[derive(Default)]
pub struct WatchedFiles<'a>(Vec<Box<dyn FnMut() + Send + 'a>>);

impl<'a> WatchedFiles<'a> {
    /// Calls `take` whenever `read` returns contents that differ from those in use, initially `used`. `what`
    /// names the files in the log.
    pub fn watch<T: Clone + PartialEq + Send + 'a>(
        &mut self,
        what: &'static str,
        used: T,
        read: impl Fn() -> Result<T, SettingsError> + Send + 'a,
        take: impl Fn(&T) -> Result<(), String> + Send + 'a,
    ) {
        let mut looks = Looks { last: Ok(used.clone()), used };
        self.0.push(Box::new(move || {
            log_reload(what, looks.take(read().map_err(SettingsError::into_text), &take));
        }));
    }

    /// Like `watch`, for files that other code also loads or writes. `used` returns the contents that it last
    /// loaded or wrote.
    pub fn watch_shared<T: Clone + PartialEq + Send + 'a>(
        &mut self,
        what: &'static str,
        used: impl Fn() -> T + Send + 'a,
        read: impl Fn() -> Result<T, SettingsError> + Send + 'a,
        take: impl Fn(&T) -> Result<(), String> + Send + 'a,
    ) {
        let mut looks = Looks { last: Ok(used()), used: used() };
        self.0.push(Box::new(move || {
            let found = read().map_err(SettingsError::into_text);
            looks.used = used();
            log_reload(what, looks.take(found, &take));
        }));
    }

    pub fn look(&mut self) {
        self.0.iter_mut().for_each(|look| look());
    }
}

fn log_reload(what: &str, outcome: Option<Result<(), String>>) {
    match outcome {
        Some(Ok(())) => tracing::info!("reloaded the {what} from the changed files"),
        Some(Err(why)) => {
            tracing::warn!("keeping the previous {what}, because the changed files cannot be used: {why}");
        }
        None => {}
    }
}

/// The contents in use, and the result of the last read.
struct Looks<T> {
    used: T,
    last: Result<T, String>,
}

impl<T: Clone + PartialEq> Looks<T> {
    /// Applies `found` with `renew` unless it is already in use, and returns the outcome to log, if any.
    /// Unusable contents are reported once but retried on every poll, because they may become valid later.
    fn take(
        &mut self,
        found: Result<T, String>,
        renew: impl FnOnce(&T) -> Result<(), String>,
    ) -> Option<Result<(), String>> {
        let is_new = found != self.last;
        self.last = found.clone();
        if found.as_ref() == Ok(&self.used) {
            return None;
        }
        let renewed = found.and_then(|found| {
            renew(&found)?;
            self.used = found;
            Ok(())
        });
        (renewed.is_ok() || is_new).then_some(renewed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_files_are_applied_once_valid() {
        let holding = |text: &str| Ok(text.to_owned());
        let mut looks = Looks { used: holding("first").unwrap(), last: holding("first") };
        let (good, bad) = (|_: &String| Ok(()), |_: &String| Err("half".to_owned()));
        let unasked = |_: &String| panic!("it is in use");
        assert_eq!(looks.take(holding("first"), unasked), None);
        assert_eq!(looks.take(holding("sec"), bad), Some(Err("half".to_owned())));
        assert_eq!(looks.take(holding("sec"), bad), None, "it was said");
        assert_eq!(looks.take(Err("gone".to_owned()), unasked), Some(Err("gone".to_owned())));
        assert_eq!(looks.take(holding("second"), good), Some(Ok(())));
        assert_eq!(looks.take(holding("second"), unasked), None);
        assert_eq!(looks.take(holding("later"), bad), Some(Err("half".to_owned())));
        assert_eq!(looks.take(holding("later"), good), Some(Ok(())), "its time has come");
    }
}
