//! Connection settings from a URL, the `PG*` variables and the password file, with libpq's precedence.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::{env, fs};

use percent_encoding::percent_decode_str;
use tokio_postgres::Config;
use url::Url;

use super::tls::Tls;
use crate::replica::source::SourceError;

/// The parameters of a URL, and the variable that each defaults to.
const PARAMETERS: [(&str, &str); 12] = [
    ("sslmode", "PGSSLMODE"),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("sslcert", "PGSSLCERT"),
    ("sslkey", "PGSSLKEY"),
    ("host", "PGHOST"),
    ("hostaddr", "PGHOSTADDR"),
    ("port", "PGPORT"),
    ("dbname", "PGDATABASE"),
    ("user", "PGUSER"),
    ("password", "PGPASSWORD"),
    ("application_name", "PGAPPNAME"),
    ("options", "PGOPTIONS"),
];

/// Variables that make libpq stricter and are not implemented here, each with the values that demand nothing more.
const UNSUPPORTED: [(&str, &[&str]); 10] = [
    ("PGSSLCRL", &[]),
    ("PGSSLCRLDIR", &[]),
    ("PGREQUIRESSL", &["0"]),
    ("PGREQUIREAUTH", &[]),
    ("PGREQUIREPEER", &[]),
    ("PGSERVICE", &[]),
    ("PGSSLCERTMODE", &["allow"]),
    ("PGCHANNELBINDING", &["disable", "prefer"]),
    ("PGGSSENCMODE", &["disable", "prefer"]),
    ("PGSSLMINPROTOCOLVERSION", &["TLSv1", "TLSv1.1", "TLSv1.2"]),
];

/// Values by the names in [`PARAMETERS`].
pub(super) type Parameters = BTreeMap<String, String>;

/// The server's address and the login settings.
#[derive(Clone)]
pub(in crate::replica::source::sql) struct Settings {
    /// A name, an address, or the folder of a Unix socket.
    pub(super) host: String,
    /// The address to connect to instead of `host`. The certificate must still name `host`.
    pub(super) address: Option<IpAddr>,
    pub(super) port: u16,
    pub(super) login: Config,
    pub(super) tls: Tls,
}

impl Settings {
    pub(in crate::replica::source::sql) fn parse(url: &str) -> Result<Self, SourceError> {
        let mut given = parameters_of(url).ok_or_else(|| {
            SourceError::permanent(format!(
                "write the URL like postgres://user:password@host:5432/database?sslmode=verify-full, \
                 with special characters percent-encoded and no parameters but these: {}",
                PARAMETERS.map(|(name, _)| name).join(" ")
            ))
        })?;
        for (name, default) in PARAMETERS {
            if let Some(value) = variable(default) {
                given.entry(name.into()).or_insert(value);
            }
        }
        given.retain(|_, value| !value.is_empty());
        for (name, harmless) in UNSUPPORTED {
            if variable(name).is_some_and(|value| !harmless.contains(&&*value)) {
                let problem = format!("{name} is not supported: unset it, and use the URL's parameters");
                return Err(SourceError::permanent(problem));
            }
        }
        Self::new(&given).map_err(SourceError::permanent)
    }

    fn new(given: &Parameters) -> Result<Self, String> {
        let get = |name: &str| given.get(name).map(String::as_str);
        let port = get("port")
            .map_or(Ok(5432), str::parse)
            .or(Err("the URL's port or PGPORT is not a valid port"))?;
        let address = get("hostaddr").map(str::parse).transpose();
        let address = address.or(Err("the URL's hostaddr or PGHOSTADDR is not an IP address"))?;
        let host = get("host").or(get("hostaddr")).unwrap_or_else(|| default_host(port));

        let mut login = Config::new();
        // Encryption is negotiated before the driver gets the connection.
        login.ssl_mode(tokio_postgres::config::SslMode::Disable);
        login.application_name(get("application_name").unwrap_or("rumour"));
        get("user").into_iter().fold(&mut login, Config::user);
        get("dbname").into_iter().fold(&mut login, Config::dbname);
        get("options").into_iter().fold(&mut login, Config::options);
        let password = given.get("password").cloned().or_else(|| {
            let user = given.get("user").cloned().or_else(|| variable("USER")).unwrap_or_default();
            let find =
                |host| password_from_file([host, &port.to_string(), get("dbname").unwrap_or(&user), &user]);
            // As in libpq, `localhost` also stands for the default socket.
            find(host).or_else(|| (host == default_host(port)).then(|| find("localhost"))?)
        });
        // With an empty password, the server itself reports that a password is missing.
        login.password(password.unwrap_or_default());
        Ok(Self { host: host.into(), address, port, login, tls: Tls::new(given)? })
    }
}

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

/// Returns the path of a file in the home folder, if it exists.
pub(super) fn in_home(name: &str) -> Option<PathBuf> {
    env::home_dir().map(|home| home.join(name)).filter(|path| path.exists())
}

fn parameters_of(url: &str) -> Option<Parameters> {
    // An unescaped `/`, `?` or `#` in a password moves the rest of the password into parts of the URL that
    // error messages show.
    let url = Url::parse(url).ok().filter(|url| url.fragment().is_none() && !url.path().contains('@'))?;
    let mut given = Parameters::new();
    for (name, value) in [
        ("host", url.host_str().unwrap_or_default().trim_matches(['[', ']'])),
        ("port", &url.port().map_or_default(|port| port.to_string())),
        ("user", url.username()),
        ("password", url.password().unwrap_or_default()),
        ("dbname", url.path().trim_start_matches('/')),
    ] {
        if !value.is_empty() {
            given.insert(name.into(), percent_decode_str(value).decode_utf8().ok()?.into());
        }
    }
    for (name, value) in url.query_pairs() {
        PARAMETERS.iter().find(|(known, _)| *known == name)?;
        given.insert(name.into(), value.into());
    }
    Some(given)
}

fn default_host(port: u16) -> &'static str {
    let has_socket = |folder: &&str| socket_in(folder, port).exists();
    ["/var/run/postgresql", "/tmp"].into_iter().find(has_socket).unwrap_or("localhost")
}

pub(super) fn socket_in(folder: &str, port: u16) -> PathBuf {
    Path::new(folder).join(format!(".s.PGSQL.{port}"))
}

/// Looks up host, port, database and user in `PGPASSFILE` or `~/.pgpass`.
fn password_from_file(wanted: [&str; 4]) -> Option<String> {
    let path = variable("PGPASSFILE").map(PathBuf::from).or_else(|| in_home(".pgpass"))?;
    #[cfg(unix)]
    if std::os::unix::fs::MetadataExt::mode(&fs::metadata(&path).ok()?) & 0o077 != 0 {
        tracing::warn!(file = %path.display(), "the password file is ignored until `chmod 600` protects it");
        return None;
    }
    fs::read_to_string(path).ok()?.lines().find_map(|line| password_in(line, wanted))
}

fn password_in(line: &str, wanted: [&str; 4]) -> Option<String> {
    let mut fields = vec![String::new()];
    let mut chars = line.chars();
    while let Some(char) = chars.next() {
        match char {
            ':' if fields.len() <= wanted.len() => fields.push(String::new()),
            '\\' => fields.last_mut()?.push(chars.next().unwrap_or(char)),
            _ => fields.last_mut()?.push(char),
        }
    }
    let matches = fields.iter().zip(wanted).all(|(field, wanted)| field == "*" || field == wanted);
    fields.into_iter().nth(wanted.len()).filter(|_| matches)
}
