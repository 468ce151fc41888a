//! The credential files with which a node authenticates to its cluster.

use std::path::{Path, PathBuf};

use rumour_transport::ClusterKey;

use super::args::RunArgs;
use super::{SettingsError, text_file};
use crate::replica::config::Credentials;

pub enum CredentialFiles {
    Key(PathBuf),
    Certificates { certificate: PathBuf, key: PathBuf, ca: PathBuf },
}

impl CredentialFiles {
    pub fn of(args: &RunArgs) -> Result<Self, SettingsError> {
        match [&args.key_file, &args.cert_file, &args.cert_key_file, &args.ca_file].map(Clone::clone) {
            [Some(path), None, None, None] => Ok(Self::Key(path)),
            [None, Some(certificate), Some(key), Some(ca)] => Ok(Self::Certificates { certificate, key, ca }),
            [None, None, None, None] => Err(SettingsError::usage(
                "no cluster key: create one with `rumour keygen --out cluster.key` and pass it to every node \
                 with --key-file cluster.key",
            )),
            _ => Err(SettingsError::usage(
                "give either --key-file, or all of --cert-file, --cert-key-file and --ca-file",
            )),
        }
    }

    pub fn what(&self) -> &'static str {
        if matches!(self, Self::Key(_)) { "cluster key" } else { "certificate" }
    }

    pub fn read(&self) -> Result<Credentials, SettingsError> {
        Ok(match self {
            Self::Key(path) => Credentials::ClusterKey(read_keys(path)?),
            Self::Certificates { certificate, key, ca } => Credentials::Certificates {
                certificate: text_file::read_pem(certificate, "the certificate")?,
                key: text_file::read_pem(key, "the certificate's private key")?,
                ca: text_file::read_pem(ca, "the CA certificates")?,
            },
        })
    }
}

/// Reads the cluster key from the first line, and additional accepted keys from the following lines.
pub fn read_keys(path: &Path) -> Result<ClusterKey, SettingsError> {
    let (first, others) = text_file::read_keys(path, "the cluster key")?;
    let key = others.iter().try_fold(first, ClusterKey::accepting);
    key.map_err(|error| SettingsError::failed(format!("{}: {error}", path.display())))
}
