//! The log, whose filter can be changed while the process runs.

use std::io::IsTerminal;
use std::sync::Arc;

use rumour::redis::LogFilter;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Registry, fmt, reload};

use super::{Failure, output};

pub(super) const DEFAULT_FILTER: &str = "info";

/// The Raft library logs an error for every message to a dead voter. The node reports what matters itself.
const QUIET_LIBRARY: &str = "openraft=off";
/// A node mutes the library unless this target is enabled.
const SHOWN_LIBRARY: &str = "openraft::shown=debug";

#[derive(Debug)]
pub(super) struct Log(reload::Handle<EnvFilter, Registry>);

/// Starts logging to standard error.
pub(super) fn start(filter: &str, json: bool) -> Result<Arc<Log>, Failure> {
    let (filter, handle) = reload::Layer::new(parse(filter)?);
    // Files and pipes get no colours.
    let colours = std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none();
    let subscriber = Registry::default().with(filter);
    let lines = fmt::layer().with_writer(|| output::Log).with_ansi(colours);
    let started =
        if json { subscriber.with(lines.json()).try_init() } else { subscriber.with(lines).try_init() };
    started.map(|()| Arc::new(Log(handle))).map_err(Failure::failed)
}

/// Parses a filter in the syntax of `RUST_LOG`.
pub(super) fn parse(text: &str) -> Result<EnvFilter, Failure> {
    check(text).map_err(Failure::usage)?;
    let library = if text.contains("openraft") { SHOWN_LIBRARY } else { QUIET_LIBRARY };
    EnvFilter::try_new(format!("{library},{text}"))
        .map_err(|error| Failure::usage(format!("--log or RUMOUR_LOG {text:?}: {error}")))
}

/// Rejects a bare word that is not a level. It would be parsed as a module name, so a misspelt level would
/// silence the log.
fn check(filter: &str) -> Result<(), String> {
    if filter.contains(['=', ',']) || filter.starts_with("rumour") || filter.parse::<LevelFilter>().is_ok() {
        Ok(())
    } else {
        Err(format!(
            "{filter:?} logs nothing: give off, error, warn, info, debug or trace, or a filter such as info,rumour=debug"
        ))
    }
}

impl LogFilter for Log {
    fn get(&self) -> String {
        let filter = self.0.with_current(ToString::to_string).unwrap_or_default();
        Vec::from_iter(filter.split(',').filter(|part| ![QUIET_LIBRARY, SHOWN_LIBRARY].contains(part)))
            .join(",")
    }

    fn set(&self, filter: &str) -> Result<(), String> {
        self.0.reload(parse(filter).map_err(Failure::into_text)?).map_err(|error| error.to_string())
    }
}
