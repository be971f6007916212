//! Information about the machine and its processes.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;
use std::time::Duration;

/// One line about this machine.
pub fn describe_machine() -> String {
    let text = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let cpuinfo = text("/proc/cpuinfo");
    let model = cpuinfo.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
    let model = model.map_or("unknown processor", |(_, model)| model.trim());
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let memory = text("/proc/meminfo").split_whitespace().nth(1).and_then(|kib| kib.parse().ok());
    let gib = memory.unwrap_or(0_u64) >> 20;
    let kernel = text("/proc/sys/kernel/osrelease");
    let load = text("/proc/loadavg");
    let load = load.split(' ').next().unwrap_or_default();
    format!("{model}, {cores} cores, {gib} GiB, Linux {}, load {load}", kernel.trim())
}

/// Returns the CPU time of a process in seconds, including that of its threads that have ended.
///
/// # Panics
/// If the process does not exist.
pub fn cpu_time(pid: u32) -> f64 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).expect("it runs");
    let (_, fields) = stat.rsplit_once(") ").expect("it has a name");
    // `utime` and `stime`, in hundredths of a second.
    let times = fields.split(' ').skip(11).take(2);
    let ticks: u64 = times.map(|time| time.parse::<u64>().expect("a number")).sum();
    Duration::from_millis(ticks * 10).as_secs_f64()
}

/// Returns the CPU time in seconds of each running process of a program.
///
/// # Panics
/// If `/proc` cannot be read.
pub fn cpu_times(program: &str) -> BTreeMap<u32, f64> {
    let processes = fs::read_dir("/proc").expect("this is Linux").filter_map(|entry| {
        let entry = entry.ok()?;
        let name = fs::read_to_string(entry.path().join("comm")).ok()?;
        let pid = entry.file_name().to_str()?.parse().ok()?;
        name.starts_with(program).then(|| (pid, cpu_time(pid)))
    });
    processes.collect()
}

/// Returns the first line of a program's version output, or `None` if it is not installed.
pub fn version(program: &str, flag: &str) -> Option<String> {
    let output = Command::new(program).arg(flag).output().ok()?;
    let text = if output.stdout.is_empty() { output.stderr } else { output.stdout };
    Some(String::from_utf8_lossy(&text).lines().next()?.trim().to_owned())
}
