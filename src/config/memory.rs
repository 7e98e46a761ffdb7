//! `memory_limit`, and the settings whose defaults depend on it.

use std::fs;
use std::path::Path;
use std::sync::LazyLock;

use super::{ConfigError, Layers, value};

/// A node needs about this much for its caches and write buffers.
const LIMIT_MIN: usize = 512 << 20;

/// How many cores to size thread pools and parallel work for, with a `memory_limit` of `limit` bytes. Each thread has buffers, and a
/// container often has a memory limit but all cores of its host. So beyond four, one counts for each 256 MiB.
pub fn cores_within(limit: usize) -> usize {
    // Finding out reads files.
    static AVAILABLE: LazyLock<usize> = LazyLock::new(|| std::thread::available_parallelism().map_or(2, usize::from));
    (*AVAILABLE).min((limit >> 28).max(4))
}

/// [`cores_within`] the configured limit.
pub fn cores(layers: &Layers) -> Result<usize, ConfigError> {
    limit(layers).map(cores_within)
}

/// `memory_limit` in bytes, with its default resolved.
pub fn limit(layers: &Layers) -> Result<usize, ConfigError> {
    layers.read("memory_limit", |text| match value::parse_size(text)? {
        0 => Ok(available_bytes().map_or(usize::MAX, |bytes| bytes as usize)),
        1..LIMIT_MIN => Err("too small; write at least 512MiB, or 0 for the memory of the machine or container".to_owned()),
        bytes => Ok(bytes),
    })
}

/// Reads a size. If that is 0, `of_limit` derives it from [`limit`].
pub fn size_or(layers: &Layers, name: &str, of_limit: fn(usize) -> usize) -> Result<usize, ConfigError> {
    match layers.read(name, value::parse_size)? {
        0 => limit(layers).map(of_limit),
        bytes => Ok(bytes),
    }
}

/// The memory of the machine, or the lowest limit of this process's cgroups, in bytes.
fn available_bytes() -> Option<u64> {
    // SAFETY: the call takes and returns plain numbers. Unlike `/proc/meminfo`, systemd's `ProcSubset=pid` does not hide it.
    let machine =
        [libc::_SC_PHYS_PAGES, libc::_SC_PAGESIZE].map(|name| unsafe { libc::sysconf(name) }.max(0) as u64).iter().product::<u64>();
    let files = limit_files(&fs::read_to_string("/proc/self/cgroup").unwrap_or_default());
    let limits = files.iter().filter_map(|file| fs::read_to_string(file).ok()?.trim().parse().ok());
    limits.chain([machine]).filter(|bytes| *bytes > 0).min()
}

/// Where versions 1 and 2 of cgroups keep the memory limits of these groups and their parents.
fn limit_files(cgroups: &str) -> Vec<String> {
    let mut files = Vec::new();
    for line in cgroups.lines() {
        let (root, name, group) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", group] => ("", "memory.max", group),
            [_, "memory", group] => ("/memory", "memory.limit_in_bytes", group),
            _ => continue,
        };
        files.extend(Path::new(group).ancestors().map(|group| format!("/sys/fs/cgroup{root}{}", group.join(name).display())));
    }
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_limits_are_looked_for_in_all_parent_groups() {
        let files = ["memory/memory.limit_in_bytes", "a/memory.max", "memory.max"].map(|file| format!("/sys/fs/cgroup/{file}"));
        assert_eq!(limit_files("3:cpu:/b\n2:memory:/\n0::/a\n"), files);
        assert!(available_bytes() > Some(1 << 20));
    }
}
