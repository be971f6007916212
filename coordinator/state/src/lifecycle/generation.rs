//! Starts generations: all replicas prepare, and they start together once every one is ready.

use muster_model::downloads::DownloadMode;
use muster_model::{
    AfterStop, Content, Fence, GangPhase, JobId, MissingRef, Peer, ReplicaPhase, Slot,
};

use super::{placement, repair, set_gang_phase, stop};
use crate::contents;
use crate::data;
use crate::downloads;
use crate::draft::Draft;
use crate::encryption::protect_contents;
use crate::outputs;
use crate::record::{
    EarlierStarts, OpenRendezvous, Replica, RoleTally, Survivor, TimerKind, replica_id,
};
use crate::training;

/// Returns the ConfigMap and Secret data for a gang's next generation.
///
/// # Errors
/// The missing references, which prevent the generation from starting.
pub(crate) fn next_contents(
    draft: &Draft<'_>,
    job: JobId,
) -> Result<Vec<Content>, Vec<MissingRef>> {
    contents::contents(draft.expect_job(job), |key| draft.object(key))
}

/// Orders every replica of a placed gang to prepare for the next generation.
pub(crate) fn prepare_generation(draft: &mut Draft<'_>, job: JobId, contents: Vec<Content>) {
    if !contents.is_empty() {
        let contents = protect_contents(draft, job, contents);
        draft.set_contents(job, Some(contents));
    }

    // A stored job may have reserved no id.
    let namespace = draft.expect_job(job).key.namespace.clone();
    draft.reserve_namespace_account(&namespace);
    let spec = draft.expect_job(job).gang.clone();
    let mut gang = draft.expect_gang(job).clone();
    let used = draft.training(job).and_then(training::Training::used_generation);
    gang.generation = gang.generation.max(used.unwrap_or_default()).next();
    if let Some(latest) = gang.opened.take() {
        let first = gang.earlier_starts.map_or(latest, |earlier| earlier.first);
        gang.earlier_starts = Some(EarlierStarts { first, latest });
    }
    gang.rendezvous = None;
    gang.failure = None;
    gang.stop_grace = None;
    gang.health.fault = None;
    gang.health.is_vacating = false;
    gang.health.leaving = None;
    gang.downloads.mode = downloads::next_mode(draft, job, &gang);
    let holds_resources = !gang.downloads.is_released();
    gang.tally = vec![RoleTally::default(); spec.roles.len()];

    let fence = Fence { attempt: gang.attempt, generation: gang.generation };
    for id in draft.replica_ids(job) {
        let old = draft.replica(id).expect("replica_ids lists replicas that exist").clone();
        let tally = &mut gang.tally[old.role.0];
        if placement::stays_succeeded(&spec, &old) {
            tally.succeeded += 1;
            continue;
        }
        let replica = match old.survivor {
            Survivor::Paused => Replica { adopted_fence: Some(fence), ..old },
            _ => Replica { holds_resources, ..Replica::assigned(old.role, old.slot(), fence) },
        };
        *tally.slot(&replica.phase) += 1;
        draft.set_replica(id, Some(replica));
    }

    draft.set_gang(job, Some(gang));
    set_gang_phase(draft, job, GangPhase::Preparing);
    track_nodes(draft, job);
    outputs::record(draft, job, &draft.replica_ids(job), false);
    training::on_generation_preparing(draft, job);
}

/// Notes whether a job with a sent folder has left a node, whose copy of the folder clients can
/// then no longer read.
fn track_nodes(draft: &mut Draft<'_>, job: JobId) {
    let mut roles = draft.expect_job(job).gang.roles.iter();
    if !roles.any(|role| role.pod.options().folder().is_some()) {
        return;
    }
    let replicas = draft.replica_ids(job).into_iter();
    let mut nodes: Vec<_> = replicas.filter_map(|id| Some(draft.replica(id)?.node)).collect();
    nodes.sort_unstable();
    nodes.dedup();
    let mut status = draft.expect_status(job).clone();
    if draft.expect_gang(job).generation.0 == 1 {
        status.constant_nodes = nodes;
    } else if status.constant_nodes != nodes {
        status.constant_nodes.clear();
    }
    draft.set_status(job, Some(status));
}

