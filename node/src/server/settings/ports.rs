//! Builds the setup of the Redis, admin and metrics ports from the settings and their secret files.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytesize::ByteSize;
use rand::RngExt;
use rand::rngs::SmallRng;

use super::args::{RedisKeys, RunArgs};
use super::watched_files::WatchedFiles;
use super::{SettingsError, text_file, values, variables};
use crate::ports::admin::AdminTokens;
use crate::ports::common::{ClientLimits, DoorTls, TlsPem};
use crate::ports::redis::{
    BufferLimits, MasterName, OutputBufferLimit, Password, RedisConfig, ScriptLimits, Users, UsersFile,
};

/// The flag that moves the ports of `rumour demo`.
const DEMO_FLAG: &str = "--base-port";

#[derive(Default)]
pub struct ClientPorts {
    pub redis: Option<RedisSetup>,
    pub admin: Option<AdminSetup>,
    pub metrics: Option<SocketAddr>,
    /// Whether protected mode is off.
    pub is_open: bool,
}

pub struct RedisSetup {
    /// The flag to change if the address cannot be bound.
    pub flag: &'static str,
    pub config: RedisConfig,
    pub keys: RedisKeys,
    pub clients: RedisKeys,
    pub sentinel: Option<(SocketAddr, MasterName)>,
    pub sentinel_users: Option<Users>,
    pub users: Option<Users>,
    pub tls: Option<DoorTls>,
    pub limits: ClientLimits,
    pub subscribers: OutputBufferLimit,
    pub scripts: ScriptLimits,
    pub buffers: BufferLimits,
}

pub struct AdminSetup {
    /// The flag to change if the address cannot be bound.
    pub flag: &'static str,
    pub addr: SocketAddr,
    pub tokens: AdminTokens,
    pub hosts: Vec<String>,
    pub tls: Option<DoorTls>,
}

impl RedisSetup {
    /// Returns a setup for the demo, without authentication or TLS.
    pub fn at(addr: SocketAddr) -> Self {
        Self { flag: DEMO_FLAG, ..Self::unprotected(addr, &RunArgs::default()) }
    }

    fn of(
        addr: SocketAddr,
        sentinel: Option<SocketAddr>,
        args: &RunArgs,
        watched: &mut WatchedFiles<'_>,
    ) -> Result<Self, SettingsError> {
        let files = [&args.redis_cert_file, &args.redis_cert_key_file, &args.redis_ca_file];
        Ok(Self {
            sentinel: sentinel.map(|addr| (addr, args.sentinel_master.clone().unwrap_or_default())),
            sentinel_users: sentinel_users(args, watched)?,
            users: users(args, watched)?,
            tls: tls("redis", "Redis certificate", files, watched)?,
            ..Self::unprotected(addr, args)
        })
    }

    /// Returns a setup without authentication, TLS or a Sentinel port.
    fn unprotected(addr: SocketAddr, args: &RunArgs) -> Self {
        Self {
            flag: "--redis",
            config: RedisConfig { addr, advertise: args.redis_advertise.clone(), ..RedisConfig::default() },
            keys: args.redis_keys.unwrap_or(RedisKeys::Cluster),
            clients: args.redis_clients.unwrap_or(RedisKeys::Node),
            sentinel: None,
            sentinel_users: None,
            users: None,
            tls: None,
            limits: limits(args),
            subscribers: args.client_output_buffer_limit.unwrap_or_default(),
            scripts: script_limits(args),
            buffers: buffer_limits(args),
        }
    }
}

impl AdminSetup {
    /// Returns a setup for the demo, without authentication or TLS.
    pub fn at(addr: SocketAddr) -> Self {
        Self { flag: DEMO_FLAG, addr, tokens: AdminTokens::default(), hosts: Vec::new(), tls: None }
    }

