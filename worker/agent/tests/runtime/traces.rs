//! Finds the processes, control groups and mounts that a job has left on the machine.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use muster_model::Uid;

/// The timeout for any expected event. It is long enough for a busy machine.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the pause before the next poll, or `None` if the condition holds. Many conditions read
/// all of `/proc` or start a program, and must leave the CPU to the process that they wait for.
pub(crate) fn pause_unless(condition: impl FnOnce() -> bool) -> Option<Duration> {
    let started = Instant::now();
    if condition() {
        return None;
    }
    Some((started.elapsed() * 4).clamp(Duration::from_millis(2), Duration::from_millis(100)))
}

/// Waits until a condition holds. Panics with `what` on timeout.
pub(crate) fn wait_for(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    while let Some(pause) = pause_unless(&mut condition) {
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        std::thread::park_timeout(pause);
    }
}

/// The processes that run for a job: they have its uid in their environment.
pub(crate) fn processes(job: &Uid) -> Vec<i32> {
    let wanted = format!("MUSTER_JOB_UID={job}");
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .filter(|pid: &i32| {
            fs::read(format!("/proc/{pid}/environ")).is_ok_and(|environment| {
                environment.split(|byte| *byte == 0).any(|variable| variable == wanted.as_bytes())
            })
        })
        .collect()
}

/// The shims that work in a data directory.
pub(crate) fn shims(data: &Path) -> Vec<i32> {
    let wanted = data.join("replicas");
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .filter(|pid: &i32| {
            let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            let words: Vec<&[u8]> = line.split(|byte| *byte == 0).collect();
            words.first().is_some_and(|name| *name == b"muster")
                && words.iter().any(|word| {
                    std::str::from_utf8(word).is_ok_and(|word| Path::new(word).starts_with(&wanted))
                })
        })
        .collect()
}

/// The processes whose commands name a path, or one below it.
pub(crate) fn commands(path: &str) -> Vec<String> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let commands = entries.filter_map(|entry| fs::read(entry.path().join("cmdline")).ok());
    let commands = commands.map(|line| String::from_utf8_lossy(&line).into_owned());
    commands.filter(|line| line.contains(path)).collect()
}

/// The control groups whose names contain a job's uid.
pub(crate) fn groups(job: &Uid) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut pending: Vec<PathBuf> = vec!["/sys/fs/cgroup".into()];
    while let Some(folder) = pending.pop() {
        let depth = folder.components().count();
        for entry in fs::read_dir(&folder).into_iter().flatten().flatten() {
            let path = entry.path();
            let name = entry.file_name();
            if name.to_string_lossy().contains(&job.0) {
                found.push(path);
            } else if depth < 9 && entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                pending.push(path);
            }
        }
    }
    found
}

/// The mounts in this process's namespace that mention a path.
pub(crate) fn mounts(path: &Path) -> Vec<String> {
    let mountinfo = fs::read_to_string("/proc/self/mountinfo").expect("it is always there");
    let path = path.to_str().expect("test paths are text");
    let lines = mountinfo.lines().filter(|line| line.contains(path));
    lines.map(str::to_owned).collect()
}

pub(crate) fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}