/// Opens the generation: the addresses are final and every replica starts.
pub(super) fn open(draft: &mut Draft<'_>, job: JobId) {
    data::adopt_claims(draft, job);
    let leader = draft
        .replica(replica_id(job, muster_model::Rank(0)))
        .expect("a gang has at least one replica");
    let ports = match leader.phase {
        ReplicaPhase::Ready { store_port, free_port } => (store_port, free_port),
        _ => (None, None),
    };
    let leader_address =
        draft.node(leader.node).map(|node| node.address.clone()).unwrap_or_default();
    let (store_port, free_port) = ports;
    let peers = peers(draft, job);
    let mut gang = draft.expect_gang(job).clone();
    gang.opened = Some(draft.now);
    gang.rendezvous = Some(OpenRendezvous { leader_address, store_port, free_port, peers });
    draft.set_gang(job, Some(gang));
    set_gang_phase(draft, job, GangPhase::Running);
    outputs::record(draft, job, &draft.replica_ids(job), true);
    draft.record_opened_generation(job);
    draft.record_rivals(job);
    training::on_generation_opened(draft, job);
}

/// Returns the address of every replica, if the gang needs them.
fn peers(draft: &Draft<'_>, job: JobId) -> Vec<Vec<Peer>> {
    let spec = &draft.expect_job(job).gang;
    let mut roles = Vec::new();
    // With limited parallelism, replicas are independent and need no peers.
    if !spec.sends_peer_addresses() || spec.parallelism.is_some() {
        return roles;
    }
    roles.resize_with(spec.roles.len(), Vec::new);
    for (rank, role, _) in spec.ranks() {
        let replica = draft.replica(replica_id(job, rank)).expect("a placed gang is whole");
        let address = draft.node(replica.node).map(|node| node.address.clone());
        let port = match replica.phase {
            ReplicaPhase::Ready { free_port, .. } => free_port,
            _ => None,
        };
        roles[role.0].push(Peer { address: address.unwrap_or_default(), port });
    }
    roles
}

/// Restarts a stopped gang on its nodes. If it needs other nodes too, it waits for the scheduler.
pub(crate) fn restart_now(draft: &mut Draft<'_>, job: JobId) {
    draft.cancel_timer(job, TimerKind::Backoff);
    let preemption = draft.expect_gang(job).preemption.as_ref();
    if preemption.is_some_and(|preemption| preemption.ranks.is_empty()) {
        return stop(draft, job, AfterStop::Requeue);
    }
    // Release the placement to other jobs while a referenced object is missing.
    let Ok(contents) = next_contents(draft, job) else {
        return stop(draft, job, AfterStop::Requeue);
    };
    let mode = draft.expect_gang(job).downloads.mode;
    let is_downloading = matches!(mode, DownloadMode::Releasing | DownloadMode::Released);
    if is_downloading || draft.expect_job(job).gang.parallelism.is_some() {
        return if placement::is_usable(draft, job) {
            prepare_generation(draft, job, contents);
        } else {
            stop(draft, job, AfterStop::Requeue);
        };
    }
    let Some(kept) = repair::kept_slots(draft, job) else {
        return stop(draft, job, AfterStop::Requeue);
    };
    match kept.into_iter().collect::<Option<Vec<Slot>>>() {
        Some(slots) => restart_on(draft, job, &slots, contents),
        None => repair::begin(draft, job),
    }
}

/// Restarts a stopped gang on `slots`.
pub(crate) fn restart_on(
    draft: &mut Draft<'_>,
    job: JobId,
    slots: &[Slot],
    contents: Vec<Content>,
) {
    draft.cancel_timer(job, TimerKind::Backoff);
    // Surviving replicas cannot change their rank or world size.
    if draft.expect_gang(job).paused > 0 && slots.len() as u32 != draft.expect_job(job).gang.size()
    {
        return stop(draft, job, AfterStop::Resize);
    }
    placement::move_to(draft, job, slots);
    prepare_generation(draft, job, contents);
}