    fn of(addr: SocketAddr, args: &RunArgs, watched: &mut WatchedFiles<'_>) -> Result<Self, SettingsError> {
        let files = [&args.admin_cert_file, &args.admin_cert_key_file, &args.admin_ca_file];
        let tls = tls("admin", "admin certificate", files, watched)?;
        let hosts = values::entries(&args.admin_hosts);
        Ok(Self { flag: "--admin", addr, tokens: tokens(args, watched)?, hosts, tls })
    }
}

impl ClientPorts {
    /// The last argument has the addresses of the Redis port and the admin port if the settings name none.
    pub fn of(
        args: &RunArgs,
        watched: &mut WatchedFiles<'_>,
        [redis, admin]: [&str; 2],
    ) -> Result<Self, SettingsError> {
        let redis = address("redis", args.redis.as_deref().unwrap_or(redis))?;
        let sentinel = sentinel_address(args, redis)?;
        if sentinel.is_none() && (args.sentinel_password_file.is_some() || args.sentinel_no_password) {
            return Err(SettingsError::usage(
                "--sentinel-password-file and --sentinel-no-password need the Sentinel port: give --sentinel an \
                 address",
            ));
        }
        let admin = address("admin", args.admin.as_deref().unwrap_or(admin))?;
        let metrics = address("metrics", args.metrics.as_deref().unwrap_or("off"))?;
        check_distinct(&[("redis", redis), ("admin", admin), ("sentinel", sentinel), ("metrics", metrics)])?;
        Ok(Self {
            metrics,
            is_open: args.protected_mode == Some(false),
            redis: redis.map(|addr| RedisSetup::of(addr, sentinel, args, watched)).transpose()?,
            admin: admin.map(|addr| AdminSetup::of(addr, args, watched)).transpose()?,
        })
    }
}

/// Checks that no two flags name the same address. The error of the system would not say who has it.
fn check_distinct(ports: &[(&str, Option<SocketAddr>)]) -> Result<(), SettingsError> {
    for (index, (flag, addr)) in ports.iter().enumerate() {
        if let Some(addr) = addr.filter(|addr| addr.port() > 0)
            && let Some((other, _)) = ports[..index].iter().find(|(_, other)| *other == Some(addr))
        {
            return Err(SettingsError::failed(format!(
                "--{flag}: cannot bind {addr}, because --{other} has that address"
            )));
        }
    }
    Ok(())
}

/// Returns the address of the Sentinel port, given that of the Redis port.
fn sentinel_address(args: &RunArgs, redis: Option<SocketAddr>) -> Result<Option<SocketAddr>, SettingsError> {
    if let (None, Some(preset), Some(redis)) = (&args.sentinel, args.preset, redis) {
        let problem = "the preset adds 20000 to the Redis port, which is too high for that: give --sentinel";
        return preset.sentinel(redis).map(Some).ok_or_else(|| SettingsError::usage(problem));
    }
    match address("sentinel", args.sentinel.as_deref().unwrap_or("off"))? {
        Some(_) if redis.is_none() => {
            Err(SettingsError::usage("--sentinel needs the Redis port: give --redis an address"))
        }
        sentinel => Ok(sentinel),
    }
}

/// Parses the listen address of a port. Returns `None` for `off`. A bare port is on loopback, so that it exposes
/// nothing by accident.
fn address(name: &str, text: &str) -> Result<Option<SocketAddr>, SettingsError> {
    if text.eq_ignore_ascii_case("off") {
        return Ok(None);
    }
    let wrong = |_| {
        SettingsError::usage(format!(
            "--{name} {text:?}: expected a port, or an address such as 127.0.0.1:6379 or [::1]:6379; \"off\" \
             disables the port"
        ))
    };
    values::with_host(text, Ipv4Addr::LOCALHOST).parse().map(Some).map_err(wrong)
}

