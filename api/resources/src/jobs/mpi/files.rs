//! The files in `/etc/mpi`: the host lists and the remote shell.

pub(crate) use muster_model::HOSTFILE;
use muster_model::{Part, PeerPart, RoleIndex, Template};

use super::WORKER;
use crate::jobs::injection::{Injection, peers};
use crate::jobs::kind::Job;
use crate::jobs::roles::{self, ReplicaSpec};

pub(super) const DISCOVER_SCRIPT: &str = "/etc/mpi/discover_hosts.sh";
/// The remote shell, which takes a host and a command. The name comes from upstream's v1.
pub(crate) const RSH: &str = "/etc/mpi/kubexec.sh";

/// The hosts on which ranks may run, in their order.
pub(super) struct Hosts {
    pub(super) job: String,
    pub(super) worker: Option<RoleIndex>,
    /// The suffix of host names: empty, or starting with a dot.
    pub(super) domain: String,
    /// Whether the Launcher is the first host.
    pub(super) launcher: bool,
    /// Whether the Launcher is the first host that [`DISCOVER_SCRIPT`] prints.
    pub(super) launcher_is_discovered: bool,
}

impl Hosts {
    /// Lists only the Workers.
    pub(super) fn new(job: &Job<'_>, replica_specs: &[ReplicaSpec<'_>]) -> Self {
        Self {
            job: job.name.to_owned(),
            worker: roles::index_of(replica_specs, WORKER),
            domain: String::new(),
            launcher: false,
            launcher_is_discovered: false,
        }
    }

    /// Renders every host between `before` and `after`.
    fn list(&self, launcher: bool, before: &str, after: &str) -> Vec<Part> {
        let Self { job, domain, .. } = self;
        let mut parts = Vec::new();
        if launcher {
            parts.push(Part::Text(format!("{before}{job}-launcher{domain}{after}")));
        }
        if let Some(worker) = self.worker {
            let each = [
                PeerPart::Text(format!("{before}{job}-worker-")),
                PeerPart::Index,
                PeerPart::Text(format!("{domain}{after}")),
            ];
            parts.push(peers(worker, &each, ""));
        }
        parts
    }

    /// Adds the hostfile, with `after` after each host, and Horovod's discovery script, with
    /// `slots` after each host.
    pub(super) fn apply_to(&self, launcher: &mut Injection, after: &str, slots: &str) {
        let hostfile = Template(self.list(self.launcher, "", &format!("{after}\n")));
        let mut script = vec![Part::Text("#!/bin/sh\n".to_owned())];
        script.extend(self.list(self.launcher_is_discovered, "echo ", &format!("{slots}\n")));
        launcher.file(HOSTFILE, 0o444, hostfile).file(DISCOVER_SCRIPT, 0o555, Template(script));
    }
}

/// Returns the remote shell script. It enters `container`, or the main container by default.
pub(crate) fn remote_shell(container: Option<&str>) -> Template {
    let container = match container {
        Some(name) => format!(" --container '{}'", name.replace('\'', r"'\''")),
        None => String::new(),
    };
    Template::text(format!(
        "#!/bin/sh\nexec \"${{MUSTER_BINARY:-muster}}\" rsh{container} \"$@\"\n"
    ))
}
