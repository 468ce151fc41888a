//! The error of reading settings.

use std::fmt::Display;

use clap::{Args, Command};

use super::args::RunArgs;
use crate::base::secrets;
use crate::replica::error::NodeError;

/// The reason why settings cannot be used. Its message names settings by their flags, and masks secrets.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    /// A setting is missing or invalid.
    #[error("{0}")]
    Usage(String),
    /// A file or an address that the settings name cannot be used.
    #[error("{0}")]
    Failed(String),
}

impl SettingsError {
    pub(super) fn failed(error: impl Display) -> Self {
        Self::Failed(secrets::redact(&error.to_string()))
    }

    pub(super) fn usage(error: impl Display) -> Self {
        Self::Usage(secrets::redact(&error.to_string()))
    }

    /// Returns the message.
    pub fn into_text(self) -> String {
        let (Self::Usage(text) | Self::Failed(text)) = self;
        text
    }
}

/// Names the environment variables instead of the flags, which a service does not have.
impl From<SettingsError> for NodeError {
    fn from(error: SettingsError) -> Self {
        let command = RunArgs::augment_args(Command::new("run"));
        let mut names = Vec::from_iter(
            command.get_arguments().filter_map(|arg| Some((arg.get_long()?, arg.get_env()?.to_str()?))),
        );
        // Some flags begin with another.
        names.sort_by_key(|(flag, _)| std::cmp::Reverse(flag.len()));
        let rename =
            |text: String, (flag, variable): &(&str, &str)| text.replace(&format!("--{flag}"), variable);
        Self::Config(names.iter().fold(error.into_text(), rename))
    }
}

/// Returns the message for a setting that this build cannot serve.
#[cfg(not(all(feature = "objects", feature = "sql")))]
pub(super) fn missing_feature(setting: &str, feature: &str) -> String {
    let advice = if cfg!(feature = "binary") { "; `cargo run -- ...` builds the full server" } else { "" };
    format!("{setting} needs rumour's feature `{feature}`{advice}")
}
