//! What `/proc` says about a process.

use std::fs;

/// Returns the arguments of a process, separated by spaces, or nothing if it has ended.
pub fn command_line(pid: i32) -> String {
    let bytes = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    String::from_utf8_lossy(&bytes).replace('\0', " ")
}

pub(crate) fn children_of(pid: u32) -> impl Iterator<Item = u32> {
    let parent = format!("\nPPid:\t{pid}\n");
    let processes = fs::read_dir("/proc").expect("/proc is mounted").flatten();
    processes.filter_map(move |process| {
        let child = process.file_name().to_str()?.parse().ok()?;
        let status = fs::read_to_string(process.path().join("status")).ok()?;
        status.contains(&parent).then_some(child)
    })
}

/// Gives the sessions of this process's children the normal priority. A test that waits for the
/// compiler of bytecode calls this in each poll, because other tests would starve that process.
pub fn restore_priority_of_children() {
    for child in children_of(std::process::id()) {
        let autogroup = format!("/proc/{child}/autogroup");
        if fs::read_to_string(&autogroup).is_ok_and(|text| text.ends_with(" nice 19\n")) {
            // The child may have exited.
            let _ = fs::write(autogroup, "0");
        }
    }
}

/// Returns the resident memory of a process.
///
/// # Panics
/// If it does not run.
pub fn resident_bytes(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("it has memory");
    let kib: u64 = line.trim().trim_end_matches(" kB").parse().expect("a number");
    kib << 10
}
