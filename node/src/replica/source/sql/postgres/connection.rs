//! Opens one connection: the socket, TLS, and the login.

use std::io;

use rumour_transport::certificates::explain;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_postgres::{Client, NoTls};
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;

use super::settings::Settings;
use super::tls::Mode;
use crate::replica::source::sql::failure::Failure;

/// The protocol's `SSLRequest`: its length and its code.
const TLS_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];

/// A connection to PostgreSQL. Dropping it closes the socket immediately, and the server rolls back
/// uncommitted changes.
pub(super) struct Connection {
    pub(super) client: Client,
    pub(super) opened_at: Instant,
    _driver: AbortOnDropHandle<Result<(), tokio_postgres::Error>>,
}

impl Connection {
    pub(super) async fn open(settings: &Settings) -> Result<Self, Failure> {
        // libpq ignores sslmode on a Unix socket.
        #[cfg(unix)]
        if settings.host.starts_with('/') && settings.address.is_none() {
            let path = super::settings::socket_in(&settings.host, settings.port);
            return Self::log_in(settings, tokio::net::UnixStream::connect(path).await?).await;
        }
        let mode = settings.tls.mode;
        if mode <= Mode::Allow {
            let plain = Self::log_in(settings, connect(settings).await?).await;
            if mode == Mode::Disable || plain.is_ok() {
                return plain;
            }
            return match negotiate(settings).await? {
                Negotiated::Encrypted(stream) => Self::log_in(settings, stream).await,
                Negotiated::Plain(_) => plain,
            };
        }
        match negotiate(settings).await? {
            Negotiated::Encrypted(stream) => match Self::log_in(settings, stream).await {
                // `pg_hba.conf` may admit this user only without TLS.
                Err(refusal @ Failure::Setup(_)) if mode == Mode::Prefer => {
                    Self::log_in(settings, connect(settings).await?).await.or(Err(refusal))
                }
                encrypted => encrypted,
            },
            Negotiated::Plain(stream) if mode == Mode::Prefer => Self::log_in(settings, stream).await,
            Negotiated::Plain(_) => {
                Err(Failure::Setup("the server offers no TLS: enable it there, or change sslmode".into()))
            }
        }
    }

    async fn log_in(
        settings: &Settings,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) -> Result<Self, Failure> {
        let (client, driver) =
            settings.login.connect_raw(stream, NoTls).await.map_err(Failure::from_login)?;
        Ok(Self { client, opened_at: Instant::now(), _driver: AbortOnDropHandle::new(tokio::spawn(driver)) })
    }
}

enum Negotiated {
    Encrypted(Box<tokio_rustls::client::TlsStream<TcpStream>>),
    Plain(TcpStream),
}

async fn connect(Settings { host, address, port, .. }: &Settings) -> io::Result<TcpStream> {
    let stream = match address {
        Some(address) => TcpStream::connect((*address, *port)).await?,
        None => TcpStream::connect((&**host, *port)).await?,
    };
    stream.set_nodelay(true)?;
    Ok(stream)
}

async fn negotiate(settings: &Settings) -> Result<Negotiated, Failure> {
    let mut stream = connect(settings).await?;
    stream.write_all(&TLS_REQUEST).await?;
    match stream.read_u8().await? {
        b'S' => {}
        b'N' => return Ok(Negotiated::Plain(stream)),
        _ => return Err(Failure::Outage("the server is overloaded, or is not PostgreSQL".into())),
    }
    let name = match ServerName::try_from(settings.host.clone()) {
        Ok(name) => name,
        Err(_) if settings.tls.mode < Mode::VerifyFull => stream.peer_addr()?.ip().into(),
        Err(error) => {
            return Err(Failure::Setup(format!(
                "this host name cannot be checked against a certificate: {error}"
            )));
        }
    };
    let connector = TlsConnector::from(settings.tls.config().map_err(Failure::Setup)?);
    match connector.connect(name, stream).await {
        Ok(stream) => Ok(Negotiated::Encrypted(stream.into())),
        Err(error) => match error.get_ref().and_then(|cause| cause.downcast_ref()) {
            Some(cause @ rustls::Error::InvalidCertificate(_)) => Err(Failure::Setup(format!(
                "with this sslmode and sslrootcert, the server's certificate {}",
                explain(cause)
            ))),
            Some(cause) => {
                Err(Failure::Setup(format!("TLS failed: {cause}; check the server's TLS settings")))
            }
            None => Err(error.into()),
        },
    }
}
