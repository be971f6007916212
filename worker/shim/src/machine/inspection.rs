//! What `/proc` shows about the part that a process plays: a shell, a rank, a handler of a signal.

use std::fs;

use rustix::process::Signal;

use super::processes::{self, Process};

const SHELLS: [&str; 9] = ["ash", "bash", "busybox", "csh", "dash", "ksh", "sh", "tcsh", "zsh"];

/// The threads that torch starts for a process group. A forked child does not inherit them.
const PROCESS_GROUP_THREADS: [&str; 3] = ["gloo_tcp_loop", "pt_gloo_runloop", "pt_nccl_watchdg"];

/// Returns the file name of a process's executable. For a script, that is its interpreter.
fn executable(process: &Process) -> Option<String> {
    let path = fs::read_link(format!("/proc/{}/exe", process.pid.as_raw_pid())).ok()?;
    Some(path.file_name()?.to_str()?.trim_end_matches(" (deleted)").to_owned())
}

pub(crate) fn is_shell(process: &Process) -> bool {
    executable(process).is_some_and(|name| SHELLS.contains(&name.as_str()))
}

pub(crate) fn is_python(process: &Process) -> bool {
    executable(process).is_some_and(|name| name.starts_with("python"))
}

/// Whether a process is uv, which stays the parent of the program that it runs and forwards signals
/// to it.
pub(crate) fn is_uv(process: &Process) -> bool {
    executable(process).is_some_and(|name| name == "uv")
}

/// Whether a process is a member of a process group of `torch.distributed`.
pub(crate) fn is_in_torch_group(process: &Process) -> bool {
    processes::threads(process.pid.as_raw_pid()).any(|thread| {
        let name = fs::read_to_string(thread.join("comm")).unwrap_or_default();
        PROCESS_GROUP_THREADS.contains(&name.trim_end())
    })
}

/// How far any of a replica's processes has come with torch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TorchUse {
    NotLoaded,
    /// With the number of mappings of shared libraries, which grows during imports.
    Loaded(usize),
    InGroup,
}

impl TorchUse {
    pub(crate) fn of(processes: &[Process]) -> Self {
        if processes.iter().any(is_in_torch_group) {
            return Self::InGroup;
        }

        for process in processes {
            let path = format!("/proc/{}/maps", process.pid.as_raw_pid());
            let Ok(maps) = fs::read(path) else { continue };
            let maps = String::from_utf8_lossy(&maps);
            if maps.contains("/libtorch") {
                return Self::Loaded(maps.matches(".so").count());
            }
        }
        Self::NotLoaded
    }
}

/// Whether a process has a handler for a signal, or blocks it to receive it in another way.
pub(crate) fn handles(process: &Process, signal: Signal) -> bool {
    is_in_mask(process, signal, &["SigCgt:", "SigBlk:"])
}

pub(crate) fn ignores(process: &Process, signal: Signal) -> bool {
    is_in_mask(process, signal, &["SigIgn:"])
}

/// Whether any of these fields of a process's status has the signal.
fn is_in_mask(process: &Process, signal: Signal, fields: &[&str]) -> bool {
    let path = format!("/proc/{}/status", process.pid.as_raw_pid());
    let status = fs::read(path).unwrap_or_default();
    String::from_utf8_lossy(&status).lines().any(|line| {
        let mask = fields.iter().find_map(|field| line.strip_prefix(field));
        let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
        mask.is_some_and(|mask| mask & (1 << (signal.as_raw() - 1)) != 0)
    })
}

/// The variables with which a process was started.
#[derive(Debug)]
pub(crate) struct StartVariables(Vec<u8>);

impl StartVariables {
    /// Returns `None` for a process that is in an exec, has exited, or belongs to another user.
    pub(crate) fn of(process: &Process) -> Option<Self> {
        let bytes = fs::read(format!("/proc/{}/environ", process.pid.as_raw_pid())).ok()?;
        bytes.contains(&b'=').then_some(Self(bytes))
    }

    pub(crate) fn number(&self, name: &str) -> Option<u32> {
        str::from_utf8(self.get(name)?).ok()?.parse().ok()
    }

    pub(crate) fn get(&self, name: &str) -> Option<&[u8]> {
        let mut entries = self.0.split(|byte| *byte == 0);
        entries.find_map(|entry| entry.strip_prefix(name.as_bytes())?.strip_prefix(b"="))
    }
}
