//! Builds the binary's HTTP clients.

use std::error::Error;
use std::iter::successors;

use reqwest::blocking::{Client, ClientBuilder};
use rustls::{ClientConfig, RootCertStore};
use url::Url;

use super::address::is_loopback;
use super::tls::Tls;
use crate::cli::Failure;

/// Returns the TLS settings of an HTTP client. A system without CA certificates trusts no server, and can still use plain HTTP.
pub(in crate::cli) fn tls_config(tls: &Tls) -> Result<ClientConfig, Failure> {
    tls.config().or_else(|_| without_authorities()).map_err(Failure::failed)
}

/// Starts to build a client for `url`, without a timeout.
pub(in crate::cli) fn builder(url: &Url, tls: ClientConfig) -> ClientBuilder {
    let builder = Client::builder().tls_backend_preconfigured(tls).timeout(None);
    // A proxy from `HTTP_PROXY` would connect to its own loopback interface.
    if is_loopback(url.host_str().unwrap_or_default()) { builder.no_proxy() } else { builder }
}

fn without_authorities() -> Result<ClientConfig, rustls::Error> {
    let builder = ClientConfig::builder_with_provider(rumour_transport::certificates::provider().into());
    Ok(builder
        .with_safe_default_protocol_versions()?
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth())
}

/// Returns the text of a failure's first cause. The error's own text says less, and has the URL, which may hold a secret.
pub(in crate::cli) fn reason(error: &reqwest::Error) -> String {
    causes(error).last().map_or_else(|| "the request failed".to_owned(), ToString::to_string)
}

/// Returns the TLS error that made a request fail, if any.
pub(in crate::cli) fn tls_error(error: &reqwest::Error) -> Option<&rustls::Error> {
    causes(error).find_map(<dyn Error>::downcast_ref)
}

/// Returns whether the server has answered with something other than HTTP.
pub(in crate::cli) fn is_not_http(error: &reqwest::Error) -> bool {
    causes(error).any(|cause| cause.downcast_ref().is_some_and(hyper::Error::is_parse))
}

fn causes(error: &reqwest::Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    // `source` skips the error that an I/O error wraps.
    successors(error.source(), |&cause| match cause.downcast_ref::<std::io::Error>() {
        Some(outer) => outer.get_ref().map(|inner| inner as &dyn Error),
        None => cause.source(),
    })
}
