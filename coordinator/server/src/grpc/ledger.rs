//! The `GetLedger` call: sums or lists the usage of the namespaces that the caller may view.

use muster_apiserver::Caller;
use muster_driver::Clock;
use muster_model::{AccessRole, Millis, Timestamp};
use muster_proto::v1 as wire;
use muster_state::{Grouping, Period, State, SummaryKey, UsageQuery, UsageRecord, UsageSummary};
use tonic::Status;

use super::api::ApiContext;
use super::apply;

/// The number of rows or records in one message.
const CHUNK_LENGTH: usize = 2000;
/// The longest time that can be divided into hours. It bounds the size of a report.
const MAX_HOURLY_SPAN: Millis = Millis(32 * 86_400_000);

pub(super) type Replies = tokio_stream::Iter<std::vec::IntoIter<Result<wire::LedgerReply, Status>>>;

pub(super) async fn ledger(
    context: &ApiContext,
    caller: Caller,
    request: wire::LedgerRequest,
) -> Result<Replies, Status> {
    if !request.namespace.is_empty() {
        let namespace = apply::namespace(&request.namespace)?;
        caller.require(AccessRole::Viewer, Some(&namespace), "see usage")?;
    }
    let by = grouping(&request);
    let span = Timestamp(request.until_ms.unwrap_or(u64::MAX)).min(Clock.now());
    if by.period == Some(Period::Hour) && span.since(Timestamp(request.since_ms)) > MAX_HOURLY_SPAN
    {
        return Err(Status::invalid_argument(
            "a report by hour covers at most 31 days; choose a shorter time or a longer period",
        ));
    }
    let replies = context.render(move |state| replies(state, &caller, &request, by)).await?;
    Ok(tokio_stream::iter(replies.into_iter().map(Ok).collect::<Vec<_>>()))
}

fn grouping(request: &wire::LedgerRequest) -> Grouping {
    use wire::ledger_request::Period as Wire;
    Grouping {
        period: match request.period() {
            Wire::Unspecified => None,
            Wire::Hour => Some(Period::Hour),
            Wire::Day => Some(Period::Day),
            Wire::Week => Some(Period::Week),
            Wire::Month => Some(Period::Month),
        },
        namespace: request.by_namespace,
        queue: request.by_queue,
        gpu_type: request.by_gpu_type,
        user: request.by_user,
    }
}

fn replies(
    state: &State,
    caller: &Caller,
    request: &wire::LedgerRequest,
    by: Grouping,
) -> Vec<wire::LedgerReply> {
    let is_selected = |namespace: &str| {
        (request.namespace.is_empty() || request.namespace == namespace) && caller.views(namespace)
    };
    let query = UsageQuery {
        since: Timestamp(request.since_ms),
        until: Timestamp(request.until_ms.unwrap_or(u64::MAX)),
        now: Clock.now(),
        namespaces: &is_selected,
        user: &request.user,
    };
    let empty = wire::LedgerReply::default;
    if !request.records {
        let rows: Vec<_> =
            state.usage_report(query, by).into_iter().map(|(key, sum)| row(key, sum)).collect();
        let chunks = rows.chunks(CHUNK_LENGTH);
        return chunks.map(|rows| wire::LedgerReply { rows: rows.to_vec(), ..empty() }).collect();
    }
    let records: Vec<_> = state.usage_records(query).map(|found| record(&found)).collect();
    let chunks = records.chunks(CHUNK_LENGTH);
    let chunks = chunks.map(|records| wire::LedgerReply { records: records.to_vec(), ..empty() });
    let summarized_attempts = state.summarized_attempts(query);
    chunks.chain([wire::LedgerReply { summarized_attempts, ..empty() }]).collect()
}

fn row(key: SummaryKey, sum: UsageSummary) -> wire::LedgerRow {
    wire::LedgerRow {
        period_ms: key.period.0,
        user: key.user,
        namespace: key.namespace,
        queue: key.queue,
        gpu_type: key.gpu_type,
        gpu_ms: sum.gpu_millis,
        cpu_ms: sum.cpu_millis,
        attempts: sum.attempts,
        wait_ms: sum.wait_millis,
    }
}

fn record(record: &UsageRecord) -> wire::LedgerRecord {
    wire::LedgerRecord {
        job: Some(muster_apiserver::job_ref(&record.job, &record.uid)),
        attempt: record.attempt.0,
        index: record.index,
        user: record.user.to_string(),
        queue: record.queue.as_ref().map(ToString::to_string).unwrap_or_default(),
        priority: record.priority,
        replicas: record.replicas,
        gpu_types: record.gpus.keys().cloned().collect(),
        milli_gpus: record.gpus.values().map(|used| used.milli_gpus).fold(0, u64::saturating_add),
        submitted_ms: record.submitted.0,
        queued_ms: record.queued.unwrap_or(record.start).0,
        start_ms: record.start.0,
        end_ms: record.end.0,
        gpu_ms: record.gpu_millis(),
        cpu_ms: record.cpu_millis,
        reason: record.reason.as_str().into(),
    }
}
