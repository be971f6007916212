//! Resource usage of the whole machine.

use std::fs;
use std::time::Duration;

use muster_host::processes::{ProcessUsage, ticks_to_duration};

/// Returns the CPU time used since boot and the memory in use. Values that cannot be read are 0.
pub fn used() -> ProcessUsage {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    ProcessUsage {
        cpu: busy_time(&read("/proc/stat")),
        memory: used_memory(&read("/proc/meminfo")),
    }
}

/// Sums the busy CPU time in the first line of `/proc/stat`. Its columns are user, nice, system,
/// idle, iowait, irq, softirq, steal, and guest time, which is included in user time.
fn busy_time(stat: &str) -> Duration {
    let fields = stat.lines().next().unwrap_or_default().split_ascii_whitespace().skip(1);
    let ticks = fields.take(7).enumerate().filter(|(column, _)| !(3..5).contains(column));
    ticks_to_duration(ticks.filter_map(|(_, ticks)| ticks.parse::<u64>().ok()).sum())
}

/// The machine's memory in bytes.
#[derive(Debug, Clone, Copy)]
pub struct MachineMemory {
    pub total: u64,
    /// What can be allocated without swapping.
    pub available: u64,
}

/// Values that cannot be read are 0.
pub fn memory() -> MachineMemory {
    parse_memory(&fs::read_to_string("/proc/meminfo").unwrap_or_default())
}

fn used_memory(info: &str) -> u64 {
    let memory = parse_memory(info);
    memory.total.saturating_sub(memory.available)
}

fn parse_memory(info: &str) -> MachineMemory {
    let field = |name: &str| {
        let rest = info.lines().find_map(|line| line.strip_prefix(name))?;
        rest.trim().trim_end_matches("kB").trim().parse::<u64>().ok()
    };
    let total = field("MemTotal:").unwrap_or(0);
    MachineMemory { total: total * 1024, available: field("MemAvailable:").unwrap_or(total) * 1024 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_time_and_caches_are_not_in_use() {
        assert_eq!(busy_time("cpu  1 2 3 400 500 6 7 800 9 10\ncpu0 1"), ticks_to_duration(19));
        assert_eq!(
            used_memory("MemTotal:  100 kB\nMemFree: 1 kB\nMemAvailable:  60 kB\n"),
            40 << 10
        );
        assert_eq!(used_memory(""), 0);
    }
}
