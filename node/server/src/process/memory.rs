//! Determines how much memory the node may use, and the size of the cache of stored values.

use std::path::Path;

use rustix::process::{Resource, getrlimit};

/// Vault's `cache_size` counts entries. At this size per entry, Vault's default comes to 64 MiB.
const BYTES_PER_ENTRY: u64 = 512;
/// Without a `cache_size`, the cache gets the memory divided by this number.
const MEMORY_DIVISOR: u64 = 20;

/// Returns the cache size in bytes: from the configured number of `entries`, or else a fraction of
/// the node's memory.
pub(crate) fn cache_bytes(entries: Option<u64>) -> u64 {
    entries.map_or_else(
        || node_bytes() / MEMORY_DIVISOR,
        |entries| entries.saturating_mul(BYTES_PER_ENTRY),
    )
}

/// The machine's memory, or the limit of the cgroup or of the process if that is lower.
pub(crate) fn node_bytes() -> u64 {
    let system = rustix::system::sysinfo();
    let total_memory = system.totalram.saturating_mul(system.mem_unit.into());
    let groups = std::fs::read_to_string("/proc/self/cgroup").ok();
    let limits = [
        groups.and_then(|groups| cgroup_limit(Path::new("/sys/fs/cgroup"), &groups)),
        getrlimit(Resource::Data).current,
        getrlimit(Resource::As).current,
    ];
    limits.into_iter().flatten().fold(total_memory, u64::min)
}

/// Returns the lowest memory limit of the process's cgroups and their ancestors. Source:
/// cgroups(7), versions 1 and 2.
fn cgroup_limit(root: &Path, groups: &str) -> Option<u64> {
    let limit_of = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let file = match controllers {
            "" => "memory.max",
            "memory" => "memory.limit_in_bytes",
            _ => return None,
        };
        let files = Path::new(group)
            .ancestors()
            .map(|group| root.join(controllers).join(group).join(file));
        // Without a limit, the file is missing or contains `max`.
        files
            .filter_map(|file| std::fs::read_to_string(file).ok()?.trim().parse().ok())
            .min()
    };
    groups.lines().filter_map(limit_of).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_the_cgroup_and_its_ancestors_applies() {
        let root = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("a/memory.max", "700\n"),
            ("a/b/memory.max", "max\n"),
            ("a/c/memory.max", "300\n"),
            ("memory/memory.limit_in_bytes", "900\n"),
        ] {
            let file = root.path().join(file);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, text).unwrap();
        }
        for (groups, limit) in [
            ("0::/a/b", Some(700)),
            ("0::/a/c", Some(300)),
            ("0::/", None),
            ("3:cpu:/a\n2:memory:/container/1", Some(900)),
            ("nonsense", None),
        ] {
            assert_eq!(cgroup_limit(root.path(), groups), limit, "{groups}");
        }
        assert_eq!(cache_bytes(Some(131_072)), 64 << 20);
    }
}
