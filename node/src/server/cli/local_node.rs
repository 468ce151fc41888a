//! The settings and secrets of the node that `rumour run` would start in this folder, and `rumour token`.

use std::path::PathBuf;

use rumour::settings::credentials::CredentialFiles;
use rumour::settings::written::{Source, Written};

use super::args::{RunArgs, TokenArgs};
use super::output::{complain, outln};
use super::{Failure, text_file};

/// The name of the key file in the manual. The flags of a running node cannot be read.
const USUAL_KEY_FILE: &str = "cluster.key";

/// Prints a token with full access to the admin port.
pub(super) fn token(args: &TokenArgs) -> Result<(), Failure> {
    let node = match &args.key_file {
        Some(path) => RunArgs { key_file: Some(path.clone()), ..RunArgs::default() },
        None => settings(true),
    };
    let tokens = match &node.admin_token_file {
        Some(path) => text_file::read_tokens(path)?,
        None => derived_tokens(&node)?,
    };
    tokens.first().map_or(Ok(()), |token| outln!("{token}"))
}

/// Returns the admin tokens that a node derives from its key.
pub(super) fn derived_tokens(node: &RunArgs) -> Result<Vec<String>, Failure> {
    let files = CredentialFiles::of(node).unwrap_or_else(|_| CredentialFiles::Key(USUAL_KEY_FILE.into()));
    Ok(files.read()?.admin_tokens())
}

pub(super) fn variable(key: &str) -> Option<String> {
    let value = std::env::var(format!("RUMOUR_{}", key.to_uppercase())).ok()?;
    // Only a path can begin or end with a space.
    let is_address = matches!(key, "admin" | "metrics" | "redis");
    Some(if is_address { value.trim().to_owned() } else { value }).filter(|value| !value.is_empty())
}

/// Reads the node's variables and configuration file. A bad file is skipped, because the node may have started before it
/// was edited. That is reported if the settings `are_needed`.
pub(super) fn settings(are_needed: bool) -> RunArgs {
    let config =
        variable("config").map(|path| ("config".to_owned(), (vec![path.into()], Source::Environment)));
    let file = match Written(config.into_iter().collect()).complete() {
        Ok(settings) => settings.args,
        Err(error) => {
            if are_needed {
                complain(&format!("ignoring the configuration file: {}", error.into_text()));
            }
            RunArgs::default()
        }
    };
    let path = |key| variable(key).map(PathBuf::from);
    RunArgs {
        redis: variable("redis").or(file.redis),
        redis_password_file: file.redis_password_file,
        admin: variable("admin").or(file.admin),
        metrics: variable("metrics").or(file.metrics),
        admin_cert_file: path("admin_cert_file").or(file.admin_cert_file),
        admin_ca_file: path("admin_ca_file").or(file.admin_ca_file),
        admin_token_file: path("admin_token_file").or(file.admin_token_file),
        admin_read_token_file: path("admin_read_token_file").or(file.admin_read_token_file),
        key_file: path("key_file").or(file.key_file),
        cert_file: path("cert_file").or(file.cert_file),
        cert_key_file: path("cert_key_file").or(file.cert_key_file),
        ca_file: path("ca_file").or(file.ca_file),
        ..RunArgs::default()
    }
}
