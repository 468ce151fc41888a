//! Divides the memory of a container or machine among a node's entries, buffers and queues.

const MIB: u64 = 1 << 20;
/// The resident memory of a node without entries or clients.
const BASE_BYTES: u64 = 40_000_000;
/// Client buffers, replication queues and single commands each get one part in this many.
const BUFFER_SHARE: u64 = 16;
const BUFFER_BYTES_MIN: u64 = 16 * MIB;
const CLIENT_BYTES_MAX: u64 = 512 * MIB;
const COMMAND_BYTES_MAX: u64 = 64 * MIB;
/// Entries get one part in this many even of a container that is too small for the rest.
const LEAST_SHARE: u64 = 8;

/// The setting for the memory of entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MaxMemory {
    /// A size, or zero for no limit.
    Bytes(u64),
    /// A share of the container or machine.
    Percent(u64),
    /// Like `Percent`, but less if buffers and queues would not fit beside it, and no limit if the memory is unknown.
    UpToPercent(u64),
}

impl MaxMemory {
    /// The default of a node that has its process to itself.
    pub const SERVER: Self = Self::UpToPercent(60);
}

impl Default for MaxMemory {
    /// An embedded node leaves most of the memory to its service.
    fn default() -> Self {
        Self::UpToPercent(25)
    }
}

/// The settings that decide how a node divides its memory.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct MemorySettings {
    pub(crate) max: MaxMemory,
    pub(crate) near_bytes: u64,
    /// The size of the longest value.
    pub(crate) value_bytes: u64,
}

/// The bytes that each part of a node may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MemoryPlan {
    /// The container's or machine's memory, if it is known.
    pub(crate) available: Option<u64>,
    pub(crate) entries: Option<u64>,
    /// The default for the buffers of all Redis clients.
    pub(crate) clients: usize,
    /// The replication queues of all peers.
    pub(crate) queues: usize,
    /// What one script, transaction or snapshot may hold besides the entries.
    pub(crate) command: usize,
    /// What is left beside full entries, or `None` if they alone do not fit.
    pub(crate) spare: Option<u64>,
}

impl MemorySettings {
    /// Returns the plan for a container or machine with this much memory.
    pub(crate) fn plan(&self, available: Option<u64>) -> MemoryPlan {
        let all = available.unwrap_or(u64::MAX);
        let part = (all / BUFFER_SHARE).max(BUFFER_BYTES_MIN);
        // The longest value must fit into a request and a reply, each while its buffer grows.
        let clients = part.min(CLIENT_BYTES_MAX).max(self.value_bytes.saturating_mul(4));
        let command = part.min(COMMAND_BYTES_MAX);
        let usable = all.saturating_sub(BASE_BYTES.saturating_add(self.near_bytes));
        let entries = match self.max {
            MaxMemory::Bytes(bytes) => Some(bytes).filter(|bytes| *bytes > 0),
            MaxMemory::Percent(percent) => available.map(|all| all / 100 * percent),
            MaxMemory::UpToPercent(percent) => available.map(|all| {
                let room = usable.saturating_sub(clients + part + command);
                (room / 5 * 4).max(all / LEAST_SHARE).min(all / 100 * percent)
            }),
        };
        // The allocator's gaps add up to a quarter.
        let resident = entries.map_or(0, |bytes| bytes.saturating_add(bytes / 4));
        let size = |bytes| usize::try_from(bytes).unwrap_or(usize::MAX);
        MemoryPlan {
            available,
            entries,
            clients: size(clients),
            queues: size(part),
            command: size(command),
            spare: usable.checked_sub(resident),
        }
    }
}

impl MemoryPlan {
    /// Returns whether the entries, buffers and queues can all be full at once.
    pub(crate) fn fits(&self) -> bool {
        let besides = self.clients.saturating_add(self.queues).saturating_add(self.command);
        self.available.is_none() || self.spare >= Some(besides as u64)
    }
}

impl Default for MemoryPlan {
    fn default() -> Self {
        MemorySettings::default().plan(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(max: MaxMemory, mebibytes: u64) -> MemoryPlan {
        MemorySettings { max, near_bytes: 0, value_bytes: 8 * MIB }.plan(Some(mebibytes * MIB))
    }

    #[test]
    fn default_share_shrinks_until_everything_fits() {
        let sizes = [128, 256, 512, 1024, 65_536];
        let percent = |max| sizes.map(|size| (plan(max, size).entries.unwrap() * 100).div_ceil(size * MIB));
        assert_eq!(percent(MaxMemory::SERVER), [17, 49, 60, 60, 60]);
        assert_eq!(percent(MaxMemory::default()), [17, 25, 25, 25, 25]);
        assert!(sizes.iter().all(|size| plan(MaxMemory::SERVER, *size).fits()));
    }

    #[test]
    fn chosen_limit_is_kept_even_if_it_does_not_fit() {
        let chosen = [MaxMemory::Bytes(0), MaxMemory::Bytes(MIB), MaxMemory::Percent(80)];
        let plans = chosen.map(|max| plan(max, 200)).map(|plan| (plan.entries, plan.fits()));
        assert_eq!(plans, [(None, true), (Some(MIB), true), (Some(160 * MIB), false)]);
        assert!(!plan(MaxMemory::Bytes(170_000_000), 256).fits());
    }

    #[test]
    fn unknown_memory_limits_only_the_buffers() {
        let MemoryPlan { entries, clients, command, .. } = MemoryPlan::default();
        assert_eq!((entries, clients, command), (None, 512 << 20, 64 << 20));
    }
}
