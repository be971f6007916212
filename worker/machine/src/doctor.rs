//! The checks of `muster doctor`: what would keep jobs on this machine from running, or slow them.

mod compilers;
mod devices;
mod gpus;
mod limits;
mod network;
mod shutdown;

use std::path::Path;

use serde::Serialize;

/// How serious a finding is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub enum Status {
    Ok,
    /// The machine does not have the hardware that the check is for.
    Skipped,
    /// Some jobs may be affected.
    Warning,
    /// Jobs that use the machine's hardware fail.
    Problem,
}

/// The result of a check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub check: &'static str,
    pub status: Status,
    pub message: String,
    /// What to do about a warning or a problem.
    pub fix: Option<&'static str>,
}

/// Creates the findings of the check with this name.
#[derive(Debug, Clone, Copy)]
struct Check(&'static str);

impl Check {
    fn ok(self, message: impl Into<String>) -> Finding {
        Finding { check: self.0, status: Status::Ok, message: message.into(), fix: None }
    }

    fn skipped(self, message: &str) -> Finding {
        Finding { status: Status::Skipped, ..self.ok(message) }
    }

    fn warning(self, message: impl Into<String>, fix: &'static str) -> Finding {
        Finding { status: Status::Warning, fix: Some(fix), ..self.ok(message) }
    }

    fn problem(self, message: impl Into<String>, fix: &'static str) -> Finding {
        Finding { status: Status::Problem, fix: Some(fix), ..self.ok(message) }
    }
}

/// Checks the machine as an agent would find it if it had this process's user, limits and
/// variables. `environments` is the directory of the Python environments, which may contain NCCL.
pub fn diagnose(environments: &Path) -> Vec<Finding> {
    let sysfs = std::env::var_os("MUSTER_SYSFS").unwrap_or_else(|| "/sys".into());
    let sysfs = Path::new(&sysfs);
    let mut findings = gpus::check(sysfs, environments);
    findings.extend(devices::check(sysfs));
    findings.extend(network::check_interfaces());
    let ports = network::rdma_ports(sysfs);
    findings.extend(network::check_rdma(&ports));
    findings.extend(limits::check(ports.iter().any(network::RdmaPort::is_active)));
    findings.push(shutdown::check());
    findings
}

/// Checks that jobs can run the programs and libraries that they get in a data directory.
pub fn check_data_directory(data: &Path) -> Option<Finding> {
    let existing = data.ancestors().find(|path| path.exists())?;
    muster_host::programs::is_on_noexec_mount(existing).then(|| {
        Check("data-dir").warning(
            format!(
                "{} is mounted with noexec, so jobs cannot run the scripts of a sent folder",
                data.display()
            ),
            "Mount its file system without noexec, or choose another with --data-dir.",
        )
    })
}

/// Returns a warning with its fix, if a shutdown leaves the jobs of a user unit too little time.
pub fn shutdown_warning() -> Option<String> {
    let Finding { message, fix, .. } = shutdown::check();
    Some(format!("{message}. {}", fix?))
}
