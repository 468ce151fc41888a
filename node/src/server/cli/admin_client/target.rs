//! Selects the node that a command connects to: the one given by the user, or else the one that `rumour run`
//! would start here.

use std::path::PathBuf;

use super::AdminArgs;
use super::address::{Address, is_loopback};
use crate::cli::Failure;
use crate::cli::args::RunArgs;
use crate::cli::local_node::{self, variable};

const DEFAULT_PORT: u16 = 7480;

pub(super) struct Target {
    pub(super) address: Address,
    /// The certificate that the local node presents.
    pub(super) certificate_file: Option<PathBuf>,
    /// The local node's token files, the more privileged one first.
    pub(super) token_files: Vec<PathBuf>,
    /// The token that follows from the local node's key, if that can be read and the node has no other with full access.
    pub(super) derived_token: Option<String>,
}

impl Target {
    /// `metrics_suffice` is `true` if the metrics port can also answer the command.
    pub(super) fn of(args: &AdminArgs, metrics_suffice: bool) -> Result<Self, Failure> {
        let node = local_node::settings(args.admin.is_none() && variable("admin").is_none());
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
        // The nodes of a cluster share their key, so this token also suits the others on this machine.
        let derives = is_loopback(&address.host) && !(is_local && node.admin_token_file.is_some());
        let derived_token =
            derives.then(|| local_node::derived_tokens(&node).ok()?.into_iter().next()).flatten();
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
            derived_token,
            address,
        })
    }

    fn at(address: Address) -> Self {
        Self { address, certificate_file: None, token_files: Vec::new(), derived_token: None }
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
