//! The settings of a node. In order of precedence: flags, the environment, the configuration file, a
//! preset, the defaults.
//!
//! [`RunArgs`] is the only definition of the settings, and clap parses them whatever their source.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use clap::builder::Resettable;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use serde::Serialize;
use toml::Spanned;
use toml::de::DeTable;

use super::args::RunArgs;
use super::config_file::{self, ConfigFile, RedisConf, TABLES};
use super::preset::Preset;
use super::{SettingsError, text_file};
use crate::base::text::look_alike_note;

const DEFAULT_PATH: &str = "rumour.toml";

/// The origin of a setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Source {
    Flag,
    Environment,
    File,
    Preset,
}

/// Unparsed setting values and their origins, by key.
#[derive(Debug, Clone, Default)]
pub struct Written(pub BTreeMap<String, (Vec<OsString>, Source)>);

pub struct Merged {
    pub args: RunArgs,
    pub written: Written,
}

/// Returns the flags of `rumour run`, changed so that each takes a value and ignores the environment.
pub fn definitions() -> Command {
    RunArgs::augment_args(Command::new("run").no_binary_name(true)).mut_args(|arg| match arg.get_action() {
        ArgAction::SetTrue => arg.action(ArgAction::Set).default_value("false").env(Resettable::Reset),
        _ => arg.env(Resettable::Reset),
    })
}

impl Written {
    /// Collects the node settings that a command received from flags and the environment.
    pub fn by(matches: &ArgMatches) -> Self {
        let given = |arg: &Arg| {
            let key = arg.get_id().as_str();
            let values = matches.try_get_raw(key).ok()??.map(OsString::from).collect();
            match matches.value_source(key)? {
                ValueSource::CommandLine => Some((key.to_owned(), (values, Source::Flag))),
                ValueSource::EnvVariable => Some((key.to_owned(), (values, Source::Environment))),
                _ => None,
            }
        };
        Self(definitions().get_arguments().filter_map(given).collect())
    }

    /// Collects the node settings from environment variables. Empty variables count as unset.
    pub(super) fn in_variables(variable: impl Fn(&OsStr) -> Option<OsString>) -> Result<Self, SettingsError> {
        let mut all = Self::default();
        for arg in RunArgs::augment_args(Command::new("run")).get_arguments() {
            let Some(name) = arg.get_env() else { continue };
            let Some(value) = variable(name).filter(|value| !value.is_empty()) else { continue };
            let one = Self([(arg.get_id().to_string(), (vec![value], Source::Environment))].into());
            one.parse()
                .map_err(|why| SettingsError::usage(format!("{} is invalid: {why}", name.display())))?;
            all.0.extend(one.0);
        }
        Ok(all)
    }

    /// Reads the configuration file and merges its current settings with these.
    pub fn complete(&self) -> Result<Merged, SettingsError> {
        let named = self.0.get("config").and_then(|(values, _)| values.first()).map(PathBuf::from);
        match named.or_else(|| Some(PathBuf::from(DEFAULT_PATH)).filter(|path| path.exists())) {
            Some(path) => self.with_file(&text_file::read(&path, "the configuration")?, &path),
            None => self.with_file("", Path::new(DEFAULT_PATH)),
        }
    }

    /// Merges the settings in `text`, which is the content of the file at `path`, with these.
    pub fn with_file(&self, text: &str, path: &Path) -> Result<Merged, SettingsError> {
        if let Some(conf) = RedisConf::recognise(text) {
            return Err(SettingsError::usage(format!(
                "{} is in the format of redis.conf, but rumour reads TOML. Write a rumour.toml with {}. \
                 Leave the other directives out; `rumour run --help` describes all settings",
                path.display(),
                conf.advice(|key, value| values_of(key, &value.into()).is_ok())
            )));
        }
        let merged = config_file::parse(text).and_then(|table| self.with_table(&table, text));
        merged.map_err(|(line, problem)| {
            SettingsError::usage(format!("{} line {line}: {problem}", path.display()))
        })
    }

