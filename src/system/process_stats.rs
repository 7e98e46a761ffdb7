//! What the kernel says about this process. A value that cannot be read is zero: `/metrics` must not fail for it.

use std::fs;
use std::path::Path;

/// One reading.
#[derive(Debug, Default)]
pub struct ProcessStats {
    pub cpu_seconds: f64,
    pub resident_bytes: u64,
    pub virtual_bytes: u64,
    pub open_files: u64,
    pub open_files_max: u64,
    pub threads: u64,
}

impl ProcessStats {
    pub fn read() -> ProcessStats {
        let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        ProcessStats {
            cpu_seconds: cpu_seconds(),
            resident_bytes: kibibytes(&status, "VmRSS:"),
            virtual_bytes: kibibytes(&status, "VmSize:"),
            open_files: fs::read_dir("/proc/self/fd").map_or(0, |entries| entries.count() as u64),
            open_files_max: open_files_max(),
            threads: field(&status, "Threads:").parse().unwrap_or(0),
        }
    }
}

/// The memory of the machine, or the lowest limit of this process's cgroups, in bytes.
pub fn memory_limit_bytes() -> Option<u64> {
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

fn field<'a>(status: &'a str, name: &str) -> &'a str {
    let line = status.lines().find_map(|line| line.strip_prefix(name));
    line.and_then(|rest| rest.split_whitespace().next()).unwrap_or("")
}

fn kibibytes(status: &str, name: &str) -> u64 {
    field(status, name).parse::<u64>().unwrap_or(0) * 1024
}

fn cpu_seconds() -> f64 {
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The second field is the program's name in parentheses and may hold blanks; fields are counted after it.
    let after_name = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    let ticks: u64 = after_name.split_whitespace().skip(11).take(2).filter_map(|text| text.parse::<u64>().ok()).sum();
    // The kernel's unit for user space is a hundredth of a second on every architecture Linux runs on today.
    ticks as f64 / 100.0
}

fn open_files_max() -> u64 {
    let limits = fs::read_to_string("/proc/self/limits").unwrap_or_default();
    field(&limits, "Max open files").parse().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_process_has_memory_threads_and_files() {
        let stats = ProcessStats::read();
        assert!(stats.resident_bytes > 100_000 && stats.virtual_bytes >= stats.resident_bytes);
        assert!(stats.threads >= 1 && stats.open_files >= 3 && stats.open_files_max >= stats.open_files);
    }

    #[test]
    fn memory_limits_are_looked_for_in_all_parent_groups() {
        let files = ["memory/memory.limit_in_bytes", "a/memory.max", "memory.max"].map(|file| format!("/sys/fs/cgroup/{file}"));
        assert_eq!(limit_files("3:cpu:/b\n2:memory:/\n0::/a\n"), files);
        assert!(memory_limit_bytes() > Some(ProcessStats::read().resident_bytes));
    }
}
