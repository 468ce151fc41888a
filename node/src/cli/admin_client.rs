//! Asking a node's admin door.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use serde::de::DeserializeOwned;
use ureq::http::{Method, Request, Response, header};
use ureq::tls::{Certificate, ClientCert, PrivateKey, RootCerts, TlsConfig};
use ureq::{Agent, Body};

use super::client_tls::ClientCertificate;
use super::{Failure, client_tls, text_file};

const TIMEOUT: Duration = Duration::from_secs(5);

/// Whom to ask.
#[derive(Debug, Args)]
pub(crate) struct AdminArgs {
    /// The node's admin door
    #[arg(long, env = "RUMOUR_ADMIN_URL", default_value = "http://127.0.0.1:7480", value_name = "URL")]
    pub(crate) admin: String,
    /// File with a token, if it asks for one
    #[arg(long, env = "RUMOUR_TOKEN_FILE", value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,
    /// Authorities (PEM) that its certificate comes from [default: those of the system]
    #[arg(long, env = "RUMOUR_ADMIN_TRUST_FILE", value_name = "FILE")]
    pub(crate) admin_ca_file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) client: ClientCertificate,
}

pub(super) struct AdminClient {
    base: String,
    agent: Agent,
    token: Option<String>,
}

impl AdminClient {
    pub(super) fn new(args: &AdminArgs) -> Result<Self, Failure> {
        let certificates = |path| {
            let all = client_tls::certificates(path)?;
            Ok::<Vec<_>, Failure>(all.iter().map(|der| Certificate::from_der(der).to_owned()).collect())
        };
        let roots = args.admin_ca_file.as_deref().map(certificates).transpose()?;
        let mut own = None;
        if let Some((certificate, key)) = args.client.files() {
            let pem = text_file::read(key, "the key of the client's certificate")?;
            let key = PrivateKey::from_pem(pem.as_bytes()).map_err(|_| client_tls::no_key(key))?;
            own = Some(ClientCert::new_with_certs(&certificates(certificate)?, key));
        }
        let tls = TlsConfig::builder()
            .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .root_certs(roots.as_deref().map_or(RootCerts::PlatformVerifier, RootCerts::new_with_certs))
            .client_cert(own);
        // The door says in its body why it refuses.
        let config = Agent::config_builder()
            .tls_config(tls.build())
            .http_status_as_error(false)
            .timeout_connect(Some(TIMEOUT));
        let token = args
            .token_file
            .as_deref()
            .map(text_file::read_tokens)
            .transpose()?
            .and_then(|tokens| tokens.into_iter().next());
        Ok(Self { base: args.admin.trim_end_matches('/').to_owned(), agent: config.build().into(), token })
    }

    /// The JSON at a path below `/api/v1/`.
    pub(super) fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        self.json(Method::GET, path)
    }

    pub(super) fn json<T: DeserializeOwned>(&self, method: Method, path: &str) -> Result<T, Failure> {
        let answer = self.send(method, &format!("api/v1/{path}"), Some(TIMEOUT))?.body_mut().read_json();
        answer.map_err(|error| {
            Failure::failed(format!(
                "{}/api/v1/{path} does not answer like a rumour node: {error}",
                without_login(&self.base)
            ))
        })
    }

    /// The text at a path below the root.
    pub(super) fn text(&self, path: &str) -> Result<String, Failure> {
        self.send(Method::GET, path, Some(TIMEOUT))?.body_mut().read_to_string().map_err(Failure::failed)
    }

    /// The data of server-sent events at a path below `/api/v1/`, for as long as they come.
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
        let url = format!("{}/{path}", self.base);
        let mut request = Request::builder().method(method).uri(&url);
        if let Some(token) = &self.token {
            request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
        }
        let request = request.body(()).map_err(|error| self.failed(&url, &error.into()))?;
        let request = self.agent.configure_request(request).timeout_global(within).build();
        let mut response = self.agent.run(request).map_err(|error| self.failed(&url, &error))?;
        if response.status().is_success() {
            return Ok(response);
        }
        let is_said = response.body().mime_type() == Some("text/plain");
        let text = response.body_mut().read_to_string().unwrap_or_default();
        Err(match text.lines().next().filter(|_| is_said) {
            Some(why) => Failure::failed(why.replace(char::is_control, " ")),
            None => self.failed(&url, &ureq::Error::StatusCode(response.status().as_u16())),
        })
    }

    /// Why a call failed, and what to do about it.
    fn failed(&self, url: &str, error: &ureq::Error) -> Failure {
        let advice = match error {
            ureq::Error::BadUri(_) | ureq::Error::Http(_) => {
                return Failure::usage(format!(
                    "--admin {:?}: {error}; it looks like http://127.0.0.1:7480",
                    without_login(&self.base)
                ));
            }
            _ if error.to_string().contains("invalid peer certificate") => {
                "give its authority with --admin-ca-file, and use a name that it has"
            }
            _ if error.to_string().contains("fatal alert") => {
                "it may want --client-cert-file and --client-key-file"
            }
            ureq::Error::Protocol(_) if url.starts_with("http:") => {
                "is this a node's admin address, and does it speak https?"
            }
            ureq::Error::StatusCode(404) => "is this a node's admin address, and does it run this release?",
            _ => "is the node running, and is this its admin address?",
        };
        Failure::failed(format!("no answer from {}: {error}; {advice}", without_login(url)))
    }
}

/// A proxy may want a user and a password in the address, and no message is to show them.
pub(super) fn without_login(url: &str) -> String {
    match url.split_once("://").and_then(|(scheme, rest)| Some((scheme, rest.rsplit_once('@')?.1))) {
        Some((scheme, rest)) => format!("{scheme}://{rest}"),
        None => url.to_owned(),
    }
}
