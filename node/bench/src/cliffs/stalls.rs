//! Measures how long clients wait while a server works through many keys or elements.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::ValueEnum;

use super::clients::{observe, send_numbered, write_strings};
use super::costs::{cpu_ms, milliseconds};
use super::{Args, Figure, expiry};
use crate::support::peers::Fleet;
use crate::support::protocol::Request;
use crate::support::report::Goal;
use crate::support::{Client, Reply, interrupt, name};

/// The longest acceptable wait in milliseconds.
pub(super) const WAIT_GOAL: Goal = Goal::AtMost(50.0);
/// Requests of the observer per second. They must leave the servers nearly idle.
const RATE: u64 = 200;
/// How long background work, such as freeing memory, is observed at most.
const BACKGROUND_LIMIT: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, ValueEnum)]
pub(super) enum Collection {
    Hash,
    ExpiringHash,
    Set,
    SortedSet,
    List,
    Stream,
}

impl Collection {
    /// Returns the request that adds an element to the key `large`.
    fn addition(self) -> Request {
        match self {
            Self::Hash => Request::new("HSET large", "value"),
            Self::ExpiringHash => Request::new("HSETEX large EX 3600 FIELDS 1", "value"),
            Self::Set => Request::new("SADD large", ""),
            Self::SortedSet => Request::new("ZADD large 1", ""),
            Self::List => Request::new("RPUSH large", ""),
            Self::Stream => Request::new("XADD large * field", ""),
        }
    }
}

pub(super) fn flush(fleet: &Fleet, keys: u64, command: &str, reply_goal: Goal) -> Result<Vec<Figure>> {
    write_strings(fleet, keys)?;
    during_command(fleet, command, &Reply::ok(), reply_goal)
}

pub(super) fn keys(fleet: &Fleet, keys: u64) -> Result<Vec<Figure>> {
    write_strings(fleet, keys)?;
    during_command(fleet, "KEYS *:000000000007", &Reply::bulks(&["key:000000000007"]), Goal::None)
}

pub(super) fn delete(fleet: &Fleet, args: &Args) -> Result<Vec<Figure>> {
    write_strings(fleet, args.keys)?;
    let mut figures = Vec::new();
    for collection in args.collections() {
        send_numbered(fleet, args.elements, |_| collection.addition())?;
        for figure in during_command(fleet, "DEL large", &Reply::Number(1), WAIT_GOAL)? {
            figures.push(Figure { label: format!("{}: {}", name(collection), figure.label), ..figure });
        }
    }
    Ok(figures)
}

/// Measures commands that store a large result. They may be slow, but other clients must not wait for them.
pub(super) fn copy(fleet: &Fleet, args: &Args) -> Result<Vec<Figure>> {
    let mut figures = Vec::new();
    for collection in args.collections() {
        send_numbered(fleet, args.elements, |_| collection.addition())?;
        // The hash tag puts the result into the slot of its source.
        let mut commands = vec![("COPY", "large {large}:result", Reply::Number(1))];
        if matches!(collection, Collection::SortedSet) {
            commands.push((
                "ZUNIONSTORE",
                "{large}:result 2 large large",
                Reply::Number(args.elements.try_into()?),
            ));
        }
        commands.push(("RENAME", "large {large}:result", Reply::ok()));

        for (command, arguments, expected) in commands {
            for figure in during_command(fleet, &format!("{command} {arguments}"), &expected, Goal::None)? {
                let label = format!("{}, {command}: {}", name(collection), figure.label);
                figures.push(Figure { label, ..figure });
            }
            Client::try_connect(fleet.addrs()[0])?.ask("DEL {large}:result")?;
        }
    }
    Ok(figures)
}

pub(super) fn expire(fleet: &Fleet, keys: u64) -> Result<Vec<Figure>> {
    let all_due = expiry::write_keys(fleet, keys, Duration::ZERO)?;
    during(fleet, || {
        let lag = expiry::await_removal(fleet, all_due)?;
        Ok(Figure::new("the last key is removed after, ms", milliseconds(lag), Goal::None))
    })
}

fn during_command(fleet: &Fleet, command: &str, expected: &Reply, reply_goal: Goal) -> Result<Vec<Figure>> {
    await_background_work(fleet)?;
    let mut client = Client::try_connect(fleet.addrs()[0])?;
    during(fleet, || {
        let started = Instant::now();
        let reply = client.ask(command)?;
        ensure!(reply == *expected, "{command} has returned {reply:?}");
        Ok(Figure::new("reply after, ms", milliseconds(started.elapsed()), reply_goal))
    })
}

/// Observes `work` and the background work that follows it.
fn during(fleet: &Fleet, work: impl FnOnce() -> Result<Figure>) -> Result<Vec<Figure>> {
    let until_quiet = || {
        let figure = work()?;
        await_background_work(fleet)?;
        Ok(figure)
    };
    let (seen, (cpu, figure)) = observe(fleet.addrs()[0], RATE, || cpu_ms(fleet, until_quiet))?;
    Ok(vec![
        figure,
        Figure::new("longest wait of another client, ms", seen.latency_us.max() as f64 / 1e3, WAIT_GOAL),
        Figure::new("its failed requests", seen.failures as f64, Goal::Zero),
        cpu,
    ])
}

/// Waits until the servers do little more than serve the observer.
fn await_background_work(fleet: &Fleet) -> Result<()> {
    let quiet_cores = 0.08 * fleet.process_ids().len() as f64;
    let started = Instant::now();
    while started.elapsed() < BACKGROUND_LIMIT {
        if fleet.cores_during(|| interrupt::sleep(Duration::from_secs(1)))? < quiet_cores {
            break;
        }
    }
    Ok(())
}
