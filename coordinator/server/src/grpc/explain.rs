//! The `Explain` call: what a job is waiting for, and who is ahead of it.

use muster_apiserver::{
    Caller, LeaderView, Reader, array_summary, job_ref, job_summary, outlook_text,
    replica_summaries, wait_text,
};
use muster_model::finding::FindingKind;
use muster_model::{AccessRole, GangPhase, JobId, Severity};
use muster_proto::v1 as wire;
use muster_state::State;
use tonic::Status;

use super::api::ApiContext;
use super::apply;
use super::objects::encode_findings;

pub(super) async fn explain(
    context: &ApiContext,
    caller: Caller,
    request: wire::ExplainRequest,
) -> Result<wire::ExplainReply, Status> {
    let namespace = apply::namespace(&request.namespace)?;
    caller.require(AccessRole::Viewer, Some(&namespace), "explain jobs")?;
    let (id, _) = context.find(&request.kind, &request.namespace, &request.name).await?;
    let leader = LeaderView { waits: &context.pending_reasons, details: &context.preparation };
    let reply = context.read(|state| describe(state, leader, Reader::Caller(&caller), id)).await?;
    reply.ok_or_else(|| Status::not_found("the job is gone"))
}

fn describe(
    state: &State,
    leader: LeaderView<'_>,
    reader: Reader<'_>,
    id: JobId,
) -> Option<wire::ExplainReply> {
    let job = state.job(id)?;
    let gang = state.gang(id)?;
    let mut summary = job_summary(state, leader, id)?;
    summary.findings = encode_findings(state.findings(id));
    let mut reply = wire::ExplainReply {
        r#ref: Some(job_ref(&job.key, &job.uid)),
        replicas: replica_summaries(state, leader, id),
        array: array_summary(state, id),
        warnings: current_warnings(state, id),
        ..wire::ExplainReply::default()
    };

    if let Some(pending) = leader.waits.get(id) {
        reply.wait_reason = pending.cause.name().into();
        reply.wait = wait_text(state, &pending.cause, reader);
        let ahead = pending.ahead.iter().filter_map(|id| state.job(*id));
        reply.ahead = ahead
            .map(|job| {
                if reader.may_list(job) {
                    wire::JobAhead {
                        job: Some(job_ref(&job.key, &job.uid)),
                        user: job.owner.as_ref().map(|_| job.user().0).unwrap_or_default(),
                    }
                } else {
                    wire::JobAhead::default()
                }
            })
            .collect();

        // The summary is written for all readers of the namespace. This caller may see more.
        if state.is_pending(id) && !gang.is_under_repair() {
            summary.detail.clone_from(&reply.wait);
            summary.outlook = outlook_text(state, &pending, reader);
            if job.gang.request().iter().any(|(name, _)| name.is_gpu()) {
                reply.idle_notebooks = idle_notebooks(state, reader);
            }
        }
    }

    Some(wire::ExplainReply { summary: Some(summary), ..reply })
}

/// Returns the latest warnings of a running generation. They may say why it makes no progress.
fn current_warnings(state: &State, id: JobId) -> Vec<String> {
    const MAX_LISTED: usize = 5;
    let running = state.gang(id).filter(|gang| gang.phase == GangPhase::Running);
    let Some(opened) = running.and_then(|gang| gang.opened) else { return Vec::new() };

    let current = state
        .events_of(id)
        .filter(|event| event.severity == Severity::Warning && event.last >= opened)
        .filter(|event| FindingKind::named(&event.reason.0).is_none());
    let mut warnings: Vec<_> =
        current.rev().take(MAX_LISTED).map(|event| event.message.clone()).collect();
    warnings.reverse();
    warnings
}

/// Describes the idle notebooks that hold GPUs, the longest idle first.
fn idle_notebooks(state: &State, reader: Reader<'_>) -> Vec<wire::IdleNotebook> {
    const MAX_LISTED: usize = 10;
    let mut idle: Vec<_> = muster_controllers::idle_notebooks(state).collect();
    idle.sort_by_key(|notebook| std::cmp::Reverse(notebook.idle_for));
    let describe = |notebook: muster_controllers::IdleNotebook<'_>| wire::IdleNotebook {
        name: if reader.may_list(notebook.job) {
            format!("{}/{}", notebook.key.namespace, notebook.key.name)
        } else {
            String::new()
        },
        idle_ms: notebook.idle_for.0,
    };
    idle.into_iter().take(MAX_LISTED).map(describe).collect()
}
