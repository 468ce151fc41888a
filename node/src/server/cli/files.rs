//! The process's limit on open files, which includes connections.

use rumour::door::ClientLimits;
use rumour::internals::RESERVED_FILES;
use rumour::settings::ports;

use super::args::RunArgs;

/// Raises the open file limit as far as allowed. Returns the limits for Redis clients, with at most as many
/// connections as fit.
pub(super) fn client_limits(args: &RunArgs) -> ClientLimits {
    let mut limits = ports::limits(args);
    if let Ok(files) = rlimit::increase_nofile_limit(u64::MAX) {
        let room = files.saturating_sub(RESERVED_FILES).max(files / 4);
        limits.connections =
            usize::try_from(room).map_or(limits.connections, |room| room.min(limits.connections));
    }
    limits
}