    /// Merges the settings in `table`, which was parsed from `text`, with these. An error has the line number and the
    /// problem.
    pub fn with_table(&self, table: &Spanned<DeTable<'_>>, text: &str) -> Result<Merged, (usize, String)> {
        let wrong = |problem| (config_file::line_at(text, table.span().start), problem);
        let file = ConfigFile::read(table.clone(), text)?;
        let mut written = self.clone();
        // These settings may result from an earlier merge, whose preset must yield to this table too.
        written.0.retain(|_, (_, source)| *source != Source::Preset);
        for (key, value, line) in &file.entries {
            let values = values_of(key, value).map_err(|problem| (*line, problem))?;
            written.0.entry(key.clone()).or_insert((values, Source::File));
        }
        let preset = written.parse().map_err(wrong)?.get_one::<Preset>("preset").copied();
        for (key, value) in preset.into_iter().flat_map(Preset::settings) {
            written.0.entry((*key).to_owned()).or_insert_with(|| (vec![value.into()], Source::Preset));
        }
        let args = RunArgs::from_arg_matches(&written.parse().map_err(wrong)?)
            .map_err(|error| wrong(error.to_string()))?;
        Ok(Merged { args: RunArgs { namespaces: file.namespaces, sources: file.sources, ..args }, written })
    }

    fn parse(&self) -> Result<ArgMatches, String> {
        let command = definitions();
        let mut words = Vec::new();
        for arg in command.get_arguments() {
            let values = self.0.get(arg.get_id().as_str()).into_iter().flat_map(|(values, _)| values);
            let flag = OsString::from(format!("--{}=", arg.get_long().unwrap_or_default()));
            words.extend(values.map(|value| [flag.as_os_str(), value].join("".as_ref())));
        }
        command.try_get_matches_from(words).map_err(|error| match error.source() {
            Some(why) => why.to_string(),
            None => error
                .to_string()
                .split("\n\n")
                .next()
                .unwrap_or_default()
                .split_whitespace()
                .skip(1)
                .collect::<Vec<_>>()
                .join(" "),
        })
    }

    /// Returns the keys whose values differ in `other`.
    pub fn differences<'a>(&'a self, other: &'a Self) -> Vec<&'a str> {
        let values = |written: &'a Self, key: &str| written.0.get(key).map(|(values, _)| values);
        let keys = self.0.keys().chain(other.0.keys().filter(|key| !self.0.contains_key(*key)));
        keys.filter(|key| values(self, key) != values(other, key)).map(String::as_str).collect()
    }
}

/// Returns the settings allowed in the configuration file, apart from its tables.
pub fn keys(definitions: &Command) -> impl Iterator<Item = &Arg> {
    definitions.get_arguments().filter(|arg| arg.get_id() != "config")
}

pub fn is_list(arg: &Arg) -> bool {
    matches!(arg.get_action(), ArgAction::Append)
}

