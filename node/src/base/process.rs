//! Process information from Linux. On other systems all values are unknown, except the machine's memory on macOS.
//!
//! In a sandbox, a file in `/proc` can lack fields. The `procfs` crate then rejects the whole file, so this module
//! parses each field separately.

use std::fs::read_to_string;
use std::path::Path;
#[cfg(feature = "door")]
use std::time::Duration;

/// Returns the memory that this process uses, in bytes. Works on Linux only.
#[must_use]
pub fn resident_bytes() -> Option<u64> {
    Some(1024 * number_after("/proc/self/status", "VmRSS:")?)
}

/// Returns the memory that this process may use, in bytes: what its cgroup allows, or else the machine's.
/// Works on Linux and macOS.
#[must_use]
pub fn memory_limit_bytes() -> Option<u64> {
    cgroup_memory_bytes().or_else(machine_memory_bytes)
}

/// Returns the memory limit of this process's cgroup, if that is less than the machine has.
fn cgroup_memory_bytes() -> Option<u64> {
    let groups = read_to_string("/proc/self/cgroup").ok()?;
    let limit = cgroup_limit(Path::new("/sys/fs/cgroup"), &groups)?;
    machine_memory_bytes().is_none_or(|machine| limit < machine).then_some(limit)
}

#[cfg(not(target_os = "macos"))]
fn machine_memory_bytes() -> Option<u64> {
    number_after("/proc/meminfo", "MemTotal:").map(|kib| 1024 * kib)
}

#[cfg(target_os = "macos")]
#[expect(unsafe_code, reason = "no safe function of the standard library reports the machine's memory")]
fn machine_memory_bytes() -> Option<u64> {
    let read = |name| {
        // SAFETY: `sysconf` takes no pointers, and returns -1 for a name that it does not know.
        let value = unsafe { libc::sysconf(name) };
        u64::try_from(value).ok()
    };
    read(libc::_SC_PHYS_PAGES)?.checked_mul(read(libc::_SC_PAGESIZE)?)
}

/// Returns the lowest memory limit of these cgroups and their ancestors. In a container, only the topmost
/// cgroup is visible, but version 1 reports the limit of the hidden ones in `memory.stat`.
fn cgroup_limit(root: &Path, groups: &str) -> Option<u64> {
    let limit = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        let (root, files) = match controllers {
            // Above `memory.high` the kernel does not kill the process, but throttles it until it hardly runs.
            "" => (root.to_owned(), ["memory.max", "memory.high"].as_slice()),
            _ if controllers.split(',').any(|name| name == "memory") => {
                (root.join("memory"), ["memory.limit_in_bytes", "memory.stat"].as_slice())
            }
            _ => return None,
        };
        let groups = Path::new(group.trim_start_matches('/')).ancestors();
        let folders = groups.map(|group| root.join(group));
        let paths = folders.flat_map(|folder| files.iter().map(move |file| folder.join(file)));
        paths.filter_map(|path| limit_in(&read_to_string(path).ok()?)).min()
    };
    groups.lines().filter_map(limit).min()
}

fn limit_in(text: &str) -> Option<u64> {
    let inherited = text.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit "));
    inherited.unwrap_or(text).trim().parse().ok()
}

fn number_after(file: &str, name: &str) -> Option<u64> {
    let text = read_to_string(file).ok()?;
    text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
}

/// The number of file descriptors reserved for everything except Redis clients: the node's sockets, admin
/// connections, and connections that are being refused.
pub const RESERVED_FILES: u64 = 192;

/// Returns the number of open file descriptors and their limit.
#[cfg(feature = "door")]
pub(crate) fn open_files() -> Option<(u64, u64)> {
    Some((
        std::fs::read_dir("/proc/self/fd").ok()?.count() as u64,
        number_after("/proc/self/limits", "Max open files")?,
    ))
}

/// Returns the machine's boot time, in seconds since the Unix epoch.
#[cfg(feature = "admin")]
pub(crate) fn boot_time_s() -> Option<u64> {
    number_after("/proc/stat", "btime")
}

