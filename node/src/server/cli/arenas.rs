//! Limits the number of the C allocator's arenas on a node with little memory.
//!
//! glibc spreads threads over up to eight arenas per core, and a worker's tasks move to another thread whenever it
//! blocks. In time, every arena has held the buffers of a transfer of slots, and keeps megabytes of them: no other arena
//! can reuse its gaps, and a trim returns the free end of the first arena only.

use std::num::NonZeroUsize;

/// The part of the memory limit that justifies one arena. Threads that share an arena may wait for its lock.
const BYTES_PER_ARENA: u64 = 8 * 1024 * 1024;
const DEFAULT_ARENAS_PER_CORE: u64 = 8;

/// Fits the number of arenas to the memory limit, unless the operator has chosen one. Call this before the runtime
/// starts its threads, because existing arenas stay in use.
pub(super) fn fit_to(limit_bytes: u64) {
    let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    if std::env::var_os("MALLOC_ARENA_MAX").is_none()
        && let Some(arenas) = arenas_for(limit_bytes, cores as u64)
    {
        set_arenas_max(arenas);
    }
}

/// Returns `None` for a limit of 0, which means none.
///
/// A large limit does not leave the choice to glibc, because glibc ignores a CPU quota and may count all cores of the
/// host. `cores` never exceeds its count, so the result never exceeds its default.
fn arenas_for(limit_bytes: u64, cores: u64) -> Option<i32> {
    if limit_bytes == 0 {
        return None;
    }
    let arenas = limit_bytes.div_ceil(BYTES_PER_ARENA).min(DEFAULT_ARENAS_PER_CORE * cores);
    i32::try_from(arenas).ok()
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[expect(unsafe_code, reason = "no safe function of the C library does this")]
fn set_arenas_max(arenas: i32) {
    // SAFETY: `mallopt` takes no pointers, and existing allocations stay valid.
    unsafe { libc::mallopt(libc::M_ARENA_MAX, arenas) };
}

/// Does nothing: other C libraries have no such setting.
#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
fn set_arenas_max(_arenas: i32) {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_memory_limit_reduces_the_arenas() {
        let arenas = [0, 4, 32, 200].map(|mebibytes: u64| arenas_for(mebibytes << 20, 64));
        assert_eq!(arenas, [None, Some(1), Some(4), Some(25)]);
    }

    #[test]
    fn arenas_are_limited_under_a_cpu_quota() {
        // With a quota of one core on a host with 64, glibc would allow 512.
        assert_eq!(arenas_for(200 << 20, 1), Some(8));
        assert_eq!(arenas_for(u64::MAX, 2), Some(16));
    }
}
