//! Keeps the replicas of a job on the same downloads, and its GPUs free while they run.
//!
//! Only a node knows whether it has the files, so a gang is first placed as usual. If a download
//! takes long, the gang prepares once more on the same nodes, without their resources. It is then
//! queued again, and prefers these nodes.

use muster_model::downloads::{DownloadMode, DownloadOrder, DownloadPins};
use muster_model::{
    AfterStop, Exit, ExitStatus, GangPhase, Generation, JobId, JobPhase, NodeId, NodeName, PodSpec,
    ReplicaId, ReplicaPhase, RoleSpec, Severity,
};
use serde::{Deserialize, Serialize};

use crate::draft::Draft;
use crate::lifecycle;
use crate::own_checkpoints::takes_turns;
use crate::record::{Gang, Job};
use crate::registry_logins::RefusedLogins;
use crate::state::State;

/// How many nodes with the pinned content are remembered.
const MAX_HOLDERS: usize = 4;

/// The state of a gang's downloads.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Downloads {
    pub mode: DownloadMode,
    /// The sorted nodes that have downloaded for the current step without holding resources.
    pub prepared_nodes: Vec<NodeId>,
    /// See [`DownloadOrder::spent_generations`].
    pub spent_generations: u32,
    /// The content that the first ready replica has got.
    pub pins: DownloadPins,
    /// The nodes that have most recently reported this content, the latest last.
    pub holders: Vec<NodeId>,
    /// The generation after which the job was told to read its sources again.
    pub refreshed_after: Option<Generation>,
    /// When registries have refused the login for its images.
    pub refused_logins: Option<RefusedLogins>,
}

impl Downloads {
    /// Whether the gang is placed only to download.
    pub(crate) fn is_released(&self) -> bool {
        self.mode == DownloadMode::Released
    }
}

pub(crate) fn edit(draft: &mut Draft<'_>, job: JobId, change: impl FnOnce(&mut Downloads)) {
    let mut gang = draft.expect_gang(job).clone();
    change(&mut gang.downloads);
    draft.set_gang(job, Some(gang));
}

fn nodes_of(draft: &Draft<'_>, job: JobId) -> Vec<NodeId> {
    let ids = draft.replica_ids(job).into_iter();
    let mut nodes: Vec<NodeId> = ids.filter_map(|id| Some(draft.replica(id)?.node)).collect();
    nodes.sort_unstable();
    nodes.dedup();
    nodes
}

/// Returns the mode of the generation that `gang` is about to prepare.
pub(crate) fn next_mode(draft: &Draft<'_>, id: JobId, gang: &Gang) -> DownloadMode {
    if gang.downloads.mode == DownloadMode::Releasing {
        return DownloadMode::Released;
    }
    let job = draft.expect_job(id);
    let roles = &job.gang.roles;
    let may_download = |pod: &PodSpec| {
        let reads_claim = pod.claims().keys().any(|claim| !pod.may_write_claim(claim));
        (!pod.is_service() || pod.is_notebook()) && (reads_claim || pod.models().next().is_some())
    };
    // A restart must not lose its place, and a preemptor would need victims a second time.
    let may_release = roles.iter().any(|role| may_download(&role.pod))
        && roles.iter().any(RoleSpec::uses_gpus)
        && gang.earlier_starts.is_none()
        && gang.nomination.is_none()
        && gang.downloads.prepared_nodes.is_empty()
        && job.gang.scheduling.array.is_none()
        && !takes_turns(job);
    if may_release { DownloadMode::MayRelease } else { DownloadMode::Hold }
}

/// Stops a gang of which a replica has given up a slow download.
pub(crate) fn release(draft: &mut Draft<'_>, job: JobId) {
    let gang = draft.expect_gang(job);
    if gang.phase != GangPhase::Preparing || gang.downloads.mode != DownloadMode::MayRelease {
        return;
    }
    edit(draft, job, |downloads| downloads.mode = DownloadMode::Releasing);
    let message = "Its GPUs are free for other jobs until its nodes have the mounted files.";
    draft.event(job, Severity::Normal, "Downloading".into(), message.to_owned());
    prepare_again(draft, job);
}