/// User and system CPU time of this process and of its terminated children.
#[cfg(feature = "door")]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ProcessorTime {
    pub(crate) user: Duration,
    pub(crate) system: Duration,
    pub(crate) children_user: Duration,
    pub(crate) children_system: Duration,
    /// The start time of the process, relative to boot.
    pub(crate) started: Duration,
}

#[cfg(feature = "door")]
impl ProcessorTime {
    /// The unit in which Linux reports times to programs.
    const TICK_MS: u64 = 10;

    pub(crate) fn so_far() -> Option<Self> {
        Self::parse(&read_to_string("/proc/self/stat").ok()?)
    }

    fn parse(stat: &str) -> Option<Self> {
        // The name may contain anything, spaces and parentheses included.
        let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        let time =
            |at: usize| Some(Duration::from_millis(Self::TICK_MS * fields.get(at)?.parse::<u64>().ok()?));
        Some(Self {
            user: time(11)?,
            system: time(12)?,
            children_user: time(13)?,
            children_system: time(14)?,
            started: time(19)?,
        })
    }
}

#[cfg(test)]
#[cfg(feature = "door")]
mod tests {
    use super::*;

    #[test]
    fn cpu_times_parse_with_any_process_name() {
        let stat = "77 (a) b (c) S 1 77 77 0 -1 4194560 5204 0 12 0 250 75 3 1 20 0 9 0 1234 1 2 3";
        let [user, system, children_user, children_system, started] =
            [2500, 750, 30, 10, 12_340].map(Duration::from_millis);
        assert_eq!(
            ProcessorTime::parse(stat),
            Some(ProcessorTime { user, system, children_user, children_system, started })
        );
        assert_eq!(ProcessorTime::parse("77 (a) S 1 77"), None);
        #[cfg(target_os = "linux")]
        assert!(ProcessorTime::so_far().is_some());
    }

    fn cgroup_tree(limits: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for (file, limit) in limits {
            let file = root.path().join(file);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, limit).unwrap();
        }
        root
    }

    #[test]
    fn lowest_cgroup_limit_applies_in_v1_and_v2() {
        let root = cgroup_tree(&[
            ("a/b/memory.max", "max\n"),
            ("a/memory.max", "700\n"),
            ("memory/memory.limit_in_bytes", "900\n"),
        ]);
        let limits = ["0::/a/b\n", "3:cpu:/a\n4:memory:/docker/unseen\n", "0::/\n"]
            .map(|groups| cgroup_limit(root.path(), groups));
        assert_eq!(limits, [Some(700), Some(900), None]);
    }

    #[test]
    fn limit_of_a_hidden_ancestor_applies_in_v1() {
        let root = cgroup_tree(&[
            ("memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ("memory/memory.stat", "cache 7\nhierarchical_memory_limit 600\nhierarchical_memsw_limit 800\n"),
        ]);
        assert_eq!(cgroup_limit(root.path(), "4:memory:/pod/container\n"), Some(600));
    }

    #[test]
    fn memory_high_of_cgroup_or_ancestor_applies_if_lowest() {
        for (file, high, max, expected) in [
            ("a/b/memory.high", "500\n", "max\n", Some(500)),
            ("a/b/memory.high", "500\n", "700\n", Some(500)),
            ("a/b/memory.high", "900\n", "700\n", Some(700)),
            ("a/b/memory.high", "max\n", "max\n", None),
            ("a/memory.high", "500\n", "700\n", Some(500)),
            ("memory.high", "500\n", "700\n", Some(500)),
            ("a/sibling/memory.high", "500\n", "700\n", Some(700)),
        ] {
            let root = cgroup_tree(&[(file, high), ("a/b/memory.max", max)]);
            assert_eq!(cgroup_limit(root.path(), "0::/a/b\n"), expected, "{file}: {high:?} and {max:?}");
        }
    }

    #[test]
    #[cfg(any(target_os = "linux", target_os = "macos"))]
    fn machine_memory_is_known_in_bytes() {
        assert!(machine_memory_bytes().unwrap() > 256 * 1024 * 1024);
    }
}
