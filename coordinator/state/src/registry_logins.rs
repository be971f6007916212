//! Lets a job wait for a new login after a registry has refused the old one.

use muster_model::{Millis, ReplicaId, Timestamp};
use serde::{Deserialize, Serialize};

use crate::draft::Draft;
use crate::{downloads, lifecycle};

/// A login that is refused this soon after a submission is taken to be wrong, not expired.
const NEW_JOB_AGE: Millis = Millis(60_000);
/// The job holds its nodes meanwhile, and registries answer a misspelled image in the same way.
const MAX_WAIT: Millis = Millis(12 * 3_600_000);
/// Agents try every five minutes. After a longer gap, the job has run or has held no nodes.
const MAX_GAP: Millis = Millis(30 * 60_000);

/// An uninterrupted series of refusals.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusedLogins {
    pub first: Timestamp,
    pub latest: Timestamp,
}

/// Queues a gang or an index again, so that it reads its Secrets again. Its agent paces this.
/// Returns false if the refusal counts as a failure instead.
pub(crate) fn try_again(draft: &mut Draft<'_>, id: ReplicaId, refusal: &str) -> bool {
    if !may_have_outlived_login(draft, id) || record_refusal(draft, id) >= MAX_WAIT {
        return false;
    }

    let reason = format!(
        "it waits for a new login in its imagePullSecrets or on the node, because {refusal}"
    );
    lifecycle::evict_unstarted(draft, id, reason);
    true
}

/// Whether a job has waited or run. A new one fails instead, so that its submitter sees the error.
/// A service restarts anyway.
fn may_have_outlived_login(draft: &Draft<'_>, id: ReplicaId) -> bool {
    let job = draft.expect_job(id.job);
    let has_started_before =
        draft.replica(id).is_some_and(|replica| replica.fence.generation.0 > 1);
    !job.gang.is_service() && (has_started_before || draft.now.since(job.created) >= NEW_JOB_AGE)
}

/// Returns how long the job has waited.
fn record_refusal(draft: &mut Draft<'_>, id: ReplicaId) -> Millis {
    let latest = draft.now;
    let earlier = draft.expect_gang(id.job).downloads.refused_logins;
    let first =
        earlier.filter(|it| latest.since(it.latest) <= MAX_GAP).map_or(latest, |it| it.first);
    let refused = Some(RefusedLogins { first, latest });
    downloads::edit(draft, id.job, |downloads| downloads.refused_logins = refused);
    latest.since(first)
}
