//! Checks whether a machine can run this program, before anything is sent to it.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::PathBuf;

use muster_folders::Digest;

use super::{HostError, VERSION};

pub(super) const PROBE: &str = include_str!("probe.sh");
/// The names of symbol versions are near the start of an executable.
const HEAD_BYTES: u64 = 1 << 20;

/// The program that is running.
pub(super) struct Program {
    pub(super) path: PathBuf,
    pub(super) digest: String,
    /// It needs glibc 2 with this minor version, unless it is linked statically.
    glibc: Option<u32>,
}

impl Program {
    pub(super) fn own() -> io::Result<Self> {
        let path = std::env::current_exe()?;
        let mut head = Vec::new();
        File::open(&path)?.take(HEAD_BYTES).read_to_end(&mut head)?;

        let names = head.split(|byte| *byte == 0).filter_map(|name| name.strip_prefix(b"GLIBC_2."));
        let glibc = names.filter_map(|minor| str::from_utf8(minor).ok()?.parse().ok()).max();
        Ok(Self { digest: Digest::of_file(&path)?.digits(), path, glibc })
    }
}

/// How the agent is installed on a machine.
#[derive(Debug)]
pub(super) struct Machine {
    pub(super) needs_sudo: bool,
    /// Where the program belongs.
    pub(super) program: String,
    pub(super) has_program: bool,
}

impl Machine {
    /// Reads the output of [`PROBE`].
    pub(super) fn check(output: &str, own: &Program) -> Result<Self, HostError> {
        let fact = |name: &str| {
            let prefix = format!("muster:{name}=");
            output.lines().find_map(|line| line.strip_prefix(&prefix))
        };
        let required = |name| fact(name).ok_or(HostError::NoAnswer);
        let machine = Self {
            needs_sudo: required("rights")? == "sudo",
            program: required("program")?.to_owned(),
            has_program: required("digest")? == own.digest,
        };

        if fact("system-agent").is_some() {
            return Err(HostError::NeedsRoot);
        }
        if let Some(package) = fact("package") {
            if package.split_whitespace().nth(1) != Some(VERSION) {
                return Err(HostError::Package(package.to_owned()));
            }
            return Ok(Self { has_program: true, ..machine });
        }

        let platform = required("platform")?;
        if platform != format!("Linux {}", std::env::consts::ARCH) {
            return Err(HostError::Platform(platform.to_owned()));
        }

        let libc = required("libc")?;
        let minor = libc.strip_prefix("glibc 2.").and_then(|it| it.split('.').next()?.parse().ok());
        if let Some(needed) = own.glibc.filter(|needed| minor < Some(*needed)) {
            let found = if libc.is_empty() { "no glibc" } else { libc };
            return Err(HostError::Glibc { found: found.to_owned(), needed });
        }
        Ok(machine)
    }
}
