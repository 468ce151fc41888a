//! The client of a node's admin port.

pub(super) mod address;
pub(super) mod http;
mod target;
pub(super) mod tls;

use std::io::{self, BufRead, BufReader};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use rumour_transport::certificates::explain;
use rustls::CertificateError;
use rustls::Error::{AlertReceived, InvalidCertificate, InvalidMessage};
use serde::de::DeserializeOwned;
use ureq::http::{Method, Request, Response, header};
use ureq::{Agent, Body};

use self::address::Address;
use self::target::Target;
use self::tls::Tls;
use super::client_tls::ClientCertificate;
use super::{Failure, text_file};

const TIMEOUT: Duration = Duration::from_secs(5);

/// The node to connect to, and the credentials for it.
#[derive(Debug, Args)]
pub(crate) struct AdminArgs {
    /// The node's admin port: a host, a port, both, or a URL [default: `RUMOUR_ADMIN`, the configuration file, or 127.0.0.1:7480]
    #[arg(long, env = "RUMOUR_ADMIN_URL", value_name = "ADDR")]
    pub(crate) admin: Option<String>,
    /// File with an admin token [default: the local node's own]
    #[arg(long, env = "RUMOUR_TOKEN_FILE", value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,
    /// CA certificates (PEM) for verifying the node; an address without a scheme then means HTTPS [default:
    /// the system's CAs]
    #[arg(long, env = "RUMOUR_ADMIN_TRUST_FILE", value_name = "FILE")]
    pub(crate) admin_ca_file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) client: ClientCertificate,
}

pub(super) struct AdminClient {
    address: Address,
    agent: Agent,
    token: Option<String>,
}

impl AdminClient {
    pub(super) fn new(args: &AdminArgs) -> Result<Self, Failure> {
        Self::of(args, Target::of(args, false)?)
    }

    /// Returns a client for `/healthz` and `/readyz` only, which the metrics port also serves.
    pub(super) fn for_health(args: &AdminArgs) -> Result<Self, Failure> {
        Self::of(args, Target::of(args, true)?)
    }

    fn of(
        args: &AdminArgs,
        Target { address, certificate_file, token_files }: Target,
    ) -> Result<Self, Failure> {
        let authorities = args.admin_ca_file.as_deref().map(tls::read_authorities).transpose()?;
        let identity = args.client.identity()?;
        // Ignore read errors: the node's files may be readable only by its own user. Other users must pass
        // the flags.
        let pinned = certificate_file.and_then(|path| tls::read_pinned(&path).ok());
        let tokens = match &args.token_file {
            Some(path) => Some(text_file::read_tokens(path)?),
            None => token_files.iter().find_map(|path| text_file::read_tokens(path).ok()),
        };
        let config = Agent::config_builder().timeout_connect(Some(TIMEOUT));
        let agent = http::agent(&address.host, config, Tls { verifier: pinned.or(authorities), identity });
        Ok(Self { address, agent, token: tokens.into_iter().flatten().next() })
    }

    pub(super) fn address(&self) -> &Address {
        &self.address
    }

    /// Fetches JSON from a path under `/api/v1/`.
    pub(super) fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        self.json(Method::GET, path)
    }

    pub(super) fn json<T: DeserializeOwned>(&self, method: Method, path: &str) -> Result<T, Failure> {
        let answer = self.send(method, &format!("api/v1/{path}"), Some(TIMEOUT))?.body_mut().read_to_vec();
        // `read_json` would compile each type's parser twice.
        answer.map_err(io::Error::other).and_then(|json| Ok(serde_json::from_slice(&json)?)).map_err(
            |error| {
                Failure::failed(format!(
                    "{}/api/v1/{path} does not answer like a rumour node: {error}",
                    self.address
                ))
            },
        )
    }

    /// Fetches text from a path relative to the root.
    pub(super) fn text(&self, path: &str) -> Result<String, Failure> {
        self.send(Method::GET, path, Some(TIMEOUT))?.body_mut().read_to_string().map_err(Failure::failed)
    }

    /// Streams the data of the server-sent events at a path under `/api/v1/` until the response ends.
    pub(super) fn events(
        &self,
        method: Method,
        path: &str,
    ) -> Result<impl Iterator<Item = String> + use<>, Failure> {
        let body = self.send(method, &format!("api/v1/{path}"), None)?.into_body();
        let lines = BufReader::new(body.into_reader()).lines().map_while(Result::ok);
        Ok(lines.filter_map(|line| line.strip_prefix("data: ").map(str::to_owned)))
    }

    fn send(&self, method: Method, path: &str, within: Option<Duration>) -> Result<Response<Body>, Failure> {
        let url = format!("{}/{path}", self.address.url());
        let mut request = Request::builder().method(method).uri(&url);
        if let Some(token) = &self.token {
            request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
        }
        let request = request.body(()).map_err(|error| self.failed(path, &error.into()))?;
        // The limit leaves out the lookup of the name, which takes longer than that after a silent name server.
        let request = self.agent.configure_request(request);
        let request = request
            .timeout_send_request(within)
            .timeout_recv_response(within)
            .timeout_recv_body(within)
            .build();
        let mut response = self.agent.run(request).map_err(|error| self.failed(path, &error))?;
        if response.status().is_success() {
            return Ok(response);
        }
        let is_plain_text = response.body().mime_type() == Some("text/plain");
        let text = response.body_mut().read_to_string().unwrap_or_default();
        Err(match text.lines().next().filter(|_| is_plain_text) {
            Some(why) => Failure::failed(why.replace(char::is_control, " ")),
            None => self.failed(path, &ureq::Error::StatusCode(response.status().as_u16())),
        })
    }

    /// Returns a failure that explains why a request failed and how to fix it.
    fn failed(&self, path: &str, error: &ureq::Error) -> Failure {
        let why = match (tls::cause(error), error) {
            (Some(InvalidCertificate(CertificateError::ApplicationVerificationFailure)), _) => {
                "its certificate is not the one in the local node's --admin-cert-file; pass --admin and \
                 --admin-ca-file"
                    .to_owned()
            }
            (Some(InvalidCertificate(CertificateError::UnknownIssuer)), _) => {
                "its certificate comes from an unknown authority; pass the CA certificate with \
                 --admin-ca-file"
                    .to_owned()
            }
            (Some(cause @ InvalidCertificate(_)), _) => format!("its certificate {}", explain(cause)),
            (Some(AlertReceived(_)), _) => {
                format!("{error}; the node may require --client-cert-file and --client-key-file")
            }
            (Some(InvalidMessage(_)), _) => {
                "it does not speak TLS; begin the address with http://".to_owned()
            }
            (_, ureq::Error::Protocol(_)) if self.address.tls != Some(true) => {
                format!("{error}; is this a node's admin address, and does it speak https?")
            }
            (_, ureq::Error::StatusCode(404)) => {
                format!("{error}; is this a node's admin address, and does it run this release?")
            }
            _ => format!("{error}; is the node running, and is this its admin address?"),
        };
        Failure::failed(format!("no answer from {}/{path}: {why}", self.address))
    }
}
