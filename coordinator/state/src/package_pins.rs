//! Keeps the replicas of a job on the same versions of packages.
//!
//! Nodes build their environments on different days. The first replica to report pins its versions.
//! If another has different ones, the gang prepares again, and now every node knows the pin.
//! A gang that has started keeps its pin, unless it gets a node whose driver cannot run its torch.

use muster_model::package_pins::{PackagePin, PackagePins};
use muster_model::{GangPhase, ReplicaId, ReplicaPhase, Severity};

use crate::draft::Draft;
use crate::{cuda, downloads};

const MAX_NAMED_PACKAGES: usize = 5;

pub(crate) fn on_reported(draft: &mut Draft<'_>, id: ReplicaId, found: &PackagePins) {
    let is_new = draft.replica(id).is_some_and(|replica| replica.phase == ReplicaPhase::Assigned);
    let gang = draft.expect_gang(id.job);
    let is_stopping = matches!(gang.phase, GangPhase::Stopping { .. });
    if !is_new || is_stopping {
        return;
    }

    let spec = &draft.expect_job(id.job).gang;
    let rank = spec.rank_name(id.rank);
    let may_prepare_again = gang.phase == GangPhase::Preparing && spec.scheduling.array.is_none();
    let has_started = gang.earlier_starts.is_some();
    // NCCL refuses ranks with different versions, and each torch brings its own.
    let must_share_older_torch = gang.paused == 0
        && cuda::has_older_driver(draft, id)
        && cuda::concurrent_gpu_replicas(draft, id.job) > 1;

    for (key, own) in found {
        let mut pins = match draft.package_pins(id.job) {
            Ok(pins) => pins,
            Err(error) => {
                let message = format!("{rank} may have other versions, because {error}.");
                return draft.event(id.job, Severity::Warning, "PackagesDiffer".into(), message);
            }
        };
        let pinned = pins.insert(key.clone(), PackagePin { is_final: false, ..own.clone() });
        if pinned.is_none() {
            draft.set_package_pins(id.job, &pins);
        }
        let Some(pinned) = pinned.filter(|pinned| !own.agrees_with(pinned)) else {
            prefer_cuda_of(draft, id, own);
            continue;
        };

        let has_other_torch = own.differences(&pinned).any(|[name, ..]| name == "torch");
        let may_replace_pin =
            may_prepare_again && (!has_started || must_share_older_torch && has_other_torch);
        // This ends, because a pin only gets older, and the next generation's reports are final.
        let is_replaced =
            may_replace_pin && own.is_older_than(&pinned) && draft.set_package_pins(id.job, &pins);
        let difference = format!("{rank} has {}", describe(own, &pinned));
        if is_replaced {
            prefer_cuda_of(draft, id, own);
        }
        if is_replaced && has_started {
            let message = format!(
                "{difference}, because its node has an older GPU driver. No other node had room, \
                 so all ranks continue with these versions."
            );
            draft.event(id.job, Severity::Warning, "PackagesDiffer".into(), message);
            return downloads::prepare_again(draft, id.job);
        }
        if is_replaced || may_prepare_again && !own.is_final {
            let message = format!("{difference}, so the nodes first install the same versions.");
            draft.event(id.job, Severity::Normal, "MatchingPackages".into(), message);
            return downloads::prepare_again(draft, id.job);
        }

        let message = format!(
            "{difference}. Give the nodes the same Python, GPU driver and package index, or name \
             versions that all of them can install."
        );
        draft.event(id.job, Severity::Warning, "PackagesDiffer".into(), message);
    }
}

fn prefer_cuda_of(draft: &mut Draft<'_>, id: ReplicaId, own: &PackagePin) {
    if let Some(major) = own.cuda {
        cuda::prefer(draft, id, major);
    }
}

fn describe(own: &PackagePin, pinned: &PackagePin) -> String {
    let mut differences = own.differences(pinned);
    let named = differences.by_ref().take(MAX_NAMED_PACKAGES);
    let named: Vec<String> =
        named.map(|[name, own, pinned]| format!("{name} {own} instead of {pinned}")).collect();
    match differences.count() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}
