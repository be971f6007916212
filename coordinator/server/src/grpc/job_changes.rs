//! The changes to a job that its manifest cannot express: cancelled indexes and more time.

use muster_apiserver::{
    Caller, ExtensionError, IndexNumbers, LeaderView, audit, job_summary, status_of, with_code,
};
use muster_model::{AccessRole, ErrorCode, JobId, Millis};
use muster_proto::v1 as wire;
use muster_state::{Body, CancelIndexes, State};
use tonic::{Code, Status};

use super::api::ApiContext;
use super::apply::{namespace, request_id};

pub(super) async fn cancel_indexes(
    context: &ApiContext,
    caller: &Caller,
    request: wire::CancelIndexesRequest,
) -> Result<wire::CancelIndexesReply, Status> {
    audit::detail(&request.indexes);
    let job = find(context, caller, request.job, "cancel indexes").await?;
    let select = move |state: &State| {
        let record = state.job(job).ok_or_else(|| Status::not_found("the job is gone"))?;
        let name = &record.key.name;
        let numbers = IndexNumbers::of(record).ok_or_else(|| {
            let message = format!("{name} is not an array; stop it with `muster delete {name}`");
            Status::failed_precondition(message)
        })?;
        let ranks = numbers.select(&request.indexes).map_err(|error| {
            with_code(Code::InvalidArgument, ErrorCode::NOT_FOUND, format!("{name}: {error}"))
        })?;
        let ended = ranks.difference(&state.unfinished_indexes(job));
        let reply = wire::CancelIndexesReply {
            cancelled: Some(numbers.list(&ranks.difference(&ended))),
            ended: Some(numbers.list(&ended)),
        };
        Ok::<_, Status>((ranks, reply))
    };
    let (ranks, reply) = context.render(select).await??;

    let body = Body::CancelIndexes(CancelIndexes { job, ranks, grace: None });
    let submitted = context.driver.submit(request_id(&request.request_id)?, body).await;
    submitted.map_err(|error| status_of(&error))?;
    Ok(reply)
}

pub(super) async fn extend_time_limit(
    context: &ApiContext,
    caller: &Caller,
    request: wire::ExtendTimeLimitRequest,
) -> Result<wire::ExtendTimeLimitReply, Status> {
    let extra = Millis(request.extra_ms);
    audit::detail(&extra.to_string());
    let job = find(context, caller, request.job, "extend time limits").await?;
    if extra.0 == 0 {
        return Err(Status::invalid_argument("the time to add must be more than 0"));
    }

    // The admin of a namespace cannot change the limits of its queue either.
    let is_admin = caller.has_role(AccessRole::Admin, None);
    let id = request_id(&request.request_id)?;
    let extended = context.writer.extend_time_limit(id, job, extra, is_admin).await;
    let warnings = extended.map_err(|error| match &error {
        ExtensionError::Driver(error) => status_of(error),
        ExtensionError::Gone => Status::not_found(error.to_string()),
        ExtensionError::AboveMaximum { .. } => {
            with_code(Code::PermissionDenied, ErrorCode::PERMISSION_DENIED, error.to_string())
        }
        ExtensionError::Unlimited(_)
        | ExtensionError::WholeArray(_)
        | ExtensionError::EarlyStep(_) => Status::failed_precondition(error.to_string()),
    })?;

    let leader = LeaderView { waits: &context.pending_reasons, details: &context.preparation };
    let reply = |state: &State| wire::ExtendTimeLimitReply {
        summary: job_summary(state, leader, job),
        warnings: warnings.iter().cloned().chain(signal_warning(state, job)).collect(),
    };
    context.read(reply).await
}

/// An index learns the time of its signal only when it starts.
fn signal_warning(state: &State, id: JobId) -> Option<String> {
    let spec = &state.job(id)?.gang;
    spec.parallelism?;
    state.live_replicas_of(id).next()?;
    spec.roles.iter().find_map(|role| role.pod.options().signal().ok()?)?;
    Some("the indexes that run now still get their --signal before the old limit".to_owned())
}

async fn find(
    context: &ApiContext,
    caller: &Caller,
    job: Option<wire::Ref>,
    operation: &str,
) -> Result<JobId, Status> {
    let job = job.unwrap_or_default();
    let namespace = namespace(&job.namespace)?;
    audit::object("jobs", namespace.as_str(), &job.name);
    caller.require(AccessRole::Editor, Some(&namespace), operation)?;
    Ok(context.find(&job.kind, &job.namespace, &job.name).await?.0)
}
