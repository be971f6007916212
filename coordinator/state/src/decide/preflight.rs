//! Handles the result of a gang's preflight check. If bad nodes were identified, they are cordoned
//! and the gang is rescheduled. Otherwise the gang starts, because rescheduling would choose the
//! same nodes. If those nodes computed wrong sums, the job fails instead.

use muster_model::{GangPhase, Severity};

use crate::command::{Accepted, Preflight, PreflightFinished};
use crate::draft::Draft;
use crate::lifecycle;
use crate::record::{Gang, Node};

pub(super) fn decide(draft: &mut Draft<'_>, result: &PreflightFinished) -> Accepted {
    let job = result.job;
    let awaits_result = |gang: &&Gang| {
        gang.awaits_preflight && gang.fence() == result.fence && gang.phase == GangPhase::Preparing
    };
    let Some(gang) = draft.gang(job).filter(awaits_result).cloned() else { return Accepted::Done };
    draft.set_gang(job, Some(Gang { awaits_preflight: false, ..gang }));
    let severity =
        if result.outcome == Preflight::Passed { Severity::Normal } else { Severity::Warning };
    draft.event(job, severity, "Preflight".into(), format!("Preflight: {}.", result.message));
    if let Preflight::Bad(nodes) = &result.outcome {
        for id in nodes {
            if let Some(node) = draft.node(*id).filter(|node| node.cordoned.is_none()).cloned() {
                draft.set_node(*id, Some(Node { cordoned: Some(draft.now), ..node }));
            }
        }
        lifecycle::evict(draft, job, "nodes that failed the preflight are cordoned".into(), None);
    }
    if result.outcome == Preflight::WrongSums {
        let message = "the preflight computed wrong sums and cannot tell on which node; run \
                       `muster nodes check` with three or more nodes";
        lifecycle::fail(draft, job, message.into());
    }
    lifecycle::settle(draft, job);
    Accepted::Done
}
