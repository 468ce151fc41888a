//! Measures scripts and routed writes, which the primary executes.

use std::iter;

use anyhow::Result;

use super::setup::{CONNECTIONS, Layout, PIPELINE, Setup};
use crate::support::protocol::{Digits, Request, digits};
use crate::support::report::{Goal, Row};
use crate::support::{Client, VALUE};

const KEYS: u32 = 10_000;
/// Scripts of ten calls, with their labels.
const SCRIPTS: [(&str, &str); 2] = [
    (
        "5 SET and 5 GET",
        "for i = 1, 5 do redis.call('SET', KEYS[1], ARGV[1]) redis.call('GET', KEYS[1]) end return 1",
    ),
    ("10 INCR", "for i = 1, 10 do redis.call('INCR', KEYS[1]) end return 1"),
];

pub(crate) fn scripts(setup: &Setup<'_>) -> Result<Vec<Row>> {
    let mut rows = Vec::new();
    for layout in Layout::ALL {
        let systems = setup.start(layout, &[])?;
        let goal = if layout.awaited_copies == 1 { Goal::AtMost(1.3) } else { Goal::None };
        for (first_key, (label, source)) in (0..).step_by(KEYS as usize).zip(SCRIPTS) {
            // Each script has its own keys, because INCR fails on the other script's values.
            let keys: Vec<Digits> = (first_key..first_key + KEYS).map(digits).collect();
            for connections in [1, CONNECTIONS] {
                let [micros] = setup.alternate(&systems, |system| {
                    let addr = system.fleet.addrs()[0];
                    let sha = Client::try_connect(addr)?.try_call(&["SCRIPT", "LOAD", source])?.checked()?;
                    let sha = String::from_utf8(sha.bytes())?;
                    let request = Request::new(&format!("EVALSHA {sha} 1"), VALUE);
                    let batch = system.batch(layout, iter::once(request));
                    Ok([1e6 / system.rate(addr, connections, batch, &keys, Some(setup.window))?])
                })?;
                let label = format!("{}, {label}, connections: {connections}, µs per script", layout.label);
                rows.extend(micros.rows(label, 1, goal));
            }
        }
    }
    Ok(rows)
}

pub(crate) fn writes(setup: &Setup<'_>) -> Result<Vec<Row>> {
    let systems = setup.start(Layout::AWAITED, &["--route", "all"])?;
    let keys: Vec<Digits> = (0..KEYS).map(digits).collect();
    let mut rows = Vec::new();
    for at_primary in [true, false] {
        let (node, goal) =
            if at_primary { ("primary", Goal::AtLeast(0.8)) } else { ("other node", Goal::None) };
        for (connections, pipeline) in [(1, 1), (CONNECTIONS, 1), (CONNECTIONS, PIPELINE)] {
            let [rates] = setup.alternate(&systems, |system| {
                let addrs = system.fleet.addrs();
                let addr = addrs[if at_primary { 0 } else { addrs.len() - 1 }];
                let requests = iter::repeat_with(|| Request::new("SET", VALUE)).take(pipeline);
                let batch = system.batch(Layout::AWAITED, requests);
                Ok([system.rate(addr, connections, batch, &keys, Some(setup.window))?])
            })?;
            let label = format!("{node}, connections: {connections}, pipeline: {pipeline}, SET/s");
            rows.extend(rates.rows(label, 0, goal));
        }
    }
    Ok(rows)
}