/// Converts a setting from the file into flag values. They are validated immediately, so that an error can
/// name the line.
fn values_of(key: &str, value: &toml::Value) -> Result<Vec<OsString>, String> {
    let definitions = definitions();
    let Some(arg) = keys(&definitions).find(|arg| arg.get_id() == key) else {
        let known = keys(&definitions).map(|arg| arg.get_id().as_str()).chain(TABLES);
        return Err(match config_file::intended_key(key, &Vec::from_iter(known)) {
            Some(meant) => format!("unknown key {key:?}: did you mean `{meant}`?"),
            None => format!("unknown key {key:?}: `rumour config print` lists all keys"),
        });
    };
    let text = |value: &toml::Value| match value {
        toml::Value::String(text) => Ok(OsString::from(text.trim())),
        toml::Value::Array(_) | toml::Value::Table(_) => {
            Err(format!("{key} takes a number, a string, true or false"))
        }
        other => Ok(other.to_string().into()),
    };
    let values = match value.as_array().filter(|_| is_list(arg)) {
        Some(values) => values.iter().map(text).collect::<Result<_, _>>()?,
        None => vec![text(value)?],
    };
    Written([(key.to_owned(), (values.clone(), Source::File))].into()).parse().map_err(|why| {
        let note = look_alike_note(&values.join("".as_ref()).to_string_lossy());
        format!("{key} is invalid: {why}{note}")
    })?;
    Ok(values)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::base::memory_plan::MaxMemory;
    use crate::base::route::Route;
    use crate::cluster::placement::Replicas;
    use crate::{Consistency, EvictionPolicy, NamespaceSettings};

    fn merge(flags: &[&str], text: &str) -> Result<RunArgs, String> {
        let written = Written::by(&definitions().get_matches_from(flags));
        written
            .with_file(text, Path::new("r.toml"))
            .map(|settings| settings.args)
            .map_err(SettingsError::into_text)
    }

    #[test]
    fn flags_override_the_file_which_overrides_defaults() {
        let text = "name = 'file'\nredis = 'off'\nseeds = ['10.0.0.1:7400']\nlog_json = true\n";
        let args = merge(&["--name", "flag"], text).unwrap();
        assert_eq!((args.name.as_deref(), args.redis.as_deref()), (Some("flag"), Some("off")));
        assert_eq!((args.seeds, args.admin, args.log_json), (vec!["10.0.0.1:7400".to_owned()], None, true));
    }

    #[test]
    fn explicit_settings_override_a_preset_from_any_source() {
        let shown = |args: RunArgs| (args.route, args.replicas, args.eviction);
        let (route, replicas) = (Some(Route::All), Some(Replicas::All));
        let args = merge(&[], "preset = 'one-redis'").unwrap();
        assert_eq!(shown(args), (route, replicas, Some(EvictionPolicy::NoEviction)));
        for (flags, text) in [
            (["--preset", "one-redis"], "eviction = 'volatile-ttl'"),
            (["--eviction", "volatile-ttl"], "preset = 'one-redis'"),
        ] {
            assert_eq!(
                shown(merge(&flags, text).unwrap()),
                (route, replicas, Some(EvictionPolicy::VolatileTtl))
            );
        }
        let message = merge(&[], "preset = 'redis'").unwrap_err();
        assert!(message.starts_with("r.toml line 1: ") && message.contains("one-redis"), "{message}");
    }

    #[test]
    fn memory_is_given_as_text_or_in_bytes() {
        for (text, bytes) in
            [("'512mb'", 512_000_000), ("'2gib'", 2 << 30), ("4096", 4096), ("' 512MB '", 512_000_000)]
        {
            assert_eq!(
                merge(&[], &format!("max_memory = {text}")).unwrap().max_memory,
                Some(MaxMemory::Bytes(bytes))
            );
        }
        let message = merge(&[], "eviction = 'lru'\n").unwrap_err();
        assert!(message.starts_with("r.toml line 1: ") && message.contains("allkeys-lru"), "{message}");
    }

    #[test]
    fn a_number_of_replicas_needs_no_quotes() {
        for text in ["replicas = 3", "replicas = '3'"] {
            assert_eq!(
                merge(&[], text).unwrap().replicas.map(|replicas| replicas.to_string()).as_deref(),
                Some("3")
            );
        }
        for wrong in ["replicas = 0", "replicas = 'three'", "replicas = [1]"] {
            let message = merge(&[], wrong).unwrap_err();
            assert!(message.starts_with("r.toml line 1: ") && message.contains("number"), "{message}");
        }
    }

    #[test]
    fn namespace_table_accepts_a_ttl() {
        let text = "[[namespaces]]\nname = 'sessions'\nprefix = 'session:'\nttl = '30m'\nwrite = 'quorum'\n";
        let expected = NamespaceSettings::new("sessions", "session:")
            .write(Consistency::Quorum)
            .ttl(Duration::from_secs(1800));
        assert_eq!(merge(&[], text).unwrap().namespaces, [expected]);
        for wrong in [text.replace("30m", "soon"), text.replace("ttl", "tttl")] {
            let message = merge(&[], &wrong).unwrap_err();
            assert!(message.starts_with("r.toml line 4: "), "{message}");
        }
    }

    #[test]
    fn misspelt_key_error_has_line_and_suggestion() {
        for (wrong, meant) in [
            ("lisen = 'x'", "`listen`"),
            ("Max-Memory = 1", "`max_memory`"),
            ("[[namespace]]", "`namespaces`"),
        ] {
            let message = merge(&[], &format!("name = 'a'\n{wrong}\n")).unwrap_err();
            assert!(
                message.starts_with("r.toml line 2: ") && message.contains(meant) && !message.contains('\n'),
                "{message}"
            );
        }
    }
}
