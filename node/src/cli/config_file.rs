//! The configuration file: what the flags of `rumour run` say, in TOML.

use std::fmt::{self, Display};
use std::num::{NonZeroU16, NonZeroUsize};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use bytesize::ByteSize;
use rumour::membership::RedisAddr;
use rumour::placement::Replicas;
use rumour::{EvictionPolicy, NamespaceSettings};
use serde::de::{DeserializeSeed, Error as _, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};

use super::args::{RedisKeys, RunArgs};
use super::sources::SourceTable;
use super::{Failure, text_file};

const DEFAULT_PATH: &str = "rumour.toml";

/// Keys of the file. Unknown ones are errors: a misspelt setting must not pass in silence.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct ConfigFile {
    name: Option<String>,
    cluster: Option<String>,
    listen: Option<String>,
    advertise: Option<String>,
    seeds: Option<Vec<String>>,
    bootstrap_expect: Option<NonZeroUsize>,
    #[serde(default, deserialize_with = "said")]
    replicas: Option<Replicas>,
    zone: Option<String>,
    weight: Option<NonZeroU16>,
    redis: Option<String>,
    #[serde(default, deserialize_with = "said")]
    redis_advertise: Option<RedisAddr>,
    redis_password_file: Option<PathBuf>,
    redis_keys: Option<RedisKeys>,
    admin: Option<String>,
    key_file: Option<PathBuf>,
    cert_file: Option<PathBuf>,
    cert_key_file: Option<PathBuf>,
    ca_file: Option<PathBuf>,
    #[serde(default, deserialize_with = "said")]
    max_memory: Option<ByteSize>,
    eviction: Option<EvictionPolicy>,
    #[serde(default, deserialize_with = "said")]
    rebalance_after: Option<humantime::Duration>,
    #[serde(default, deserialize_with = "said")]
    sync_rate: Option<ByteSize>,
    #[serde(default, deserialize_with = "said")]
    near_memory: Option<ByteSize>,
    disk: Option<PathBuf>,
    #[serde(default, deserialize_with = "said")]
    max_disk: Option<ByteSize>,
    #[serde(default, deserialize_with = "said")]
    disk_write_rate: Option<ByteSize>,
    snapshots: Option<String>,
    #[serde(default, deserialize_with = "said")]
    snapshot_every: Option<humantime::Duration>,
    snapshot_keep: Option<NonZeroUsize>,
    snapshot_key_file: Option<PathBuf>,
    snapshot_at_stop: Option<bool>,
    log_json: Option<bool>,
    namespaces: Option<Vec<NamespaceTable>>,
    sources: Option<Vec<SourceTable>>,
}

/// One `[[namespaces]]`.
#[derive(Debug)]
struct NamespaceTable(NamespaceSettings);

impl<'de> Deserialize<'de> for NamespaceTable {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_map(Rules)
    }
}

struct Rules;

impl<'de> Visitor<'de> for Rules {
    type Value = NamespaceTable;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a table with a name, a prefix and rules")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut table: A) -> Result<NamespaceTable, A::Error> {
        let (mut name, mut prefix, mut rules) = (None, None, Vec::new());
        while let Some(key) = table.next_key::<String>()? {
            match key.as_str() {
                "name" => name = Some(table.next_value::<String>()?),
                "prefix" => prefix = Some(table.next_value::<String>()?),
                _ => {
                    let value = table.next_value_seed(Rule(&key))?;
                    rules.push((key, value));
                }
            }
        }
        let missing = |field| A::Error::missing_field(field);
        let settings = NamespaceSettings::new(
            name.ok_or_else(|| missing("name"))?,
            prefix.ok_or_else(|| missing("prefix"))?,
        );
        let settings = rules.iter().try_fold(settings, |settings, (rule, value)| settings.rule(rule, value));
        settings.map(NamespaceTable).map_err(A::Error::custom)
    }
}

/// The value of a rule. It is tried at once, so that an error names its line.
struct Rule<'a>(&'a str);