pub fn limits(args: &RunArgs) -> ClientLimits {
    let mut limits =
        ClientLimits::new(args.redis_max_clients.map_or(RedisConfig::default().max_clients, Into::into));
    limits.connections_per_address = args.redis_max_clients_per_address;
    limits.rate = args.redis_rate;
    limits.rate_per_address = args.redis_rate_per_address;
    limits
}

pub fn script_limits(args: &RunArgs) -> ScriptLimits {
    let default = ScriptLimits::default();
    ScriptLimits {
        time: args.lua_time_limit.map_or(default.time, Duration::from_millis),
        steps: args.lua_step_limit.unwrap_or(default.steps),
        memory_bytes: args.lua_memory_limit.map_or(default.memory_bytes, bytes_of),
        is_memory_named: args.lua_memory_limit.is_some(),
    }
}

pub fn buffer_limits(args: &RunArgs) -> BufferLimits {
    let default = BufferLimits::default();
    BufferLimits {
        total_bytes: args.maxmemory_clients.map_or(default.total_bytes, bytes_of),
        query_bytes: args.client_query_buffer_limit.map_or(default.query_bytes, bytes_of),
        is_total_named: args.maxmemory_clients.is_some(),
        is_query_named: args.client_query_buffer_limit.is_some(),
    }
}

fn bytes_of(size: ByteSize) -> usize {
    usize::try_from(size.0).unwrap_or(usize::MAX)
}

fn tls(
    door: &str,
    what: &'static str,
    files: [&Option<PathBuf>; 3],
    watched: &mut WatchedFiles<'_>,
) -> Result<Option<DoorTls>, SettingsError> {
    let (certificate, key, ca) = match files.map(Clone::clone) {
        [None, None, None] => return Ok(None),
        [Some(certificate), Some(key), ca] => (certificate, key, ca),
        _ => {
            return Err(SettingsError::usage(format!(
                "TLS needs both --{door}-cert-file and --{door}-cert-key-file"
            )));
        }
    };
    let read = move || {
        Ok(TlsPem {
            certificate: text_file::read_pem(&certificate, &format!("the {what}"))?,
            key: text_file::read_pem(&key, &format!("the private key of the {what}"))?,
            client_ca: ca
                .as_ref()
                .map(|ca| text_file::read_pem(ca, "the client CA certificates"))
                .transpose()?,
        })
    };
    let pem = read()?;
    let tls = DoorTls::new(&pem)
        .map_err(|error| SettingsError::usage(format!("invalid TLS settings for --{door}: {error}")))?;
    let renewed = tls.clone();
    watched.watch(what, pem, read, move |pem| renewed.renew(pem).map_err(|error| error.to_string()));
    Ok(Some(tls))
}

fn users(args: &RunArgs, watched: &mut WatchedFiles<'_>) -> Result<Option<Users>, SettingsError> {
    let in_variable = variables::redis_password()?;
    match (args.redis_users_file.clone(), args.redis_password_file.clone()) {
        (None, None) => Ok(in_variable.map(|text| Users::with_password(Some(&password(&text))))),
        _ if in_variable.is_some() => Err(SettingsError::usage(format!(
            "give only one of {}, --redis-password-file and --redis-users-file",
            variables::REDIS_PASSWORD
        ))),
        (Some(path), None) => {
            let users = Users::from_file(UsersOnDisk(path.clone())).map_err(|error| {
                if path.exists() {
                    SettingsError::usage(format!("{}: {error}", path.display()))
                } else {
                    // The error names the path already, unless it may be a secret.
                    SettingsError::usage(error)
                }
            })?;
            let loaded = users.clone();
            let known = users.clone();
            let load = move |_: &String| loaded.load().map_err(|error| error.to_string());
            watched.watch_shared(
                "list of users",
                move || known.file_text(),
                move || UsersOnDisk::text(&path),
                load,
            );
            Ok(Some(users))
        }
        (None, Some(path)) => user_with_password(path, "Redis password", watched).map(Some),
        (Some(_), Some(_)) => Err(SettingsError::usage(
            "give either --redis-users-file or --redis-password-file; to set a password in the users file, \
             write `user default on >PASSWORD ~* &* +@all`",
        )),
    }
}

