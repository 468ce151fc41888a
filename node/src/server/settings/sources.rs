//! `[[sources]]` in the configuration file.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use serde::Deserialize;

use super::{SettingsError, text_file};
use crate::replica::source::Source;

const TIME_LIMIT: Duration = Duration::from_secs(5);
const DELAY: Duration = Duration::from_secs(1);

#[derive(PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SourceTable {
    pub namespace: String,
    url: Option<String>,
    pub url_file: Option<PathBuf>,
    table: Option<String>,
    key_column: Option<String>,
    value_column: Option<String>,
    stamp_column: Option<String>,
    write: Option<String>,
    delay: Option<String>,
    queue_limit: Option<usize>,
    retry_for: Option<String>,
    time_limit: Option<String>,
}

impl SourceTable {
    pub(super) fn url(&self) -> Result<String, SettingsError> {
        Ok(match (&self.url, &self.url_file) {
            (Some(url), None) => url.trim().to_owned(),
            (None, Some(path)) => text_file::word(&text_file::read(path, "the URL of a source")?).to_owned(),
            _ => return Err(self.wrong("give either url or url_file")),
        })
    }

    pub fn open(&self) -> Result<Source, SettingsError> {
        let url = self.url()?;
        let write = self.write.as_deref().unwrap_or("never").trim().to_ascii_lowercase();
        let time_limit = self.time("time_limit", self.time_limit.as_deref(), TIME_LIMIT)?;
        let is_sql = ["postgres:", "postgresql:", "sqlite:"]
            .iter()
            .any(|scheme| url.to_ascii_lowercase().starts_with(scheme));
        let names_columns =
            [&self.key_column, &self.value_column, &self.stamp_column].iter().any(|column| column.is_some());
        let source = match &self.table {
            Some(_) if write == "behind" && self.stamp_column.is_none() => {
                return Err(self.wrong("write = \"behind\" needs a stamp_column of bytea or BLOB"));
            }
            Some(table) => self.sql(&url, table, time_limit)?,
            None if is_sql || names_columns => return Err(self.wrong("the setting `table` is required")),
            None => self.objects(&url, write == "behind")?,
        };
        let source = source.time_limit(time_limit);
        match write.as_str() {
            "behind" => {
                let source = source.write_behind(self.time("delay", self.delay.as_deref(), DELAY)?);
                let source = match self.retry_for.as_deref() {
                    None => source,
                    text => source.retry_for(self.time("retry_for", text, Duration::ZERO)?),
                };
                Ok(self.queue_limit.into_iter().fold(source, Source::queue_limit))
            }
            "never" | "through"
                if self.delay.is_some() || self.queue_limit.is_some() || self.retry_for.is_some() =>
            {
                Err(self.wrong("delay, queue_limit and retry_for apply only to write = \"behind\""))
            }
            "never" => Ok(source),
            "through" => Ok(source.write_through()),
            _ => Err(self.wrong(format_args!("write must be never, through or behind, not {write:?}"))),
        }
    }

    #[cfg(feature = "sql")]
    fn sql(&self, url: &str, table: &str, time_limit: Duration) -> Result<Source, SettingsError> {
        use crate::replica::source::SqlTable;

        // Use a slightly shorter limit, so that the database's own error arrives first.
        let table =
            SqlTable::new(url, table).map_err(|error| self.wrong(error))?.time_limit(time_limit.mul_f64(0.9));
        let table = self.key_column.iter().fold(table, SqlTable::key_column);
        let table = self.value_column.iter().fold(table, SqlTable::value_column);
        Ok(Source::new(self.stamp_column.iter().fold(table, SqlTable::stamp_column)))
    }

    #[cfg(not(feature = "sql"))]
    fn sql(&self, _: &str, _: &str, _: Duration) -> Result<Source, SettingsError> {
        Err(self.wrong(super::error::missing_feature("a table", "sql")))
    }

    #[cfg(feature = "objects")]
    fn objects(&self, url: &str, is_stamped: bool) -> Result<Source, SettingsError> {
        // A missing folder is not a usage error, because it may be mounted later.
        let is_folder = !url.contains("://") || url.starts_with("file:");
        let objects = crate::replica::source::Objects::open(url).map_err(|error| {
            if is_folder { SettingsError::failed(self.about(error)) } else { self.wrong(error) }
        })?;
        Ok(Source::new(if is_stamped { objects.stamped() } else { objects }))
    }

    #[cfg(not(feature = "objects"))]
    fn objects(&self, _: &str, _: bool) -> Result<Source, SettingsError> {
        Err(self.wrong(super::error::missing_feature("a folder or a bucket", "objects")))
    }

    fn time(&self, name: &str, text: Option<&str>, default: Duration) -> Result<Duration, SettingsError> {
        let parse = |text: &str| {
            humantime::parse_duration(&text.trim().to_ascii_lowercase())
                .map_err(|error| self.wrong(format_args!("{name} {text:?}: {error}")))
        };
        text.map_or(Ok(default), parse)
    }

    fn wrong(&self, problem: impl fmt::Display) -> SettingsError {
        SettingsError::usage(self.about(problem))
    }

    fn about(&self, problem: impl fmt::Display) -> String {
        format!("the source of the namespace {:?}: {problem}", self.namespace)
    }
}

/// Omits the URL, which may contain a password.
impl fmt::Debug for SourceTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SourceTable").field("namespace", &self.namespace).finish_non_exhaustive()
    }
}
