//! Measures locks beside etcd, each in a cluster of three.

mod etcd;

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::shared::process::local;
use crate::support::cluster::Cluster;
use crate::support::table::print_aligned;
use crate::support::{median, process, quantile};
use anyhow::{Context, Result, ensure};
use etcd::{Etcd, Session};
use rumour::locks::Guard;
use rumour::{Cache, NamespaceSettings, Node};
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

/// Reports pairs of lock and unlock, the handover of a contended lock, and the pause after the leader crashes.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Seconds of each measurement.
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,
    /// The numbers of clients, each with its own lock.
    #[arg(long, value_delimiter = ',', default_value = "1,32")]
    clients: Vec<usize>,
    /// Rounds, of which the medians are reported.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Prints JSON.
    #[arg(long)]
    json: bool,
}

const START_LIMIT: Duration = Duration::from_secs(60);
const LEASE_LIMIT: Duration = Duration::from_secs(2);
const HANDOVERS: usize = 100;

/// A way to reach a lock service.
#[derive(Clone)]
enum Service {
    Etcd(SocketAddr),
    Embedded(Cache),
    Redis(SocketAddr),
}

enum Client {
    Etcd(Session),
    Embedded(Cache, Option<Guard>),
    Redis(BufReader<TcpStream>),
}

impl Service {
    async fn connect(&self) -> Result<Client> {
        Ok(match self {
            Self::Etcd(addr) => Client::Etcd(Session::open(*addr).await?),
            Self::Embedded(cache) => Client::Embedded(cache.clone(), None),
            Self::Redis(addr) => {
                let stream = TcpStream::connect(addr).await?;
                stream.set_nodelay(true)?;
                Client::Redis(BufReader::new(stream))
            }
        })
    }
}

async fn expect(stream: &mut BufReader<TcpStream>, command: String, expected: &str) -> Result<()> {
    let mut reply = String::new();
    stream.write_all(command.as_bytes()).await?;
    stream.read_line(&mut reply).await?;
    ensure!(reply.trim_end() == expected, "{command}: {reply}");
    Ok(())
}

impl Client {
    async fn lock(&mut self, name: &str) -> Result<()> {
        match self {
            Self::Etcd(session) => session.lock(name).await,
            Self::Embedded(cache, guard) => {
                *guard = Some(cache.lock(name.to_owned()).await?);
                Ok(())
            }
            Self::Redis(stream) => expect(stream, format!("SET lock:{name} me NX PX 30000\r\n"), "+OK").await,
        }
    }

    async fn unlock(&mut self, name: &str) -> Result<()> {
        match self {
            Self::Etcd(session) => session.unlock(name).await,
            Self::Embedded(_, guard) => Ok(guard.take().context("nothing is locked")?.release().await?),
            Self::Redis(stream) => expect(stream, format!("DELEX lock:{name} IFEQ me\r\n"), ":1").await,
        }
    }
}

fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

/// Returns the pairs a second, and their median and p99 in milliseconds.
async fn pairs(service: &Service, clients: usize, lasts: Duration) -> Result<[f64; 3]> {
    let mut connected = Vec::new();
    for _ in 0..clients {
        connected.push(service.connect().await?);
    }
    let began = Instant::now();
    let work = |(number, mut client): (usize, Client)| {
        tokio::spawn(async move {
            let (name, mut times) = (format!("pair-{number}"), Vec::new());
            while began.elapsed() < lasts {
                let asked = Instant::now();
                client.lock(&name).await?;
                client.unlock(&name).await?;
                times.push(milliseconds(asked.elapsed()));
            }
            anyhow::Ok(times)
        })
    };
    let mut times = Vec::new();
    for task in Vec::from_iter(connected.into_iter().enumerate().map(work)) {
        times.extend(task.await??);
    }
    Ok([
        times.len() as f64 / began.elapsed().as_secs_f64(),
        median(times.iter().copied()),
        quantile(times, 0.99),
    ])
}

/// Returns the median milliseconds from the start of a release until a waiter has the lock.
async fn handover(service: &Service) -> Result<f64> {
    let (mut holder, mut waiter, mut times) =
        (service.connect().await?, service.connect().await?, Vec::new());
    holder.lock("contended").await?;
    for _ in 0..HANDOVERS {
        let release = async {
            sleep(Duration::from_millis(10)).await;
            let began = Instant::now();
            holder.unlock("contended").await.map(|()| began)
        };
        let wait = async { waiter.lock("contended").await.map(|()| Instant::now()) };
        let (began, granted) = tokio::try_join!(release, wait)?;
        times.push(milliseconds(granted - began));
        std::mem::swap(&mut holder, &mut waiter);
    }
    holder.unlock("contended").await?;
    Ok(median(times))
}

/// Returns the seconds from `crash` until a lock is granted. Clients give up on a request after 100 ms.
async fn failover(service: &Service, crash: impl FnOnce()) -> Result<f64> {
    crash();
    let began = Instant::now();
    for attempt in 0.. {
        let granted = async { service.connect().await?.lock(&format!("attempt-{attempt}")).await };
        if let Ok(Ok(())) = timeout(Duration::from_millis(100), granted).await {
            break;
        }
        ensure!(began.elapsed() < START_LIMIT, "the service does not resume");
        sleep(Duration::from_millis(5)).await;
    }
    Ok(began.elapsed().as_secs_f64())
}

