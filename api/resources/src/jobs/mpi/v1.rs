//! MPIJob of `kubeflow.org/v1` (`pkg/controller.v1/mpi` of the v1 training operator).

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use muster_model::{GangSpec, JobKey, RoleIndex};

use super::files::{self, Hosts};
use super::labels::{self, Launcher};
use super::{LAUNCHER, SPECS, WORKER};
use crate::jobs::injection::{Injection, path_of, text};
use crate::jobs::kind::{Job, Kind};
use crate::jobs::kind_info::KindInfo;
use crate::jobs::replica::{Replica, set_label};
use crate::jobs::roles::{self, ReplicaSpec};
use crate::jobs::run_policy::{self, Policies};
use crate::jobs::schema::{REPLICA_SPEC, RUN_POLICY};
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::schema::{Object, Type, used};

pub(crate) struct MpiJobV1;

static KIND_INFO: KindInfo = KindInfo {
    api_version: "kubeflow.org/v1",
    kind: "MPIJob",
    plural: "mpijobs",
    singular: "mpijob",
    operator_name: "mpijob-controller",
    spec: &SPEC,
    ..KindInfo::TRAINING
};

static SPEC: Object = Object {
    name: "MPIJobSpec",
    fields: &[
        used("cleanPodPolicy", Type::Text),
        used("mainContainer", Type::Text),
        used(SPECS, Type::Map(&Type::Object(&REPLICA_SPEC))),
        used("runPolicy", Type::Object(&RUN_POLICY)),
        used("slotsPerWorker", Type::Int32),
    ],
};

impl Kind for MpiJobV1 {
    fn kind_info(&self) -> &'static KindInfo {
        &KIND_INFO
    }

    fn policies(&self, spec: &JsonCursor<'_>, findings: &mut Findings) -> Policies {
        run_policy::read_with_legacy_fields(spec, findings)
    }

    fn expand(&self, job: &Job<'_>, findings: &mut Findings) -> Option<GangSpec> {
        let mut replica_specs = super::read(job, findings);
        roles::check_counts(&job.spec.field(SPECS), &replica_specs, findings);
        let slots = super::slots(job, findings);
        let container = main_container(job, &replica_specs, findings);

        labels::apply_to(
            &mut replica_specs,
            job,
            &KIND_INFO,
            Launcher { job_role: "master", is_worker: false },
        );

        for replica_spec in &mut replica_specs {
            set_label(
                &mut replica_spec.pod.labels,
                "replica-type",
                &replica_spec.role.to_ascii_lowercase(),
            );
        }

        let has_gpus = replica_specs
            .iter()
            .any(|replica_spec| replica_spec.role == LAUNCHER && limits_gpus(replica_spec));
        let hosts = Hosts { launcher: has_gpus, ..Hosts::new(job, &replica_specs) };
        let injection = |replica_spec: &ReplicaSpec<'_>| {
            let mut injection = Injection::new();
            injection.file(files::RSH, 0o555, files::remote_shell(container));
            if replica_spec.role == LAUNCHER {
                let after = format!(" slots={slots}");
                let rsh_slots = format!(":{slots}");
                hosts.apply_to(&mut injection, &after, &rsh_slots);
                super::add_remote_shell_defaults(&mut injection);
                injection
                    .set_default_in_main("OMPI_MCA_orte_default_hostfile", path_of(files::HOSTFILE))
                    .set_default_in_main("I_MPI_HYDRA_BOOTSTRAP", text("rsh"))
                    .set_default_in_main("I_MPI_HYDRA_BOOTSTRAP_EXEC", path_of(files::RSH));
                if !has_gpus {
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

    fn label(&self, _: &JobKey, replica: Replica<'_>, labels: &mut BTreeMap<String, String>) {
        labels::index(replica, labels);
    }
}

/// The container of the Workers in which ranks start, if the job names one.
fn main_container<'m>(
    job: &Job<'m>,
    replica_specs: &[ReplicaSpec<'_>],
    findings: &mut Findings,
) -> Option<&'m str> {
    let field = job.spec.field("mainContainer");
    let name = field.nonempty()?;
    let worker = replica_specs.iter().find(|replica_spec| replica_spec.role == WORKER)?;
    if worker.pod.containers.iter().all(|container| container.name != name) {
        let known: Vec<&str> =
            worker.pod.containers.iter().map(|container| container.name.as_str()).collect();
        findings.not_supported(field.path(), name, &known);
    }
    Some(name)
}

/// Whether any container has a GPU limit. A Launcher with one also hosts ranks.
fn limits_gpus(replica_spec: &ReplicaSpec<'_>) -> bool {
    let mut limits =
        replica_spec.pod.containers.iter().flat_map(|container| container.limits.iter());
    limits.any(|(name, _)| name.0.contains("gpu"))
}
