//! A node that is configured like the server: by `RUMOUR_*` environment variables and `rumour.toml`.
//!
//! Requires the feature `settings`. Start with [`Node::from_env`], or with [`Settings`] to add settings in code.

// The `rumour` binary and the simulator share these modules. They are not part of the public API.
#[doc(hidden)]
pub mod args;
#[doc(hidden)]
pub mod bound_ports;
#[doc(hidden)]
pub mod config_file;
#[doc(hidden)]
pub mod credentials;
mod error;
mod help;
#[doc(hidden)]
pub mod node_builder;
mod optional;
#[doc(hidden)]
pub mod ports;
#[doc(hidden)]
pub mod prefixes;
#[doc(hidden)]
pub mod preset;
#[doc(hidden)]
pub mod sources;
#[doc(hidden)]
pub mod spellings;
#[doc(hidden)]
pub mod text_file;
mod values;
#[doc(hidden)]
pub mod variables;
#[doc(hidden)]
pub mod watched_files;
#[doc(hidden)]
pub mod written;

use std::ffi::{OsStr, OsString};
use std::fmt;
use std::sync::Arc;

use rumour_transport::NodeId;

use crate::replica::config::Credentials;
use crate::replica::error::NodeError;
use crate::runtime::builder::NodeBuilder;
use crate::runtime::node::Node;
use args::RunArgs;
use bound_ports::{BoundPorts, name_listen_setting};
use credentials::CredentialFiles;
#[doc(hidden)]
pub use error::SettingsError;
use ports::ClientPorts;
use watched_files::{CHECK_INTERVAL, WatchedFiles};
use written::Written;

/// The settings of a node, read from the environment and the configuration file. Requires the feature `settings`.
///
/// ```no_run
/// # async fn run() -> Result<(), rumour::NodeError> {
/// use std::time::Duration;
/// use rumour::NamespaceSettings;
/// use rumour::settings::Settings;
///
/// let carts = NamespaceSettings::new("carts", "cart:").expire_after_idle(Duration::from_secs(1800));
/// let node = Settings::from_env()?.configure(|node| node.namespace(carts)).start().await?;
/// # Ok(())
/// # }
/// ```
#[must_use = "settings do nothing until the node is started"]
pub struct Settings {
    node: NodeBuilder,
    ports: ClientPorts,
    watched: WatchedFiles<'static>,
    credentials: (CredentialFiles, Credentials),
}

impl Node {
    /// Starts a node with the settings that `rumour run` would use, and waits until it has joined its cluster.
    /// Requires the feature `settings`. [`Settings::from_env`] lists the differences from the server.
    ///
    /// ```no_run
    /// # async fn run() -> Result<(), rumour::NodeError> {
    /// // RUMOUR_KEY_FILE=cluster.key RUMOUR_SEEDS=checkout.internal:7400 RUMOUR_BOOTSTRAP_EXPECT=2
    /// let node = rumour::Node::from_env().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Any error of [`Settings::from_env`] and [`Settings::start`].
    pub async fn from_env() -> Result<Self, NodeError> {
        Settings::from_env()?.start().await
    }
}

impl Settings {
    /// Reads the `RUMOUR_*` variables, and the file that `RUMOUR_CONFIG` names or else `./rumour.toml` if there is
    /// one. Logs a warning for each `RUMOUR_*` variable that is not a setting. Unlike in the server:
    ///
    /// - the name defaults to the host name;
    /// - the Redis and admin ports open only if their addresses are set;
    /// - [loading](NodeBuilder::load_by_default) is enabled;
    /// - the settings for logging, traces and `rumour leave` do not apply, because the service owns the process.
    ///
    /// Snapshots and object sources need the feature `objects`, and tables the feature `sql`.
    ///
    /// # Errors
    /// [`NodeError::Config`] if a setting is invalid or a file cannot be read.
    pub fn from_env() -> Result<Self, NodeError> {
        variables::log_warnings();
        Ok(Self::read(|name| std::env::var_os(name), &gethostname::gethostname())?)
    }

