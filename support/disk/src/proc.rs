//! The files of `/proc` that identify a boot and a process.

use std::fmt::Display;
use std::path::Path;
use std::{fs, io};

use crate::read::unreadable;

const BOOT_ID_FILE: &str = "/proc/sys/kernel/random/boot_id";

/// The flag of a process that has begun to exit, from `linux/sched.h`.
const PF_EXITING: u64 = 0x4;

/// Returns an id that changes with every reboot. It ends with a newline, as in the records that
/// earlier versions wrote.
///
/// # Errors
/// If `/proc` is not mounted.
pub fn boot_id() -> io::Result<String> {
    fs::read_to_string(BOOT_ID_FILE).map_err(|error| unreadable(Path::new(BOOT_ID_FILE), error))
}

/// The relevant fields of `/proc/PID/stat`, see proc(5).
#[derive(Debug)]
pub struct ProcessStat {
    pub name: String,
    pub state: char,
    pub parent: i32,
    pub group: i32,
    /// The start time in clock ticks since boot.
    pub started: u64,
    /// The CPU time of the process and its reaped children, in clock ticks.
    pub cpu_ticks: u64,
    /// The resident set size in pages.
    pub resident: u64,
    /// The wait status, once the process has begun to exit.
    pub exit_status: Option<i32>,
}

impl ProcessStat {
    /// Returns `None` if the process does not exist or is hidden.
    pub fn read(pid: impl Display) -> Option<Self> {
        let text = fs::read(format!("/proc/{pid}/stat")).ok()?;
        let text = String::from_utf8_lossy(&text);
        // The second field is the program's name in parentheses, which may itself contain anything.
        let (name, rest) = text.rsplit_once(')')?;
        let fields: Vec<&str> = rest.split_ascii_whitespace().collect();
        let number = |index: usize| fields.get(index)?.parse::<u64>().ok();
        let is_exiting = number(6)? & PF_EXITING != 0;
        Some(Self {
            name: name.split_once('(')?.1.to_owned(),
            state: fields.first()?.chars().next()?,
            parent: fields.get(1)?.parse().ok()?,
            group: fields.get(2)?.parse().ok()?,
            started: number(19)?,
            cpu_ticks: (11..15).filter_map(number).sum(),
            resident: number(21)?,
            exit_status: if is_exiting {
                fields.get(49).and_then(|field| field.parse().ok())
            } else {
                None
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_may_contain_spaces_and_parentheses() {
        let thread = std::thread::Builder::new().name("a) (b".into());
        let reader = thread.spawn(|| ProcessStat::read("thread-self")).unwrap();
        let stat = reader.join().unwrap().unwrap();
        assert_eq!(stat.name, "a) (b");
        assert_eq!(u32::try_from(stat.parent), Ok(std::os::unix::process::parent_id()));
    }
}
