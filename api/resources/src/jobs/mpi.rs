//! MPIJob in its two versions, `kubeflow.org/v2beta1` and `kubeflow.org/v1`: a Launcher that runs
//! `mpirun`, and Workers that wait for it to start ranks in them.
//!
//! The contracts are those of `kubeflow/mpi-operator` and of the v1 training operator
//! (`pkg/controller.v1/mpi`); where Muster differs, `docs/compatibility/training-operator.md` says
//! how. Upstream reaches the Workers by ssh (v2beta1) or `kubectl exec` (v1). Here `mpirun` is
//! given [`files::RSH`] as its remote shell, which hands host and command to `muster rsh`. Hosts
//! have the names that upstream gives them. The nodes add the rest, see `muster_shim::mpi`.
//!
//! Both versions are one kind: a job of one version and a job of the other cannot have the same
//! name, as in a cluster with both operators.

mod files;
mod labels;
mod v1;
mod v2beta1;

pub(crate) use self::files::{HOSTFILE, RSH, remote_shell};
pub(crate) use self::v1::MpiJobV1;
pub(crate) use self::v2beta1::MpiJob;

use muster_model::{GangSpec, Naming, Rendezvous, RestartPolicy, SuccessRule};

use crate::jobs::injection::{Injection, path_of, text};
use crate::jobs::kind::Job;
use crate::jobs::roles::{self, Plan, ReplicaSpec, RoleRules};
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::pods::PodRules;

const LAUNCHER: &str = "Launcher";
const WORKER: &str = "Worker";
const SPECS: &str = "mpiReplicaSpecs";
/// The ssh arguments that upstream sets. `muster rsh` retries anyway.
pub(crate) const SSH_ARGS: &str = "-o ConnectionAttempts=10";
/// The command that a Worker runs while it waits for ranks.
pub(crate) const IDLE_COMMAND: [&str; 2] = ["sleep", "365d"];

static RULES: RoleRules = RoleRules {
    types: &[LAUNCHER, WORKER],
    any_case: false,
    pod: |role| PodRules {
        main_container: None,
        port: None,
        command: if role == WORKER { &IDLE_COMMAND } else { &[] },
        // Every container of the Launcher has the files of the first, and ssh needs no keys.
        operator_volumes: &["mpi-job-config", "ssh-auth"],
    },
    restart: RestartPolicy::Never,
};

/// Reads the replica specs. Workers default to zero replicas.
fn read<'m>(job: &Job<'m>, findings: &mut Findings) -> Vec<ReplicaSpec<'m>> {
    let specs = job.spec.field(SPECS);
    let mut replica_specs = roles::read(&specs, &RULES, findings);
    let launcher = specs.field(LAUNCHER);
    match replica_specs.iter().find(|replica_spec| replica_spec.role == LAUNCHER) {
        Some(replica_spec) => {
            if let Some(count) = replica_spec.declared_count.filter(|count| *count != 1) {
                findings.invalid(replica_spec.node.field("replicas").path(), count, "must be 1");
            }
        }
        // A null Launcher was already reported.
        None if specs.value().is_some_and(|map| map.get(LAUNCHER).is_some()) => {}
        None => findings.required(launcher.path(), "must be present"),
    }
    for replica_spec in replica_specs.iter_mut().filter(|replica_spec| replica_spec.role == WORKER)
    {
        replica_spec.declared_count = replica_spec.declared_count.or(Some(0));
    }
    replica_specs
}

/// Reads `slotsPerWorker`, by default 1.
fn slots(job: &Job<'_>, findings: &mut Findings) -> i64 {
    let field = job.spec.field("slotsPerWorker");
    let slots = field.int().unwrap_or(1);
    if slots < 0 {
        findings.invalid(field.path(), slots, "must not be negative");
    }
    slots
}

/// Reads a field that must be one of `values`. The first is the default.
fn one_of(
    field: &JsonCursor<'_>,
    values: &[&'static str],
    findings: &mut Findings,
) -> &'static str {
    let Some(value) = field.nonempty() else { return values[0] };
    values.iter().find(|known| **known == value).copied().unwrap_or_else(|| {
        findings.not_supported(field.path(), value, values);
        values[0]
    })
}

