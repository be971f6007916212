//! MPIJob of `kubeflow.org/v2beta1` (`kubeflow/mpi-operator`).

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use muster_model::{GangSpec, JobKey, RestartPolicy, RoleIndex};

use super::files::{self, Hosts};
use super::labels::{self, Launcher};
use super::{LAUNCHER, SPECS, SSH_ARGS, WORKER};
use crate::jobs::injection::{Injection, path_of, text};
use crate::jobs::kind::{Job, Kind};
use crate::jobs::kind_info::KindInfo;
use crate::jobs::replica::{Replica, set_label};
use crate::jobs::roles::ReplicaSpec;
use crate::jobs::run_policy::{self, MULTI_KUEUE, Policies, PolicyFields};
use crate::jobs::schema::{REPLICA_SPEC, RUN_POLICY};
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::schema::{Object, Type, ignored_unless, ignored_with_advice, used};

/// The accepted values of `managedBy`.
const MANAGERS: [&str; 2] = ["kubeflow.org/mpi-operator", MULTI_KUEUE];
const OPEN_MPI: &str = "OpenMPI";
const INTEL: &str = "Intel";
const MPICH: &str = "MPICH";

pub(crate) struct MpiJob;

static KIND_INFO: KindInfo = KindInfo {
    api_version: "kubeflow.org/v2beta1",
    kind: "MPIJob",
    plural: "mpijobs",
    singular: "mpijob",
    operator_name: "mpi-operator",
    spec: &SPEC,
    ..KindInfo::TRAINING
};

const CREATION_POLICIES: [&str; 2] = ["AtStartup", "WaitForWorkersReady"];

static SPEC: Object = Object {
    name: "MPIJobSpec",
    fields: &[
        // All replicas of a gang start together, which satisfies both.
        ignored_unless("launcherCreationPolicy", Type::Text, &CREATION_POLICIES),
        used("mpiImplementation", Type::Text),
        used(SPECS, Type::Map(&Type::Object(&REPLICA_SPEC))),
        used("runLauncherAsWorker", Type::Flag),
        used("runPolicy", Type::Object(&RUN_POLICY)),
        used("slotsPerWorker", Type::Int32),
        ignored_with_advice("sshAuthMountPath", Type::Text, "Muster starts the ranks without ssh"),
    ],
};

impl Kind for MpiJob {
    fn kind_info(&self) -> &'static KindInfo {
        &KIND_INFO
    }

    fn policies(&self, spec: &JsonCursor<'_>, findings: &mut Findings) -> Policies {
        let policy = &spec.field("runPolicy");
        run_policy::read(&PolicyFields { policy, older: None, managers: &MANAGERS }, findings)
    }

    fn expand(&self, job: &Job<'_>, findings: &mut Findings) -> Option<GangSpec> {
        let mut replica_specs = super::read(job, findings);
        check_workers(&replica_specs, findings);
        set_restart_policies(&mut replica_specs, findings);
        let spec = &job.spec;
        let slots = super::slots(job, findings);
        let implementation =
            super::one_of(&spec.field("mpiImplementation"), &[OPEN_MPI, INTEL, MPICH], findings);
        super::one_of(&spec.field("launcherCreationPolicy"), &CREATION_POLICIES, findings);

        let launcher_is_worker = spec.field("runLauncherAsWorker").flag();
        for replica_spec in &mut replica_specs {
            set_command(replica_spec, findings);
        }

        let launcher = Launcher { job_role: "launcher", is_worker: launcher_is_worker };
        labels::apply_to(&mut replica_specs, job, &KIND_INFO, launcher);
        for replica_spec in
            replica_specs.iter_mut().filter(|replica_spec| replica_spec.role == WORKER)
        {
            set_label(&mut replica_spec.pod.labels, "job-role", "worker");
        }

        let hosts = Hosts {
            domain: format!(".{}.{}.svc", job.name, job.namespace),
            launcher: launcher_is_worker,
            launcher_is_discovered: launcher_is_worker,
            ..Hosts::new(job, &replica_specs)
        };

        let injection = |replica_spec: &ReplicaSpec<'_>| {
            let mut injection = Injection::new();
            injection.set_in_main("K_MPI_JOB_ROLE", text(replica_spec.role.to_ascii_lowercase()));
            if replica_spec.role == LAUNCHER {
                let after = match implementation {
                    OPEN_MPI => format!(" slots={slots}"),
                    _ => format!(":{slots}"),
                };
                hosts.apply_to(&mut injection, &after, "");
                injection.file(files::RSH, 0o555, files::remote_shell(None));
                set_implementation(&mut injection, implementation, slots);
                if !launcher_is_worker {
                    super::hide_gpus(&mut injection);
                }
            }
            injection
        };

        super::assemble(job, replica_specs, injection, findings)
    }

    fn is_master(&self, gang: &GangSpec, role: RoleIndex, _: u32) -> bool {
        gang.role(role).name.0 == LAUNCHER
    }

    /// Labels the replicas of both versions.
    fn label(&self, _: &JobKey, replica: Replica<'_>, labels: &mut BTreeMap<String, String>) {
        labels::index(replica, labels);
    }
}