/// Returns the users of the Sentinel port, or `None` if it shares those of the Redis port.
fn sentinel_users(args: &RunArgs, watched: &mut WatchedFiles<'_>) -> Result<Option<Users>, SettingsError> {
    match args.sentinel_password_file.clone() {
        Some(_) if args.sentinel_no_password => {
            Err(SettingsError::usage("give either --sentinel-password-file or --sentinel-no-password"))
        }
        Some(path) => user_with_password(path, "Sentinel password", watched).map(Some),
        None => Ok(args.sentinel_no_password.then(|| Users::with_password(None))),
    }
}

/// Creates the user `default`, whose password follows a file.
fn user_with_password(
    path: PathBuf,
    what: &'static str,
    watched: &mut WatchedFiles<'_>,
) -> Result<Users, SettingsError> {
    let text = read_password(&path, what)?;
    let users = Users::with_password(Some(&password(&text)));
    let changed = users.clone();
    watched.watch(
        what,
        text,
        move || read_password(&path, what),
        move |text| {
            changed.set_password(&password(text));
            Ok(())
        },
    );
    Ok(users)
}

fn read_password(path: &Path, what: &str) -> Result<String, SettingsError> {
    let text = text_file::read(path, &format!("the {what}"))?;
    match text_file::word(&text).trim() {
        "" => Err(SettingsError::failed(format!("the {what} in {} is empty", path.display()))),
        _ => Ok(text),
    }
}

/// Accepts the password both with and without surrounding quotes and spaces, which may or may not be
/// intended.
fn password(text: &str) -> Password {
    Password::new(text_file::word(text)).or(text.trim_end_matches(['\r', '\n']))
}

fn tokens(args: &RunArgs, watched: &mut WatchedFiles<'_>) -> Result<AdminTokens, SettingsError> {
    let tokens = AdminTokens::default();
    let files = [args.admin_token_file.clone(), args.admin_read_token_file.clone()];
    let read = move || {
        let [changing, reading] =
            files.each_ref().map(|path| path.as_deref().map_or(Ok(Vec::new()), text_file::read_tokens));
        Ok((changing?, reading?))
    };
    let used = read()?;
    let changed = tokens.clone();
    tokens.set(&used.0, &used.1);
    watched.watch("list of tokens", used, read, move |(changing, reading)| {
        changed.set(changing, reading);
        Ok(())
    });
    Ok(tokens)
}

struct UsersOnDisk(PathBuf);

impl UsersOnDisk {
    fn text(path: &Path) -> Result<String, SettingsError> {
        text_file::read(path, "the users file")
    }

    /// Writes a temporary file and renames it over the original, so that a full disk cannot corrupt the file.
    fn replace(&self, text: &str) -> std::io::Result<()> {
        let path = fs::canonicalize(&self.0)?;
        // Nodes may share the file, and cluster clients make all of them save it at once.
        let unique: u64 = rand::make_rng::<SmallRng>().random();
        let new = path.with_added_extension(format!("{unique:x}.new"));
        let written = text_file::private(OpenOptions::new().write(true).create(true).truncate(true))
            .open(&new)
            .and_then(|mut file| {
                file.write_all(text.as_bytes())?;
                file.set_permissions(fs::metadata(&path)?.permissions())?;
                file.sync_all()?;
                fs::rename(&new, &path)
            });
        written.inspect_err(|_| _ = fs::remove_file(&new))
    }
}

impl UsersFile for UsersOnDisk {
    fn read(&self) -> Result<String, String> {
        Self::text(&self.0).map_err(SettingsError::into_text)
    }

    fn write(&self, text: &str) -> Result<(), String> {
        self.replace(text).map_err(|error| format!("cannot write the users to {}: {error}", self.0.display()))
    }
}