/// Starts two processes and an embedded node. A process leads, because the group is founded before the node joins.
async fn start_rumour() -> Result<(Cluster, Node)> {
    let settings = tempfile::NamedTempFile::new()?;
    let namespace = "[[namespaces]]\nname = 'locks'\nprefix = 'lock:'\nstrong = true\nlease_limit = '0s'\n";
    std::fs::write(&settings, format!("lease_limit = '{}s'\n{namespace}", LEASE_LIMIT.as_secs()))?;
    let mut cluster = Cluster::start(2, &["--config", &settings.path().to_string_lossy()])?;
    Service::Redis(cluster.members[0].addr()).connect().await?.lock("first").await?;
    let node = Node::builder()
        .name("embedded")
        .cluster_key(cluster.key()?)
        .listen("127.0.0.1:0")
        .seed(local(cluster.members[0].spec.peer()).to_string())
        .lease_limit(LEASE_LIMIT)
        .namespace(NamespaceSettings::new("locks", "lock:").strong().lease_limit(Duration::ZERO));
    let node = node.start().await?;
    let is_complete =
        |locks: &serde_json::Value| locks["voters"][2].is_string() && locks["quarantine_ms"] == 0;
    cluster.wait_until(START_LIMIT, |status| is_complete(&status["locks"]))?;
    let leader = node.status().locks.and_then(|locks| locks.leader).context("the group has no leader")?;
    ensure!(leader.as_str() != "embedded", "the embedded node has become the leader");
    cluster.members.sort_by_key(|member| member.spec.name == leader.as_str());
    Ok((cluster, node))
}

/// Returns the figures of each service in new clusters. etcd comes first.
async fn round(args: &Args) -> Result<Vec<(&'static str, Vec<f64>)>> {
    let (mut etcd, (mut cluster, node)) = (Etcd::start()?, start_rumour().await?);
    let services = [
        ("etcd, at its leader", Service::Etcd(etcd.leader())),
        ("etcd, at a follower", Service::Etcd(etcd.follower())),
        ("rumour, Rust API at a follower", Service::Embedded(node.cache())),
        ("rumour, Redis at the leader", Service::Redis(cluster.members[1].addr())),
        ("rumour, Redis at a follower", Service::Redis(cluster.members[0].addr())),
    ];
    let mut rows = Vec::new();
    for (name, service) in &services {
        let mut figures = Vec::new();
        for clients in &args.clients {
            figures.extend(pairs(service, *clients, Duration::from_secs_f64(args.seconds)).await?);
        }
        // Redis clients poll for a lock instead of waiting.
        figures.push(if matches!(service, Service::Redis(_)) { f64::NAN } else { handover(service).await? });
        figures.push(f64::NAN);
        rows.push((*name, figures));
    }
    let pauses = [
        failover(&services[1].1, || etcd.kill_leader()).await?,
        failover(&services[2].1, || drop(cluster.members.pop())).await?,
    ];
    for ((_, figures), pause) in rows[1..].iter_mut().zip(pauses) {
        figures.last_mut().into_iter().for_each(|last| *last = pause);
    }
    Ok(rows)
}

pub(crate) async fn run(args: &Args) -> Result<()> {
    let version = process::version("etcd").context("etcd is not installed; in Debian it is etcd-server")?;
    let mut rounds = Vec::new();
    for _ in 0..args.rounds.max(1) {
        rounds.push(round(args).await?);
    }
    let per_clients =
        args.clients.iter().flat_map(|n| [format!("pairs/s, {n} clients"), "p50 ms".into(), "p99 ms".into()]);
    let columns = Vec::from_iter(per_clients.chain(["handover ms".into(), "failover s".into()]));
    let medians = |row: usize| {
        Vec::from_iter(
            (0..columns.len()).map(|column| median(rounds.iter().map(|round| round[row].1[column]))),
        )
    };
    let rows = Vec::from_iter(rounds[0].iter().enumerate().map(|(row, (name, _))| (*name, medians(row))));
    if args.json {
        println!("{}", json!({ "etcd": version, "columns": columns, "rows": rows }));
        return Ok(());
    }
    println!("etcd {version}; medians of {} rounds, ratios to the first row in parentheses\n", rounds.len());
    let cell = |(column, (value, base)): (usize, (&f64, &f64))| match value {
        _ if value.is_nan() => String::new(),
        _ if columns[column].starts_with("pairs") => format!("{value:.0} ({:.1})", value / base),
        _ => format!("{value:.2}"),
    };
    let line = |(name, figures): &(&str, Vec<f64>)| {
        Vec::from_iter(
            [(*name).to_owned()].into_iter().chain(figures.iter().zip(&rows[0].1).enumerate().map(cell)),
        )
    };
    let head = [vec!["service".to_owned()], columns.clone()].concat();
    print_aligned(&Vec::from_iter([head].into_iter().chain(rows.iter().map(line))));
    Ok(())
}