impl<'de> DeserializeSeed<'de> for Rule<'_> {
    type Value = String;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<String, D::Error> {
        let value = Said::deserialize(from)?.to_string();
        let tried = NamespaceSettings::new("", "").rule(self.0, &value);
        tried.map(|_| value).map_err(D::Error::custom)
    }
}

/// A value that need not be quoted where it is no text.
#[derive(Deserialize)]
#[serde(untagged, expecting = "a number, a text, true or false")]
enum Said {
    Whole(i64),
    Number(f64),
    Truth(bool),
    Text(String),
}

impl Display for Said {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Whole(number) => number.fmt(f),
            Self::Number(number) => number.fmt(f),
            Self::Truth(truth) => truth.fmt(f),
            Self::Text(text) => text.fmt(f),
        }
    }
}

/// What a flag takes as text; a number need not be quoted.
fn said<'de, D: Deserializer<'de>, T: FromStr<Err: Display>>(from: D) -> Result<Option<T>, D::Error> {
    let text = Said::deserialize(from)?.to_string();
    let parsed = text.trim().parse().map(Some);
    parsed.map_err(|error| D::Error::custom(format_args!("{text:?} is not understood: {error}")))
}

/// Fills in from the file what neither flags nor environment gave.
pub(super) fn complete(args: RunArgs) -> Result<RunArgs, Failure> {
    let path = args.config.clone().unwrap_or_else(|| DEFAULT_PATH.into());
    if args.config.is_none() && !path.exists() {
        return Ok(args);
    }
    merge(args, &text_file::read(&path, "the configuration")?, &path)
}

