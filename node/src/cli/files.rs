//! How many files, connections among them, this process may have open.

use rumour::internals::RESERVED_FILES;

/// Raises the limit as far as it goes. Gives how many Redis clients there is room for, as many as are wanted at most.
pub(super) fn room_for_clients(wanted: usize) -> usize {
    let Ok(files) = rlimit::increase_nofile_limit(u64::MAX) else { return wanted };
    let room = files.saturating_sub(RESERVED_FILES).max(files / 4);
    usize::try_from(room).map_or(wanted, |room| room.min(wanted))
}
