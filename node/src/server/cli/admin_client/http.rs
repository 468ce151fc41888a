//! Builds the binary's HTTP clients.

use ureq::Agent;
use ureq::config::ConfigBuilder;
use ureq::typestate::AgentScope;
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{ConnectProxyConnector, Connector, TcpConnector};

use super::address::is_loopback;
use super::tls::Tls;

/// Returns an HTTP client for `host`. An error status is returned as a normal response, because the body
/// contains the reason.
pub(in crate::cli) fn agent(host: &str, config: ConfigBuilder<AgentScope>, tls: Tls) -> Agent {
    // A proxy from `HTTP_PROXY` would connect to its own loopback interface.
    let config = if is_loopback(host) { config.proxy(None) } else { config };
    let connector = ().chain(ConnectProxyConnector::default()).chain(TcpConnector::default()).chain(tls);
    Agent::with_parts(config.http_status_as_error(false).build(), connector, DefaultResolver::default())
}
