//! Files with secrets: read at the start, and again when what they hold has changed.
//!
//! Contents are compared, because files are replaced in too many ways to be told of each.

use super::Failure;

/// Each look reads some files, and has what they hold used if that has changed.
#[derive(Default)]
pub(super) struct WatchedFiles<'a>(Vec<Box<dyn FnMut() + 'a>>);

impl<'a> WatchedFiles<'a> {
    /// Has `take` called with what `read` gives whenever that is not in use, as `used` is at first. `what` names it in the log.
    pub(super) fn watch<T: Clone + PartialEq + 'a>(
        &mut self,
        what: &'static str,
        used: T,
        read: impl Fn() -> Result<T, Failure> + 'a,
        take: impl Fn(&T) -> Result<(), String> + 'a,
    ) {
        let mut looks = Looks { last: Ok(used.clone()), used };
        self.0.push(Box::new(move || tell(what, looks.take(read().map_err(Failure::into_text), &take))));
    }

    /// The same where others read or write the files too, and `used` says what they did last.
    pub(super) fn watch_shared<T: Clone + PartialEq + 'a>(
        &mut self,
        what: &'static str,
        used: impl Fn() -> T + 'a,
        read: impl Fn() -> Result<T, Failure> + 'a,
        take: impl Fn(&T) -> Result<(), String> + 'a,
    ) {
        let mut looks = Looks { last: Ok(used()), used: used() };
        self.0.push(Box::new(move || {
            let found = read().map_err(Failure::into_text);
            looks.used = used();
            tell(what, looks.take(found, &take));
        }));
    }

    pub(super) fn look(&mut self) {
        self.0.iter_mut().for_each(|look| look());
    }
}

fn tell(what: &str, outcome: Option<Result<(), String>>) {
    match outcome {
        Some(Ok(())) => tracing::info!("the changed files of the {what} are in use"),
        Some(Err(why)) => {
            tracing::warn!("the former {what} stays, as the changed files cannot be used: {why}");
        }
        None => {}
    }
}

/// What was found in the files so far.
struct Looks<T> {
    used: T,
    last: Result<T, String>,
}

impl<T: Clone + PartialEq> Looks<T> {
    /// Tries what was found unless it is in use. Gives what there is to say; what cannot be used is named once and tried on, as it may
    /// be good from a later time on.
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
    fn changed_files_are_taken_once_they_can_be_used() {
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
