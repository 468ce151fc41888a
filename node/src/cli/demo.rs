//! `rumour demo`: a whole cluster in one process, to try things out.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use rumour::redis::Shutdown;
use rumour::settings::ports::{AdminSetup, ClientPorts, RedisSetup};
use rumour::{ClusterKey, MemberState, Node};
use tokio::time::{Instant, sleep};

use super::args::DemoArgs;
use super::output::outln;
use super::server::Server;
use super::signals::shutdown_signal;
use super::status::print_members;
use super::{Failure, logging, run_nodes};

/// How long all nodes may take to see each other healthy.
const PATIENCE: Duration = Duration::from_secs(30);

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
    let ports: Vec<Ports> =
        (0..args.nodes).map(|node| Ports::of(node, args.base_port)).collect::<Result<_, _>>()?;
    let filter = std::env::var("RUMOUR_LOG").ok().filter(|filter| !filter.is_empty());
    logging::start(filter.as_deref().unwrap_or("warn"), false)?;
    run_nodes(async {
        let mut servers = Vec::new();
        // A signal during startup also stops the demo.
        let (outcome, up) = tokio::select! {
            outcome = start_nodes(&ports, &mut servers) => (outcome, true),
            signal_result = shutdown_signal() => (signal_result, false),
        };
        if outcome.is_ok() && up {
            tokio::select! {
                signal_result = shutdown_signal() => signal_result?,
                error = any_failed(&servers) => return Err(error),
            }
            outln!("\nstopping")?;
        }
        // Stop the nodes one at a time, so that each can hand over its data.
        for server in servers {
            if let Err(error) = server.stop(Shutdown::AsConfigured).await {
                tracing::warn!(%error, "a node did not leave cleanly");
            }
        }
        outcome
    })
}

async fn start_nodes(ports: &[Ports], servers: &mut Vec<Server>) -> Result<(), Failure> {
    let started = Instant::now();
    let key = ClusterKey::generate().map_err(Failure::failed)?;
    for (index, port) in ports.iter().enumerate() {
        let mut node = Node::builder()
            .name(format!("node-{index}"))
            .cluster("demo")
            .load_by_default()
            .cluster_key(key.clone())
            .namespace(rumour::NamespaceSettings::new("locks", "lock:").strong())
            .listen(port.peers.to_string());
        if index > 0 {
            node = node.seed(ports[0].peers.to_string());
        }
        let doors = ClientPorts {
            redis: Some(RedisSetup::at(port.redis)),
            admin: Some(AdminSetup::at(port.admin)),
            metrics: None,
        };
        servers.push(Server::launch(node, doors, |door| door).await?);
    }
    while !servers.iter().all(|server| sees_all_healthy(&server.node, ports.len())) {
        if started.elapsed() > PATIENCE {
            return Err(Failure::Failed(format!(
                "the nodes did not find each other in {} s",
                PATIENCE.as_secs()
            )));
        }
        sleep(Duration::from_millis(20)).await;
    }
    introduce(ports, servers, started.elapsed())
}

fn sees_all_healthy(node: &Node, nodes: usize) -> bool {
    let members = node.members();
    members.len() == nodes && members.iter().all(|member| member.state == MemberState::Healthy)
}

async fn any_failed(servers: &[Server]) -> Failure {
    loop {
        for server in servers {
            if let Ok(error) = tokio::time::timeout(Duration::from_millis(100), server.node.failed()).await {
                return error.into();
            }
        }
    }
}

fn introduce(ports: &[Ports], servers: &[Server], took: Duration) -> Result<(), Failure> {
    outln!("{} peers found each other in {:.1} s:\n", ports.len(), took.as_secs_f64())?;
    if let Some(server) = servers.first() {
        print_members(&server.node.status().members)?;
    }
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
