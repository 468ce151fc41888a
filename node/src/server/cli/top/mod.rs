//! `rumour top`: a live view of the cluster in a terminal.

mod screen;
#[cfg(unix)]
mod terminal;
#[cfg(test)]
mod tests;
mod text;

use rumour::admin::Overview;

use super::Failure;
use super::admin_client::AdminClient;
use super::advice::AdminFlags;
use super::args::QueryArgs;
use super::output::{outln, print_json};
pub(super) use screen::{explained_verdict_lines, verdict_lines};

pub(super) fn top(args: &QueryArgs) -> Result<(), Failure> {
    let client = AdminClient::new(&args.door)?;
    let mut overview: Overview = client.get("overview")?;
    if args.json {
        return print_json(&overview);
    }
    let flags = AdminFlags::new(&args.door);
    flags.add_to_overview(&mut overview);
    #[cfg(unix)]
    if terminal::is_available() {
        return super::run_nodes(terminal::watch(client, &flags, overview));
    }
    outln!("{}", screen::render(&overview, None, usize::MAX, usize::MAX).join("\n"))
}
