//! Selects the node that a command connects to: the one given by the user, or else the one that `rumour run`
//! would start here.

use std::path::PathBuf;

use rumour::settings::written::{Source, Written};

use super::AdminArgs;
use super::address::{Address, is_loopback};
use crate::cli::Failure;
use crate::cli::args::RunArgs;
use crate::cli::output::complain;

const DEFAULT_PORT: u16 = 7480;

pub(super) struct Target {
    pub(super) address: Address,
    /// The certificate that the local node presents.
    pub(super) certificate_file: Option<PathBuf>,
    /// The local node's token files, the more privileged one first.
    pub(super) token_files: Vec<PathBuf>,
}

impl Target {
    /// `metrics_suffice` is `true` if the metrics port can also answer the command.
    pub(super) fn of(args: &AdminArgs, metrics_suffice: bool) -> Result<Self, Failure> {
        let node = node_settings(args.admin.is_none());
        let mut address = match &args.admin {
            Some(given) => parse("--admin or RUMOUR_ADMIN_URL", given)?,
            None => {
                let is_off = node.admin.as_deref().is_some_and(|admin| admin.eq_ignore_ascii_case("off"));
                let lacks_certificate = node.admin_ca_file.is_some() && args.client.files().is_none();
                match node.metrics.as_deref().filter(|metrics| !metrics.eq_ignore_ascii_case("off")) {
                    Some(metrics) if metrics_suffice && (is_off || lacks_certificate) => {
                        return parse("RUMOUR_METRICS or the setting `metrics`", metrics).map(Self::at);
                    }
                    // Do not fall back to the default port, which another node may be using.
                    _ if is_off => {
                        return Err(Failure::failed(
                            "the admin port is off (RUMOUR_ADMIN or the setting `admin`): enable it, or \
                             select another node with --admin",
                        ));
                    }
                    _ => admin_address(&node)?,
                }
            }
        };
        let is_from_working_folder =
            args.admin.is_none() && ["admin", "config"].into_iter().all(|key| variable(key).is_none());
        if is_from_working_folder && args.token_file.is_some() && !is_loopback(&address.host) {
            return Err(Failure::usage(format!(
                "rumour.toml in this folder sets the admin address {address}: to send your token there, pass \
                 the address with --admin"
            )));
        }
        let is_local = admin_address(&node).is_ok_and(|own| address.is_same_socket(&own));
        let node = if is_local { node } else { RunArgs::default() };
        let has_roots = args.admin_ca_file.is_some();
        // A CA file alone does not imply TLS at the default address, because it may be meant for other nodes.
        let is_named = args.admin.is_some() || node.admin.is_some();
        let tls = *address.tls.get_or_insert(node.admin_cert_file.is_some() || has_roots && is_named);
        // A configuration file in the working folder must not be able to send a secret to another machine.
        let token_files = [node.admin_token_file, node.admin_read_token_file].into_iter().flatten();
        Ok(Self {
            certificate_file: node.admin_cert_file.filter(|_| tls && !(has_roots && args.admin.is_some())),
            token_files: token_files.filter(|_| is_loopback(&address.host)).collect(),
            address,
        })
    }

    fn at(address: Address) -> Self {
        Self { address, certificate_file: None, token_files: Vec::new() }
    }
}

fn admin_address(node: &RunArgs) -> Result<Address, Failure> {
    parse("RUMOUR_ADMIN or the setting `admin`", node.admin.as_deref().unwrap_or("127.0.0.1"))
}

fn parse(origin: &str, text: &str) -> Result<Address, Failure> {
    Address::parse(text, DEFAULT_PORT).filter(|_| !text.eq_ignore_ascii_case("off")).ok_or_else(|| {
        let without_login = text.rsplit('@').next().unwrap_or_default();
        Failure::usage(format!(
            "{origin}: {without_login:?} is not an address; give one such as cache-1, 127.0.0.1:7480, [::1]:7480 or http://127.0.0.1:7480"
        ))
    })
}

fn variable(key: &str) -> Option<String> {
    let value = std::env::var(format!("RUMOUR_{}", key.to_uppercase())).ok()?;
    // Only a path can begin or end with a space.
    let is_address = matches!(key, "admin" | "metrics");
    Some(if is_address { value.trim().to_owned() } else { value }).filter(|value| !value.is_empty())
}

/// Reads the node's variables and configuration file. A bad file is skipped, because the node may have started before it was edited.
fn node_settings(are_needed: bool) -> RunArgs {
    let config =
        variable("config").map(|path| ("config".to_owned(), (vec![path.into()], Source::Environment)));
    let file = match Written(config.into_iter().collect()).complete() {
        Ok(settings) => settings.args,
        Err(error) => {
            if are_needed && variable("admin").is_none() {
                complain(&format!("ignoring the configuration file: {}", error.into_text()));
            }
            RunArgs::default()
        }
    };
    let path = |key| variable(key).map(PathBuf::from);
    RunArgs {
        admin: variable("admin").or(file.admin),
        metrics: variable("metrics").or(file.metrics),
        admin_cert_file: path("admin_cert_file").or(file.admin_cert_file),
        admin_ca_file: path("admin_ca_file").or(file.admin_ca_file),
        admin_token_file: path("admin_token_file").or(file.admin_token_file),
        admin_read_token_file: path("admin_read_token_file").or(file.admin_read_token_file),
        ..RunArgs::default()
    }
}
