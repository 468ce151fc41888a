//! Recognises a configuration file of Redis, Valkey or Sentinel, and names the settings that match its directives.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use crate::server::settings::text_file;

/// How the value of a directive becomes the value of a setting.
#[derive(Clone, Copy)]
enum Conversion {
    Same,
    Size,
    LogLevel,
    Address,
    /// The value does not carry over, or is a secret. The text describes what the setting takes.
    Manual(&'static str),
}

use Conversion::{Address, LogLevel, Manual, Same, Size};

/// Directives, the key of the matching setting, and the conversion of the value.
const MATCHES: &[(&[&str], &str, Conversion)] = &[
    (&["bind", "port", "tls-port"], "redis", Address),
    (&["cluster-announce-ip", "replica-announce-ip"], "redis_advertise", Manual("a host and a port")),
    (&["requirepass"], "redis_password_file", Manual("a file with the password")),
    (&["protected-mode"], "protected_mode", Same),
    (&["aclfile"], "redis_users_file", Same),
    (&["user"], "redis_users_file", Manual("a file with these lines")),
    (&["rename-command"], "redis_users_file", Manual("a file with users who may not run the command")),
    (&["tls-cert-file"], "redis_cert_file", Same),
    (&["tls-key-file"], "redis_cert_key_file", Same),
    (&["tls-ca-cert-file"], "redis_ca_file", Same),
    (&["maxclients"], "redis_max_clients", Same),
    (&["maxmemory"], "max_memory", Size),
    (&["proto-max-bulk-len"], "max_value_size", Size),
    (&["maxmemory-policy"], "eviction", Same),
    (&["maxmemory-clients"], "maxmemory_clients", Size),
    (&["client-query-buffer-limit"], "client_query_buffer_limit", Size),
    (&["client-output-buffer-limit"], "client_output_buffer_limit", Same),
    (&["notify-keyspace-events"], "notify_keyspace_events", Same),
    (&["busy-reply-threshold", "lua-time-limit"], "lua_time_limit", Same),
    (&["save", "appendonly", "dir"], "snapshots", Manual("a folder or a bucket")),
    (&["replicaof", "slaveof", "cluster-enabled"], "seeds", Manual("the addresses of other nodes")),
    (&["masterauth", "primaryauth"], "key_file", Manual("a file from `rumour keygen`")),
    (&["sentinel"], "sentinel_master", Manual("the name of the monitored master")),
    (&["loglevel"], "log", LogLevel),
];
/// Frequent directives that match no setting, but identify the file.
const UNMATCHED: [&str; 6] = ["daemonize", "databases", "include", "loadmodule", "logfile", "unixsocket"];

/// The directives of a file in lower case, with their values.
pub(crate) struct RedisConf(BTreeMap<String, String>);

impl RedisConf {
    /// Returns `None` if the text has a line of TOML, or no directive that is known.
    pub(crate) fn recognise(file: &str) -> Option<Self> {
        let mut directives: BTreeMap<String, String> = BTreeMap::new();
        for line in file.lines().map(str::trim) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let (name, value) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
            if name.contains(['=', '[']) || value.trim_start().starts_with('=') {
                return None;
            }
            let name = name.to_ascii_lowercase();
            let value = match directives.get(&name) {
                // This directive has a line for each class of clients.
                Some(earlier) if name == "client-output-buffer-limit" => format!("{earlier} {value}"),
                _ => text_file::word(value).to_owned(),
            };
            directives.insert(name, value);
        }
        let is_known = |name: &String| key_of(name).is_some() || UNMATCHED.contains(&name.as_str());
        directives.keys().any(is_known).then_some(Self(directives))
    }

    /// Lists the matching settings. It quotes only the values that `is_valid` accepts for their key.
    pub(crate) fn advice(&self, is_valid: impl Fn(&str, &str) -> bool) -> String {
        let mut settings = vec!["`preset = \"one-redis\"` to behave like one Redis".to_owned()];
        for &(names, key, conversion) in MATCHES {
            let used = Vec::from_iter(names.iter().copied().filter(|name| self.value(name).is_some()));
            let Some(first) = used.first() else { continue };
            let key = match key {
                "redis" if self.0.contains_key("sentinel") => "sentinel",
                "redis_password_file" if self.0.contains_key("sentinel") => "sentinel_password_file",
                _ => key,
            };
            let value = self.convert(first, conversion).filter(|value| is_valid(key, value));
            let setting = match (value, conversion) {
                (Some(value), _) => format!("`{key} = {value:?}`"),
                (None, Manual(takes)) => format!("`{key}` ({takes})"),
                (None, _) => format!("`{key}` (with another value)"),
            };
            settings.push(format!("{setting} for {}", used.join(" and ")));
        }
        settings.join("; ")
    }

    /// Returns the value of a directive, unless the directive is off.
    fn value(&self, name: &str) -> Option<&str> {
        let value = self.0.get(name)?.as_str();
        let is_off = match name {
            // Only `no` differs from the default.
            "protected-mode" => !value.eq_ignore_ascii_case("no"),
            "port" | "tls-port" | "maxmemory" => value == "0",
            // Redis also needs the CA for its replicas, while the setting makes every client present a certificate.
            "tls-ca-cert-file" => {
                self.0.get("tls-auth-clients").is_some_and(|mode| !mode.eq_ignore_ascii_case("yes"))
            }
            _ => value.is_empty() || value.eq_ignore_ascii_case("no"),
        };
        (!is_off).then_some(value)
    }

    fn convert(&self, name: &str, conversion: Conversion) -> Option<String> {
        let value = self.value(name)?;
        let lower = value.to_ascii_lowercase();
        match conversion {
            Same => Some(value.to_owned()),
            // Redis's `gb` is binary, and the setting's is decimal.
            Size => Some(lower.replace("kb", "kib").replace("mb", "mib").replace("gb", "gib")),
            LogLevel => log_level(&lower).map(str::to_owned),
            Address => self.address().map(|addr| addr.to_string()),
            Manual(_) => None,
        }
    }

    /// Returns one address for the Redis port, preferring one that other machines can reach.
    fn address(&self) -> Option<SocketAddr> {
        let port = self.value("tls-port").or(self.value("port")).unwrap_or("6379");
        let hosts = self.value("bind").unwrap_or("127.0.0.1").split_whitespace();
        let ips = hosts.filter_map(|host| match host.trim_start_matches('-') {
            "*" => Some(Ipv4Addr::UNSPECIFIED.into()),
            host => host.parse().ok(),
        });
        Some(SocketAddr::new(ips.min_by_key(IpAddr::is_loopback)?, port.parse().ok()?))
    }
}

/// Returns the key of the setting that matches a directive.
pub(super) fn key_of(directive: &str) -> Option<&'static str> {
    MATCHES.iter().find(|(names, ..)| names.contains(&directive)).map(|(_, key, _)| *key)
}

fn log_level(level: &str) -> Option<&'static str> {
    match level {
        "debug" | "verbose" => Some("debug"),
        "notice" => Some("info"),
        "warning" => Some("warn"),
        "nothing" => Some("off"),
        _ => None,
    }
}
