//! Every kind of job. A new one is a module and a line in [`JOB_KINDS`].

use std::collections::BTreeMap;

use muster_model::{GangSpec, JobKey, JobKind, Rank};

use crate::jobs::kind::Kind;
use crate::jobs::replica::Replica;
use crate::resource::Definition;

/// The kinds, in the order in which messages list them. Newer versions of a kind come first.
pub(crate) static JOB_KINDS: &[&dyn Definition] = &[
    &crate::jobs::pytorch::PyTorchJob,
    &crate::jobs::tensorflow::TfJob,
    &crate::jobs::xgboost::XgBoostJob,
    &crate::jobs::jax::JaxJob,
    &crate::jobs::paddle::PaddleJob,
    &crate::jobs::mxnet::MxJob,
    &crate::jobs::mpi::MpiJob,
    &crate::jobs::mpi::MpiJobV1,
    &crate::jobs::trainjob::TrainJob,
    &crate::jobs::job_set::JobSet,
    &crate::jobs::ray::RayJob,
    &crate::jobs::plain::BatchJob,
    &crate::jobs::plain::BarePod,
];

/// The `apiVersion` of the newest version of a kind; empty when it is not registered.
pub fn api_version_of(kind: &JobKind) -> &'static str {
    newest(kind).map_or("", |kind| kind.kind_info().api_version)
}

/// Returns a replica's labels: those of its template, overridden by those of its kind. Empty if the
/// gang has no such rank.
pub fn replica_labels(job: &JobKey, gang: &GangSpec, rank: Rank) -> BTreeMap<String, String> {
    let Some((role, index)) = gang.place(rank) else {
        return BTreeMap::new();
    };
    let mut labels = gang.role(role).pod.labels.clone();
    if let Some(kind) = newest(&job.kind) {
        kind.label(job, Replica { gang, role, index }, &mut labels);
    }
    labels
}

/// The newest version of a kind.
fn newest(kind: &JobKind) -> Option<&'static dyn Kind> {
    let mut kinds = JOB_KINDS.iter().filter_map(|definition| definition.job());
    kinds.find(|known| known.kind_info().kind == kind.0)
}
