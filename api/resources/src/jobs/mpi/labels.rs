//! Replica labels, which differ between the MPIJob versions. Labels that are the same for all
//! replicas of a role are added to the templates at admission, so they also record the job's
//! version.

use std::collections::BTreeMap;

use super::{LAUNCHER, WORKER};
use crate::jobs::kind::Job;
use crate::jobs::kind_info::KindInfo;
use crate::jobs::replica::{Replica, set_label};
use crate::jobs::roles::ReplicaSpec;

const INDEX: &str = "training.kubeflow.org/replica-index";

/// The label settings of the Launcher.
#[derive(Debug, Clone, Copy)]
pub(super) struct Launcher {
    pub(super) job_role: &'static str,
    /// Whether it counts as the first Worker.
    pub(super) is_worker: bool,
}

/// Puts the labels of a version into the templates.
pub(super) fn apply_to(
    replica_specs: &mut [ReplicaSpec<'_>],
    job: &Job<'_>,
    kind_info: &KindInfo,
    launcher: Launcher,
) {
    for replica_spec in replica_specs {
        let is_launcher = replica_spec.role == LAUNCHER;
        let labels = &mut replica_spec.pod.labels;
        labels.remove(INDEX);
        set_label(labels, "job-name", job.name);
        set_label(labels, "operator-name", kind_info.operator_name);
        if is_launcher {
            set_label(labels, "job-role", launcher.job_role);
        }
        if is_launcher && launcher.is_worker {
            set_label(labels, "replica-index", "0");
        }
    }
}

/// Sets a Worker's index label, shifted by one if the Launcher counts as the first Worker.
pub(super) fn index(replica: Replica<'_>, labels: &mut BTreeMap<String, String>) {
    let gang = replica.gang;
    if gang.role(replica.role).name.0 != WORKER {
        return;
    }
    let launcher = gang.roles.iter().find(|role| role.name.0 == LAUNCHER);
    let counted = launcher.is_some_and(|launcher| launcher.pod.labels.contains_key(INDEX));
    let index = replica.index + u32::from(counted);
    set_label(labels, "replica-index", &index.to_string());
}
