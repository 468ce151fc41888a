//! Finds environment variables that look like settings, but that nothing reads.

use super::config_file::{TABLES, intended_key};
use super::written::definitions;
use super::{SettingsError, text_file};
use crate::base::text;

const PREFIX: &str = "RUMOUR_";
/// The one secret that a variable can hold. It has no flag, because other users can read the flags of a process.
pub const REDIS_PASSWORD: &str = "RUMOUR_REDIS_PASSWORD";
const MISSPELT_PREFIX: &str = "RUMOR_";
/// The variables of the other `rumour` commands, which often share a node's environment.
const OF_COMMANDS: [&str; 8] = [
    "ADMIN_TRUST_FILE",
    "ADMIN_URL",
    "CLIENT_CERT_FILE",
    "CLIENT_KEY_FILE",
    "HISTORY_FILE",
    "REDIS_TRUST_FILE",
    "REDIS_USER",
    "TOKEN_FILE",
];
/// The first words of the variables of builds, tests and the simulator.
const OF_TOOLS: [&str; 4] = ["BUILD", "COMMIT", "SIM", "TEST"];

/// Returns a warning for each such variable of this process. No warning has the value, which may be a secret.
pub fn warnings() -> Vec<String> {
    let definitions = definitions();
    let keys = Vec::from_iter(definitions.get_arguments().map(|arg| arg.get_id().as_str()));
    std::env::vars_os()
        .filter_map(|(name, value)| warning(&name.to_string_lossy(), &value.to_string_lossy(), &keys))
        .collect()
}

/// Returns the Redis password in the environment, if there is one.
pub fn redis_password() -> Result<Option<String>, SettingsError> {
    let Some(value) = std::env::var_os(REDIS_PASSWORD).filter(|value| !value.is_empty()) else {
        return Ok(None);
    };
    let text = value.into_string().ok().filter(|text| !text_file::word(text).trim().is_empty());
    text.map(Some).ok_or_else(|| SettingsError::usage(format!("{REDIS_PASSWORD} is blank, or is not UTF-8")))
}

/// Logs the [`warnings`].
pub fn log_warnings() {
    for warning in warnings() {
        tracing::warn!("{warning}");
    }
}

fn warning(name: &str, value: &str, keys: &[&str]) -> Option<String> {
    let upper = name.trim_matches(text::is_blank).to_uppercase();
    let key = upper.strip_prefix(PREFIX).or_else(|| upper.strip_prefix(MISSPELT_PREFIX))?.to_lowercase();
    if value.is_empty() || name == REDIS_PASSWORD || is_known(name, keys) || is_service_link(name, value) {
        return None;
    }
    let advice = match intended_key(&key, &[keys, &TABLES].concat()) {
        Some(table) if TABLES.contains(&table) => format!("only the configuration file can set {table}"),
        Some(meant) if meant.ends_with("_file") => {
            format!("did you mean {PREFIX}{}, which takes the path of a file?", meant.to_uppercase())
        }
        Some(meant) => format!("did you mean {PREFIX}{}?", meant.to_uppercase()),
        None => "`rumour run --help` lists the variables".to_owned(),
    };
    Some(format!("the variable {name:?} is not a setting, and is ignored: {advice}"))
}

fn is_known(name: &str, keys: &[&str]) -> bool {
    let Some(name) = name.strip_prefix(PREFIX) else { return false };
    keys.iter().any(|key| key.to_uppercase() == name)
        || OF_COMMANDS.contains(&name)
        || name.split('_').next().is_some_and(|word| OF_TOOLS.contains(&word))
}

/// Returns whether Kubernetes sets this variable for a service whose name begins with `rumour`.
fn is_service_link(name: &str, value: &str) -> bool {
    match Vec::from_iter(name.split('_')).as_slice() {
        [.., "SERVICE", "HOST" | "PORT"]
        | [.., "PORT", _, "TCP" | "UDP" | "SCTP"]
        | [.., "PORT", _, "TCP" | "UDP" | "SCTP", "ADDR" | "PORT" | "PROTO"] => true,
        _ if name.contains("_SERVICE_PORT_") => true,
        // A user who sets `RUMOUR_PORT` gives a number.
        [.., "PORT"] => matches!(value.split_once("://"), Some(("tcp" | "udp" | "sctp", _))),
        _ => false,
    }
}