fn merge(args: RunArgs, text: &str, path: &Path) -> Result<RunArgs, Failure> {
    let file: ConfigFile = toml::from_str(text).map_err(|error| {
        let before = |span: std::ops::Range<usize>| text.bytes().take(span.start);
        let line = error.span().map_or(1, |span| 1 + before(span).filter(|byte| *byte == b'\n').count());
        Failure::usage(format!("{} line {line}: {}", path.display(), error.message().replace('\n', " ")))
    })?;
    Ok(RunArgs {
        config: args.config,
        name: args.name.or(file.name),
        cluster: args.cluster.or(file.cluster),
        listen: args.listen.or(file.listen),
        advertise: args.advertise.or(file.advertise),
        seeds: if args.seeds.is_empty() { file.seeds.unwrap_or_default() } else { args.seeds },
        bootstrap_expect: args.bootstrap_expect.or(file.bootstrap_expect),
        replicas: args.replicas.or(file.replicas),
        zone: args.zone.or(file.zone),
        weight: args.weight.or(file.weight),
        redis: args.redis.or(file.redis),
        redis_advertise: args.redis_advertise.or(file.redis_advertise),
        redis_password_file: args.redis_password_file.or(file.redis_password_file),
        redis_keys: args.redis_keys.or(file.redis_keys),
        admin: args.admin.or(file.admin),
        key_file: args.key_file.or(file.key_file),
        cert_file: args.cert_file.or(file.cert_file),
        cert_key_file: args.cert_key_file.or(file.cert_key_file),
        ca_file: args.ca_file.or(file.ca_file),
        max_memory: args.max_memory.or(file.max_memory),
        eviction: args.eviction.or(file.eviction),
        rebalance_after: args.rebalance_after.or(file.rebalance_after),
        sync_rate: args.sync_rate.or(file.sync_rate),
        near_memory: args.near_memory.or(file.near_memory),
        disk: args.disk.or(file.disk),
        max_disk: args.max_disk.or(file.max_disk),
        disk_write_rate: args.disk_write_rate.or(file.disk_write_rate),
        snapshots: args.snapshots.or(file.snapshots),
        snapshot_every: args.snapshot_every.or(file.snapshot_every),
        snapshot_keep: args.snapshot_keep.or(file.snapshot_keep),
        snapshot_key_file: args.snapshot_key_file.or(file.snapshot_key_file),
        snapshot_at_stop: args.snapshot_at_stop.or(file.snapshot_at_stop),
        namespaces: file.namespaces.into_iter().flatten().map(|table| table.0).collect(),
        sources: file.sources.unwrap_or_default(),
        log_json: args.log_json || file.log_json.unwrap_or(false),
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rumour::Consistency;

    use super::*;

    fn message(outcome: Result<RunArgs, Failure>) -> String {
        match outcome {
            Ok(args) => format!("{args:?}"),
            Err(Failure::Failed(message) | Failure::Usage(message)) => message,
            Err(Failure::Unread) => panic!("it prints nothing"),
        }
    }

    #[test]
    fn flags_come_before_the_file_and_the_file_before_the_defaults() {
        let flags = RunArgs { name: Some("flag".into()), ..RunArgs::default() };
        let text = "name = 'file'\nredis = 'off'\nseeds = ['10.0.0.1:7400']\n";
        let Ok(args) = merge(flags, text, Path::new("f")) else { panic!("the file is right") };
        assert_eq!(args.name.as_deref(), Some("flag"));
        assert_eq!(args.redis.as_deref(), Some("off"));
        assert_eq!(args.seeds, ["10.0.0.1:7400"]);
        assert_eq!(args.admin, None);
    }

    #[test]
    fn memory_is_given_as_text_or_in_bytes() {
        for (text, bytes) in [
            ("max_memory = '512mb'", 512_000_000),
            ("max_memory = '2gib'", 2 << 30),
            ("max_memory = 4096", 4096),
            ("max_memory = ' 512MB '", 512_000_000),
        ] {
            let Ok(args) = merge(RunArgs::default(), text, Path::new("f")) else { panic!("{text} is right") };
            assert_eq!(args.max_memory, Some(ByteSize(bytes)));
        }
        let message = message(merge(RunArgs::default(), "eviction = 'lru'\n", Path::new("r.toml")));
        assert!(message.starts_with("r.toml line 1: ") && message.contains("allkeys-lru"), "{message}");
    }

    #[test]
    fn a_number_of_replicas_needs_no_quotes() {
        for text in ["replicas = 3", "replicas = '3'"] {
            let Ok(args) = merge(RunArgs::default(), text, Path::new("f")) else { panic!("{text} is right") };
            assert_eq!(args.replicas.map(|replicas| replicas.to_string()).as_deref(), Some("3"));
        }
        for wrong in ["replicas = 0", "replicas = 'three'", "replicas = [1]"] {
            let message = message(merge(RunArgs::default(), wrong, Path::new("r.toml")));
            assert!(message.starts_with("r.toml line 1: ") && message.contains("number"), "{message}");
        }
    }

    #[test]
    fn a_namespace_may_say_for_how_long_its_keys_live() {
        let text = "[[namespaces]]\nname = 'sessions'\nprefix = 'session:'\nttl = '30m'\nwrite = 'quorum'\n";
        let Ok(args) = merge(RunArgs::default(), text, Path::new("f")) else { panic!("the file is right") };
        let ttl = Duration::from_secs(1800);
        let expected = NamespaceSettings::new("sessions", "session:").write(Consistency::Quorum).ttl(ttl);
        assert_eq!(args.namespaces, [expected]);
        for wrong in [text.replace("30m", "soon"), text.replace("ttl", "tttl")] {
            let message = message(merge(RunArgs::default(), &wrong, Path::new("r.toml")));
            assert!(message.starts_with("r.toml line 4: "), "{message}");
        }
    }

    #[test]
    fn a_misspelt_key_is_named_with_its_line() {
        let message = message(merge(RunArgs::default(), "name = 'a'\nlisen = 'x'\n", Path::new("r.toml")));
        assert!(message.starts_with("r.toml line 2: ") && message.contains("lisen"), "{message}");
        assert!(!message.contains('\n'), "{message}");
    }
}