/// Adds variables beyond upstream's that make `mpirun` and `mpiexec` start their daemons through
/// Muster. The manifest may override them.
pub(crate) fn add_remote_shell_defaults(launcher: &mut Injection) {
    launcher
        .set_default_in_main("OMPI_MCA_plm_rsh_agent", path_of(files::RSH))
        // Without these two, daemons start each other or detach from their shell, and their exit
        // status is lost.
        .set_default_in_main("OMPI_MCA_plm_rsh_no_tree_spawn", text(1))
        .set_default_in_main("OMPI_MCA_orte_leave_session_attached", text(1))
        // Workers on the Launcher's node resolve to its address, but must still count as separate
        // hosts.
        .set_default_in_main("OMPI_MCA_if_base_do_not_resolve", text(1))
        // An agent may run all ranks as root, whatever the image says.
        .set_default_in_main("OMPI_ALLOW_RUN_AS_ROOT", text(1))
        .set_default_in_main("OMPI_ALLOW_RUN_AS_ROOT_CONFIRM", text(1))
        // Open MPI 5, whose runtime is PRRTE.
        .set_default_in_main("PRTE_MCA_plm_ssh_agent", path_of(files::RSH))
        // Daemons would start those beyond the 64th. `no_tree_spawn` would make them all detach.
        // The square of this number must fit an `int`.
        .set_default_in_main("PRTE_MCA_rml_base_radix", text(4096))
        // By default, a daemon beyond the 128th would wait until another one has exited.
        .set_default_in_main("PRTE_MCA_plm_ssh_num_concurrent", text(4096))
        .set_default_in_main("PRTE_MCA_prte_default_hostfile", path_of(files::HOSTFILE))
        .set_default_in_main("PRTE_MCA_prte_do_not_resolve", text(1));
}

/// Replaces an `sshd` command with an idle one, because ranks are started through Muster. A script
/// that starts `sshd` may do more than that, so it only gets a warning.
pub(crate) fn replace_sshd_with_idle(replica_spec: &mut ReplicaSpec<'_>, findings: &mut Findings) {
    let Some(main) = replica_spec.pod.containers.get_mut(replica_spec.pod.main) else { return };
    let words = main.command.iter().chain(&main.args).flat_map(|text| text.split_whitespace());
    let position = words.map(|word| word.rsplit('/').next()).position(|name| name == Some("sshd"));
    let Some(position) = position else { return };
    if findings.is_on_kubernetes() {
        return;
    }

    let note = if position == 0 {
        main.command = IDLE_COMMAND.map(str::to_owned).to_vec();
        main.args.clear();
        "sshd is not started: ranks come through Muster"
    } else {
        "ranks come through Muster, and need no sshd; this one would listen on its node's network, \
         where its port may be taken, so replace it with `sleep infinity`"
    };
    let containers = replica_spec.node.field("template").field("spec").field("containers");
    if let Some(container) = containers.items().nth(replica_spec.pod.main) {
        findings.note(container.path(), note);
    }
}

/// Hides the GPUs from a Launcher that runs no rank.
fn hide_gpus(launcher: &mut Injection) {
    launcher
        .set_in_main("NVIDIA_VISIBLE_DEVICES", text(""))
        .set_in_main("NVIDIA_DRIVER_CAPABILITIES", text(""));
}

/// Builds the gang. The job ends when the Launcher ends.
fn assemble<'m>(
    job: &Job<'_>,
    replica_specs: Vec<ReplicaSpec<'m>>,
    mut injection: impl FnMut(&ReplicaSpec<'m>) -> Injection,
    findings: &mut Findings,
) -> Option<GangSpec> {
    let success = roles::index_of(&replica_specs, LAUNCHER).map(SuccessRule::All);
    let injection = |replica_spec: &ReplicaSpec<'m>| {
        let naming =
            if replica_spec.role == LAUNCHER { Naming::Role } else { Naming::RoleAndIndex };
        Injection { naming, serves: replica_spec.role == WORKER, ..injection(replica_spec) }
    };
    roles::assemble(
        job,
        replica_specs,
        Plan { rendezvous: Rendezvous::None, success, injection },
        findings,
    )
}
