//! `rumour demo`: a whole cluster in one process, to try things out.

mod action;
mod cluster;
mod control;
mod network;
mod terminal;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use rumour::MemberState;
use rumour::internals::Engine;
use rumour::redis::LogFilter;
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep};

pub(crate) use self::action::Action;
use self::cluster::{Cluster, Run};
use super::args::DemoArgs;
use super::output::outln;
use super::signals::shutdown_signal;
use super::status::print_members;
use super::{Failure, logging, run_nodes};

const DEFAULT_NODES: u16 = 3;
/// How long all nodes may take to see each other healthy.
const PATIENCE: Duration = Duration::from_secs(60);
const RECHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The ports of node `i`.
struct Ports {
    peers: SocketAddr,
    redis: SocketAddr,
    admin: SocketAddr,
}

impl Ports {
    fn of(node: u16, base: u16) -> Result<Self, Failure> {
        let first = u32::from(base) + 10 * u32::from(node);
        let port = |offset: u32| {
            let port = u16::try_from(first + offset);
            port.map_err(|_| {
                Failure::usage("the last node's ports would exceed 65535: use a lower --base-port")
            })
        };
        let at = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        Ok(Self { peers: at(port(0)?), redis: at(port(1)?), admin: at(port(2)?) })
    }
}

pub(super) fn demo(args: &DemoArgs) -> Result<(), Failure> {
    // The first node uses this number only for UDP.
    let control_addr = SocketAddr::from((Ipv4Addr::LOCALHOST, args.base_port));
    if let Some(action) = &args.action {
        if args.nodes.is_some() {
            super::output::complain("--nodes is ignored, because it applies only to a new demo");
        }
        return control::send(control_addr, action);
    }

    let nodes = args.nodes.unwrap_or(DEFAULT_NODES);
    let ports: Vec<Ports> =
        (0..nodes).map(|node| Ports::of(node, args.base_port)).collect::<Result<_, _>>()?;
    let filter = std::env::var("RUMOUR_LOG").ok().filter(|filter| !filter.is_empty());
    let log = logging::start(filter.as_deref().unwrap_or("warn"), false)?;
    let cluster = Cluster::new(ports, log.clone());
    run_nodes(async {
        let outcome = tokio::select! {
            outcome = serve(&cluster, control_addr) => outcome,
            signal_result = shutdown_signal() => signal_result.and_then(|()| outln!("\nstopping")),
        };
        // No data outlives the demo, so the nodes need no handover, which a partition would delay. Their warnings
        // about each other's crashes would only confuse.
        let _ = log.set("off");
        let all = Vec::from_iter(0..cluster.ports.len());
        let killed = cluster.end(&all, Run::kill).await;
        outcome.and(killed.map_err(Failure::Failed))
    })
}

async fn serve(cluster: &Cluster, addr: SocketAddr) -> Result<(), Failure> {
    // Actions that arrive during the start wait in the listener's backlog.
    let listener = TcpListener::bind(addr).await.map_err(|error| cannot_listen(addr, &error))?;
    start_nodes(cluster).await?;
    std::thread::Builder::new().spawn(move || terminal::read_actions(addr)).map_err(Failure::failed)?;
    control::serve(&listener, cluster).await;
    Ok(())
}

fn cannot_listen(addr: SocketAddr, error: &io::Error) -> Failure {
    Failure::Failed(format!("cannot listen on {addr}: {error}; free the port, or use another --base-port"))
}

async fn start_nodes(cluster: &Cluster) -> Result<(), Failure> {
    let started = Instant::now();
    let mut engines = Vec::new();
    for index in 0..cluster.ports.len() {
        engines.push(cluster.launch(index).await?.engine);
    }
    while !engines.iter().all(|engine| is_ready(engine, engines.len())) {
        if started.elapsed() > PATIENCE {
            return Err(Failure::Failed(format!(
                "the nodes did not find each other in {} s",
                PATIENCE.as_secs()
            )));
        }
        sleep(RECHECK_INTERVAL).await;
    }
    introduce(&cluster.ports, &engines[0], started.elapsed())
}

fn is_ready(engine: &Engine, nodes: usize) -> bool {
    let members = engine.members();
    let are_healthy = members.iter().all(|member| member.state == MemberState::Healthy);
    members.len() == nodes && are_healthy && engine.check_ready().is_ok()
}

fn introduce(ports: &[Ports], first: &Engine, took: Duration) -> Result<(), Failure> {
    outln!("{} peers found each other in {:.1} s:\n", ports.len(), took.as_secs_f64())?;
    print_members(&first.status().members)?;
    outln!("\n{:<10} {:<22} admin", "node", "redis")?;
    for (index, port) in ports.iter().enumerate() {
        outln!("{:<10} {:<22} http://{}", format!("node-{index}"), port.redis.to_string(), port.admin)?;
    }
    let last = &ports[ports.len() - 1];
    outln!("\ntry, in another terminal:")?;
    let rumour = invocation();
    outln!("  {rumour} cli --redis {} SET greeting hello EX 60", ports[0].redis)?;
    outln!("  {rumour} cli --redis {} GET greeting", last.redis)?;
    outln!("  {rumour} status --admin http://{}", last.admin)?;
    outln!("  {rumour} top --admin http://{0}, or open http://{0} in a browser", last.admin)?;
    let base = ports[0].peers.port();
    outln!("\ntype here, or after `{rumour} demo --base-port {base}` in another terminal:")?;
    outln!("  stop node-0, kill node-0, start node-0, partition node-0, heal, status, help")?;
    outln!("\nCtrl-C stops them all.")
}

/// Returns the command that started this program, quoted for a shell. After `cargo run`, `rumour` is not on
/// the `PATH`.
fn invocation() -> String {
    let program = std::env::args_os().next().and_then(|name| name.into_string().ok());
    let program = program.unwrap_or_else(|| "rumour".to_owned());
    let is_plain = program.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c));
    if is_plain || cfg!(windows) { program } else { format!("'{}'", program.replace('\'', r"'\''")) }
}