/// Replaces a generation that has not opened. This does not count as a restart.
pub(crate) fn prepare_again(draft: &mut Draft<'_>, job: JobId) {
    edit(draft, job, |downloads| downloads.spent_generations += 1);
    lifecycle::stop(draft, job, AfterStop::Resize);
}

/// Queues a gang whose nodes have all finished downloading.
pub(crate) fn finish(draft: &mut Draft<'_>, job: JobId) {
    let nodes = nodes_of(draft, job);
    edit(draft, job, |downloads| {
        downloads.prepared_nodes = nodes;
        downloads.spent_generations += 1;
    });
    lifecycle::set_job_phase(draft, job, JobPhase::Queued);
    lifecycle::stop(draft, job, AfterStop::Requeue);
}

/// Pins what a ready replica has downloaded. Returns the phase that it has instead, if others have
/// got different files.
pub(crate) fn pin(
    draft: &mut Draft<'_>,
    id: ReplicaId,
    found: &DownloadPins,
) -> Option<ReplicaPhase> {
    let node = draft.replica(id).filter(|replica| replica.phase == ReplicaPhase::Assigned)?.node;
    let mut pins = draft.expect_gang(id.job).downloads.pins.clone();
    let pods = draft.expect_job(id.job).gang.roles.iter().map(|role| &role.pod);
    for key in pods.flat_map(PodSpec::models).filter_map(|model| model.pin_key()) {
        let Some(own) = found.get(&key) else { continue };
        let pinned = pins.entry(key).or_insert_with(|| own.clone());
        if pinned.digest != own.digest {
            let reason = format!(
                "{} changed while the nodes downloaded it: this one has {own}, and another {pinned}",
                own.uri
            );
            let status = ExitStatus::StartFailed { reason, permanent: false, cause: None };
            let exit = Exit { status, after_stop: false, message: None };
            return Some(ReplicaPhase::Exited { exit, at: draft.now });
        }
    }
    edit(draft, id.job, |downloads| {
        downloads.pins = pins;
        downloads.holders.retain(|holder| *holder != node);
        downloads.holders.push(node);
        if downloads.holders.len() > MAX_HOLDERS {
            downloads.holders.remove(0);
        }
    });
    None
}

/// Makes the next start of a job read its sources again.
pub(crate) fn refresh(draft: &mut Draft<'_>, job: JobId) {
    let gang = draft.expect_gang(job);
    if gang.downloads.pins.is_empty() {
        return;
    }
    let refreshed_after = Some(gang.generation);
    edit(draft, job, |downloads| {
        downloads.pins.clear();
        downloads.holders.clear();
        downloads.refreshed_after = refreshed_after;
    });
}

impl State {
    pub(crate) fn download_order(&self, job: &Job, pod: &PodSpec, node: NodeId) -> DownloadOrder {
        let Some(Gang { downloads, .. }) = self.gang(job.id) else {
            return DownloadOrder::default();
        };
        let others = downloads.holders.iter().filter(|holder| **holder != node);
        let holder = others.filter_map(|id| self.node(*id)).rfind(|node| node.answers_agents());
        DownloadOrder {
            mode: downloads.mode,
            pins: downloads.pins.clone(),
            packages: self.package_pins(job.id),
            holder: holder.map(|node| node.peer_address.clone()),
            claims: self.sources_of_claims(job, pod, node),
            spent_generations: downloads.spent_generations,
        }
    }

    /// See [`muster_model::ModelSource::revision`].
    pub(crate) fn download_revision(&self, job: &Job) -> String {
        match self.gang(job.id).and_then(|gang| gang.downloads.refreshed_after) {
            Some(generation) => format!("{}.{generation}", job.uid),
            None => job.uid.to_string(),
        }
    }

    /// The nodes on which a waiting gang would have to download again.
    pub(crate) fn nodes_without_downloads(&self, gang: &Gang) -> Vec<NodeName> {
        let prepared = &gang.downloads.prepared_nodes;
        // A gang that avoided all nodes would return to the one on which it keeps failing.
        let has_left_a_node = !gang.health.avoided_nodes.is_empty();
        if prepared.is_empty() || has_left_a_node || gang.phase != GangPhase::Waiting {
            return Vec::new();
        }
        let others =
            self.tables().nodes.iter().filter(|(id, _)| prepared.binary_search(id).is_err());
        others.map(|(_, node)| node.name.clone()).collect()
    }
}
