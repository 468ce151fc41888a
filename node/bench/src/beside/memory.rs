//! Compares the resident memory per key with `redis-server` holding the same data in the same run.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::shared::process::resident_bytes;
use crate::support::protocol::KEY_BYTES;
use crate::support::table::Output;
use crate::support::{Client, Server};

/// Compares the memory usage of `rumour run` and `redis-server` with the same keys.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Number of keys.
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
    /// Value size in bytes.
    #[arg(long, default_value_t = 100)]
    value_bytes: usize,
    #[command(flatten)]
    output: Output,
}

/// Returns the resident bytes with all keys, and the server's row.
fn measure(server: &Server, args: &Args) -> Result<(u64, Value)> {
    let (mut client, value) = (Client::try_connect(server.addr)?, "v".repeat(args.value_bytes));
    let empty_bytes = resident_bytes(server.process.id());
    client.ask_all((0..args.keys).map(|key| format!("SET {key:0KEY_BYTES$} {value}")))?;
    ensure!(client.key_count()? == args.keys, "{} has lost keys", server.name);
    let full_bytes = resident_bytes(server.process.id());
    let overhead =
        (full_bytes - empty_bytes) as f64 / args.keys as f64 - (KEY_BYTES + args.value_bytes) as f64;
    let row = json!({
        "server": server.name,
        "resident_bytes_empty": empty_bytes,
        "resident_bytes": full_bytes,
        "bytes_a_key_besides_key_and_value": overhead,
    });
    Ok((full_bytes, row))
}

pub(crate) fn run(args: &Args) -> Result<()> {
    let (rumour_bytes, rumour) = measure(&Server::rumour(&[])?, args)?;
    let (redis_bytes, redis) = measure(&Server::plain_redis(), args)?;
    let report = json!({
        "data": {"keys": args.keys, "key_bytes": KEY_BYTES, "value_bytes": args.value_bytes},
        "servers": [rumour, redis],
        "resident_ratio": rumour_bytes as f64 / redis_bytes as f64,
    });
    args.output
        .print(&report, "server resident_bytes resident_bytes_empty bytes_a_key_besides_key_and_value");
    Ok(())
}
