//! A cluster of three etcd processes, and a client of its lock service.

use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::{BufMut, Bytes, BytesMut};
use h2::client::SendRequest;
use rumour_crdt::varint;
use tempfile::TempDir;

use crate::shared::http::request;
use crate::shared::process::{Process, free_ports, local};
use crate::support::interrupt;

const START_LIMIT: Duration = Duration::from_secs(30);

pub(crate) struct Etcd {
    /// Each process with its client address.
    members: Vec<(Process, SocketAddr)>,
    _data: TempDir,
}

impl Etcd {
    /// Starts three members with default settings. Their data is on tmpfs, because rumour's log is in memory.
    pub(crate) fn start() -> Result<Self> {
        let (clients, peers) =
            ([(); 3].map(|()| local(free_ports(1))), [(); 3].map(|()| local(free_ports(1))));
        let data = tempfile::tempdir_in("/dev/shm")?;
        let all = Vec::from_iter(peers.iter().enumerate().map(|(at, peer)| format!("e{at}=http://{peer}")))
            .join(",");
        let (folder, mut etcd) = (data.path().to_owned(), Self { members: Vec::new(), _data: data });
        for (at, (client, peer)) in clients.into_iter().zip(peers).enumerate() {
            let (client_url, peer_url) = (format!("http://{client}"), format!("http://{peer}"));
            let mut command = Command::new("etcd");
            command.args(["--name", &format!("e{at}"), "--initial-cluster", &all]).current_dir(&folder);
            command.args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url]);
            command.args(["--listen-peer-urls", &peer_url, "--initial-advertise-peer-urls", &peer_url]);
            etcd.members.push((Process::spawn(command.stdout(Stdio::null()).stderr(Stdio::null())), client));
        }
        etcd.sort_leader_last()?;
        Ok(etcd)
    }

    fn sort_leader_last(&mut self) -> Result<()> {
        let leads = |(_, addr): &(Process, SocketAddr)| {
            let metrics = request(addr.port(), "GET /metrics", "Host: localhost");
            metrics.is_ok_and(|(_, text)| text.contains("\netcd_server_is_leader 1"))
        };
        let sort = || Ok(self.members.iter().position(leads).map(|at| self.members.swap(at, 2)).is_some());
        interrupt::poll(START_LIMIT, Duration::from_millis(100), sort).context("etcd has no leader").map(drop)
    }

    pub(crate) fn follower(&self) -> SocketAddr {
        self.members[0].1
    }

    pub(crate) fn leader(&self) -> SocketAddr {
        self.members[2].1
    }

    pub(crate) fn kill_leader(&mut self) {
        self.members[2].0.kill();
    }
}

/// A persistent gRPC connection with one lease, like a session of etcd's own client.
pub(crate) struct Session {
    requests: SendRequest<Bytes>,
    lease: u64,
}

/// Encodes a Protocol Buffers message whose first field is `text`, and whose second is `number` unless that is zero.
fn message(text: &str, number: u64) -> Vec<u8> {
    let mut message = vec![0x0a];
    varint::put(&mut message, text.len() as u64);
    message.extend_from_slice(text.as_bytes());
    if number > 0 {
        message.push(0x10);
        varint::put(&mut message, number);
    }
    message
}

impl Session {
    pub(crate) async fn open(addr: SocketAddr) -> Result<Self> {
        static LEASES: AtomicU64 = AtomicU64::new(1);
        const LEASE_SECONDS: u64 = 600;
        let stream = tokio::net::TcpStream::connect(addr).await?;
        stream.set_nodelay(true)?;
        let (requests, connection) = h2::client::handshake(stream).await?;
        tokio::spawn(connection);
        let (mut session, mut grant) = (Self { requests, lease: LEASES.fetch_add(1, Relaxed) }, vec![0x08]);
        varint::put(&mut grant, LEASE_SECONDS);
        grant.push(0x10);
        varint::put(&mut grant, session.lease);
        session.call("etcdserverpb.Lease/LeaseGrant", &grant).await?;
        Ok(session)
    }

    pub(crate) async fn lock(&mut self, name: &str) -> Result<()> {
        self.call("v3lockpb.Lock/Lock", &message(name, self.lease)).await
    }

    pub(crate) async fn unlock(&mut self, name: &str) -> Result<()> {
        self.call("v3lockpb.Lock/Unlock", &message(&format!("{name}/{:x}", self.lease), 0)).await
    }

    async fn call(&mut self, method: &str, message: &[u8]) -> Result<()> {
        let request = axum::http::Request::post(format!("http://etcd/{method}"))
            .header("content-type", "application/grpc");
        let mut frame = BytesMut::with_capacity(5 + message.len());
        frame.put_u8(0);
        frame.put_u32(u32::try_from(message.len())?);
        frame.put_slice(message);
        std::future::poll_fn(|context| self.requests.poll_ready(context)).await?;
        let (response, mut body) =
            self.requests.send_request(request.header("te", "trailers").body(())?, false)?;
        body.send_data(frame.freeze(), true)?;
        let (head, mut body) = response.await?.into_parts();
        while let Some(data) = body.data().await {
            let bytes = data?.len();
            body.flow_control().release_capacity(bytes)?;
        }
        let trailers = body.trailers().await?.unwrap_or(head.headers);
        ensure!(
            trailers.get("grpc-status").context("no status")? == "0",
            "{method}: {:?}",
            trailers.get("grpc-message")
        );
        Ok(())
    }
}