fn check_workers(replica_specs: &[ReplicaSpec<'_>], findings: &mut Findings) {
    for worker in replica_specs.iter().filter(|replica_spec| replica_spec.role == WORKER) {
        let field = worker.node.field("replicas");
        match worker.declared_count {
            Some(count) if count < 1 && field.is_set() => {
                findings.invalid(field.path(), count, "must be at least 1");
            }
            Some(0) => findings.required(field.path(), "write how many Workers there are"),
            _ => {}
        }
    }
}

/// The Launcher defaults to `OnFailure`. Workers inherit its policy, because a Worker's exit also
/// ends the Launcher's ranks.
fn set_restart_policies(replica_specs: &mut [ReplicaSpec<'_>], findings: &mut Findings) {
    let allowed = [RestartPolicy::Never, RestartPolicy::OnFailure];
    for replica_spec in replica_specs.iter_mut() {
        let field = replica_spec.node.field("restartPolicy");
        if !allowed.contains(&replica_spec.restart) {
            findings.not_supported(
                field.path(),
                replica_spec.restart.as_str(),
                &allowed.map(RestartPolicy::as_str),
            );
        }
        if replica_spec.role == LAUNCHER && field.nonempty().is_none() {
            replica_spec.restart = RestartPolicy::OnFailure;
        }
    }
    let launcher = replica_specs
        .iter()
        .find(|replica_spec| replica_spec.role == LAUNCHER)
        .map(|replica_spec| replica_spec.restart);
    for replica_spec in replica_specs.iter_mut().filter(|replica_spec| replica_spec.role == WORKER)
    {
        replica_spec.restart = launcher.unwrap_or(replica_spec.restart);
    }
}

/// Uses the arguments as the command if there is none. The entry points of the operator's Intel and
/// MPICH images do the same once host names resolve.
fn set_command(replica_spec: &mut ReplicaSpec<'_>, findings: &mut Findings) {
    if replica_spec.role == WORKER {
        super::replace_sshd_with_idle(replica_spec, findings);
    }
    if let Some(main) = replica_spec.pod.containers.get_mut(replica_spec.pod.main)
        && main.command.is_empty()
    {
        main.command = std::mem::take(&mut main.args);
    }
}

fn set_implementation(launcher: &mut Injection, implementation: &str, slots: i64) {
    match implementation {
        INTEL => launcher
            .set_in_main("I_MPI_HYDRA_HOST_FILE", path_of(files::HOSTFILE))
            .set_in_main("I_MPI_HYDRA_BOOTSTRAP_EXEC_EXTRA_ARGS", text(SSH_ARGS))
            .set_in_main("I_MPI_PERHOST", text(slots))
            .set_default_in_main("I_MPI_HYDRA_BOOTSTRAP", text("ssh"))
            .set_default_in_main("I_MPI_HYDRA_BOOTSTRAP_EXEC", path_of(files::RSH)),
        MPICH => launcher
            .set_in_main("HYDRA_HOST_FILE", path_of(files::HOSTFILE))
            .set_in_main("HYDRA_LAUNCH_EXTRA_ARGS", text(SSH_ARGS))
            .set_default_in_main("HYDRA_LAUNCHER", text("ssh"))
            .set_default_in_main("HYDRA_LAUNCHER_EXEC", path_of(files::RSH)),
        _ => {
            launcher
                .set_in_main("OMPI_MCA_orte_keep_fqdn_hostnames", text(true))
                .set_in_main("OMPI_MCA_orte_default_hostfile", path_of(files::HOSTFILE))
                .set_in_main("OMPI_MCA_plm_rsh_args", text(SSH_ARGS))
                .set_in_main("OMPI_MCA_orte_set_default_slots", text(slots));
            super::add_remote_shell_defaults(launcher);
            launcher
        }
    };
}
