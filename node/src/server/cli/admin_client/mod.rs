//! The client of a node's admin port.

pub(super) mod address;
pub(super) mod http;
mod target;
pub(super) mod tls;

use std::io::{self, BufRead, BufReader, Read};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use reqwest::blocking::{Client, Response};
use reqwest::{Method, StatusCode, header};
use rumour_transport::certificates::explain;
use rustls::Error::{AlertReceived, InvalidCertificate, InvalidMessage};
use rustls::{CertificateError, ClientConfig};
use serde::de::DeserializeOwned;
use url::Url;

use self::address::Address;
use self::target::Target;
use self::tls::Tls;
use super::client_tls::ClientCertificate;
use super::{Failure, text_file};

const TIMEOUT: Duration = Duration::from_secs(5);
/// Another server at the address could send an endless answer.
const ANSWER_BYTES_LIMIT: u64 = 16 << 20;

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
    tls: ClientConfig,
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
        Target { address, certificate_file, token_files, derived_token }: Target,
    ) -> Result<Self, Failure> {
        let authorities = args.admin_ca_file.as_deref().map(tls::read_authorities).transpose()?;
        let identity = args.client.identity()?;
        // Ignore read errors: the node's files may be readable only by its own user. Other users must pass
        // the flags.
        let pinned = certificate_file.and_then(|path| tls::read_pinned(&path).ok());
        let tokens = match &args.token_file {
            Some(path) => Some(text_file::read_tokens(path)?),
            // A login in the URL is meant for a reverse proxy, and needs the header that the token would take.
            None if derived_token.is_some() && !address.has_login() => Some(Vec::from_iter(derived_token)),
            None => token_files.iter().find_map(|path| text_file::read_tokens(path).ok()),
        };
        let tls = http::tls_config(&Tls { verifier: pinned.or(authorities), identity })?;
        Ok(Self { address, tls, token: tokens.into_iter().flatten().next() })
    }

    pub(super) fn address(&self) -> &Address {
        &self.address
    }

    /// Fetches JSON from a path under `/api/v1/`.
    pub(super) fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        self.json(Method::GET, path)
    }

    pub(super) fn json<T: DeserializeOwned>(&self, method: Method, path: &str) -> Result<T, Failure> {
        let answer = read_text(self.send(method, &format!("api/v1/{path}"), Some(TIMEOUT))?);
        answer.and_then(|json| Ok(serde_json::from_str(&json)?)).map_err(|error| {
            Failure::failed(format!(
                "{}/api/v1/{path} does not answer like a rumour node: {error}",
                self.address
            ))
        })
    }

    /// Fetches text from a path relative to the root.
    pub(super) fn text(&self, path: &str) -> Result<String, Failure> {
        read_text(self.send(Method::GET, path, Some(TIMEOUT))?).map_err(Failure::failed)
    }

    /// Streams the data of the server-sent events at a path under `/api/v1/` until the response ends.
    pub(super) fn events(
        &self,
        method: Method,
        path: &str,
    ) -> Result<impl Iterator<Item = String> + use<>, Failure> {
        let body = self.send(method, &format!("api/v1/{path}"), None)?;
        let lines = BufReader::new(body).lines().map_while(Result::ok);
        Ok(lines.filter_map(|line| line.strip_prefix("data: ").map(str::to_owned)))
    }

    /// Looks the node up again, because it may have a new address. The lookup is outside the timeouts, because it takes
    /// longer than those after a silent name server.
    fn connect(&self, url: &Url) -> Result<Client, Failure> {
        let mut builder = http::builder(url, self.tls.clone()).connect_timeout(TIMEOUT);
        if let (Some(name), Ok(addrs)) = (url.domain(), url.socket_addrs(|| None)) {
            builder = builder.resolve_to_addrs(name, &addrs);
        }
        builder.build().map_err(Failure::failed)
    }

    fn send(&self, method: Method, path: &str, within: Option<Duration>) -> Result<Response, Failure> {
        let url = Url::parse(&format!("{}/{path}", self.address.url()));
        let url = url.map_err(|error| self.unanswered(path, &error.to_string()))?;
        let mut request = self.connect(&url)?.request(method, url);
        if let Some(token) = &self.token {
            // This replaces the header that a login in the URL has set.
            let bearer = format!("Bearer {token}").try_into().map_err(Failure::failed)?;
            request = request.headers(header::HeaderMap::from_iter([(header::AUTHORIZATION, bearer)]));
        }
        if let Some(within) = within {
            request = request.timeout(within);
        }
        let response = request.send().map_err(|error| self.unanswered(path, &self.explain(&error)))?;
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        let content_type = response.headers().get(header::CONTENT_TYPE);
        let is_plain_text = content_type.is_some_and(|value| value.as_bytes().starts_with(b"text/plain"));
        let text = read_text(response).unwrap_or_default();
        Err(match text.lines().next() {
            Some(why) if is_plain_text => Failure::failed(why.replace(char::is_control, " ")),
            _ if status == StatusCode::NOT_FOUND => self.unanswered(
                path,
                &format!("HTTP {status}; is this a node's admin address, and does it run this release?"),
            ),
            _ => self.unanswered(path, &format!("HTTP {status}; is this a node's admin address?")),
        })
    }

    fn unanswered(&self, path: &str, why: &str) -> Failure {
        Failure::failed(format!("no answer from {}/{path}: {why}", self.address))
    }

    /// Returns why a request failed, and how to fix it.
    fn explain(&self, error: &reqwest::Error) -> String {
        let reason = http::reason(error);
        match http::tls_error(error) {
            Some(InvalidCertificate(CertificateError::ApplicationVerificationFailure)) => {
                "its certificate is not the one in the local node's --admin-cert-file; pass --admin and \
                 --admin-ca-file"
                    .to_owned()
            }
            Some(InvalidCertificate(CertificateError::UnknownIssuer)) => {
                "its certificate comes from an unknown authority; pass the CA certificate with \
                 --admin-ca-file"
                    .to_owned()
            }
            Some(cause @ InvalidCertificate(_)) => format!("its certificate {}", explain(cause)),
            Some(AlertReceived(_)) => {
                format!("{reason}; the node may require --client-cert-file and --client-key-file")
            }
            Some(InvalidMessage(_)) => "it does not speak TLS; begin the address with http://".to_owned(),
            _ if http::is_not_http(error) && self.address.tls != Some(true) => {
                format!("{reason}; is this a node's admin address, and does it speak https?")
            }
            _ => format!("{reason}; is the node running, and is this its admin address?"),
        }
    }
}

fn read_text(response: Response) -> io::Result<String> {
    io::read_to_string(response.take(ANSWER_BYTES_LIMIT))
}