    fn read(variable: impl Fn(&OsStr) -> Option<OsString>, host: &OsStr) -> Result<Self, SettingsError> {
        let settings = Written::in_variables(variable)?.complete()?;
        spellings::log_warnings(&settings);
        let mut args = settings.args;
        args.name.get_or_insert_with(|| name_of_host(&host.to_string_lossy()));
        let files = CredentialFiles::of(&args)?;
        let mut watched = WatchedFiles::default();
        let ports = ClientPorts::of(&args, &mut watched, ["off", "off"])?;
        let credentials = files.read()?;
        let node = node_builder::builder(&args)?.credentials(credentials.clone()).load_by_default();
        node_builder::warn_about_settings(&args);
        warn_about_ignored(&args);
        Ok(Self { node, ports, watched, credentials: (files, credentials) })
    }

    /// Adds or overrides settings in code, such as the namespaces that the service needs.
    pub fn configure(self, change: impl FnOnce(NodeBuilder) -> NodeBuilder) -> Self {
        Self { node: change(self.node), ..self }
    }

    /// Starts the node and its ports, without waiting for it to join its cluster. While the node runs, it
    /// reloads changed files of keys, certificates, passwords and tokens.
    ///
    /// # Errors
    /// [`NodeError::Config`] if a port cannot be opened, and the errors of [`NodeBuilder::launch`].
    pub async fn launch(self) -> Result<Node, NodeError> {
        let Self { node, ports, mut watched, credentials: (files, credentials) } = self;
        let ports = BoundPorts::bind(ports, |redis| redis).await?;
        let node = node.launch().await.map_err(|error| name_listen_setting(error, "RUMOUR_LISTEN"))?;
        let peers = &node.runtime.peers;
        let runtime = Arc::downgrade(&node.runtime);
        ports.serve(&node.engine(), &peers.stop, None).detach_all();
        let renew = move |found: &Credentials| {
            runtime
                .upgrade()
                .map_or(Ok(()), |runtime| runtime.renew(found))
                .map_err(|error| error.to_string())
        };
        watched.watch(files.what(), credentials, move || files.read(), renew);
        peers.spawn(async move {
            loop {
                tokio::time::sleep(CHECK_INTERVAL).await;
                watched.look();
            }
        });
        Ok(node)
    }

    /// Like [`launch`](Self::launch), and waits like [`NodeBuilder::start`].
    ///
    /// # Errors
    /// The errors of `launch` and of [`NodeBuilder::start`].
    pub async fn start(self) -> Result<Node, NodeError> {
        self.launch().await?.started().await
    }
}

/// Omits the credentials.
impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Settings").field("node", &self.node).finish_non_exhaustive()
    }
}

/// Returns a valid node name that is as close to the host name as possible.
fn name_of_host(host: &str) -> String {
    let plain = |c: char| if c.is_ascii_alphanumeric() || c == '.' { c.to_ascii_lowercase() } else { '-' };
    let name = String::from_iter(host.trim_end_matches('.').chars().map(plain));
    if name.parse::<NodeId>().is_ok() {
        return name;
    }
    // The hash keeps hosts apart whose names differ only after the part that fits.
    let start = String::from_iter(name.chars().filter(|c| *c != '.').take(40));
    format!("node-{start}-{:08x}", xxhash_rust::xxh3::xxh3_64(host.as_bytes()) as u32)
}

fn warn_about_ignored(args: &RunArgs) {
    let settings = [
        ("otlp", args.otlp.is_some()),
        ("left_file", args.left_file.is_some()),
        ("stay_after_leave", args.stay_after_leave),
    ];
    for (setting, _) in settings.into_iter().filter(|(_, is_set)| *is_set) {
        tracing::warn!(setting, "this setting applies only to the server, and is ignored");
    }
}

#[cfg(test)]
mod tests;
