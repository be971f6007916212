//! The call that marks a run, or gives it a note.

use muster_apiserver::{Caller, audit, status_of};
use muster_model::AccessRole;
use muster_model::run_summary::RunMark;
use muster_proto::v1 as wire;
use muster_run_records::marks::{self, MAX_NOTE_CHARS};
use muster_state::{Body, MarkRun};
use tonic::Status;

use super::api::ApiContext;
use super::apply::namespace;
use super::run_records::deleted;

pub(super) async fn change(
    context: &ApiContext,
    caller: &Caller,
    request: wire::MarkRunRequest,
) -> Result<wire::MarkRunReply, Status> {
    let wire::MarkRunRequest { run, is_marked, note } = request;
    let run = run.unwrap_or_default();
    let namespace = namespace(&run.namespace)?;
    audit::object("jobs", namespace.as_str(), &run.name);
    caller.require(AccessRole::Editor, Some(&namespace), "mark runs")?;
    let note = note.map(|note| note.trim().to_owned());
    if note.as_ref().is_some_and(|note| note.chars().count() > MAX_NOTE_CHARS) {
        let limit = format!("a note has at most {MAX_NOTE_CHARS} characters; shorten it");
        return Err(Status::invalid_argument(limit));
    }

    let (id, _) = context.find(&run.kind, &run.namespace, &run.name).await?;
    let command = context.render(move |state| {
        let job = state.job(id)?;
        Some(MarkRun { key: job.key.clone(), uid: job.uid.clone(), is_marked, note })
    });
    let body = Body::MarkRun(Box::new(command.await?.ok_or_else(deleted)?));
    context.driver.submit(None, body).await.map_err(|error| status_of(&error))?;

    let reply = context.render(move |state| {
        let job = state.job(id)?;
        let RunMark { is_marked, note } = marks::of(state, job);
        let name = if state.can_keep_run(job) {
            job.key.name.with_run(job.run_number()).to_string()
        } else {
            job.key.name.to_string()
        };
        let caveat = if is_marked { marks::caveat(state, job) } else { None };
        let warnings =
            Vec::from_iter(caveat.map(|caveat| format!("{name} is marked, but {caveat}")));
        Some(wire::MarkRunReply { name, is_marked, note, warnings })
    });
    reply.await?.ok_or_else(deleted)
}
