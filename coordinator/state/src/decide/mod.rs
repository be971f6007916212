//! The leader's handling of commands, with one file per command.

mod add_member;
mod announce_member;
mod cancel_indexes;
mod cordon_node;
mod create_job;
mod cut_off;
mod delete_job;
mod evict_gang;
mod extend_array;
mod hardware;
mod label_node;
mod maintenance_window;
mod member_left;
mod node_faults;
mod node_members;
mod object;
mod preflight;
mod reconcile;
mod register_node;
mod remove_member;
mod remove_node;
mod report_replicas;
mod retention;
mod revoke;
mod schedule;
mod taint_node;
mod tick;
mod time_limit;
mod token;
mod unreachable_node;
mod update_job;

use muster_model::{JobId, MemberId, NodeId, Reason};

pub(crate) use self::reconcile::delete_all;
use crate::change::Changes;
use crate::command::{Accepted, Apply, Body, Command, Decision, Reply};
use crate::data;
use crate::draft::Draft;
use crate::earlier_runs;
use crate::encryption;
use crate::findings;
use crate::people;
use crate::policy::Policy;
use crate::quorum;
use crate::record::{Node, RequestRecord};
use crate::restore;
use crate::routes;
use crate::state::State;
use crate::training;

/// Validates a command against the state and returns the reply and the changes to commit.
///
/// This function is total and deterministic, and does not modify the state.
pub fn decide(state: &State, policy: &Policy, command: &Command) -> Decision {
    let mut draft = Draft::new(state, policy, command.at);
    if let Some(record) = command.request.and_then(|request| draft.request(request)) {
        let reply = Reply::Accepted(replayed_reply(&command.body, record));
        return Decision { reply, changes: Changes::default() };
    }
    match dispatch(&mut draft, &command.body) {
        Ok(accepted) => {
            if let Some(request) = command.request {
                let (jobs, member) = affected(&accepted);
                draft.record_request(request, jobs, member);
            }
            Decision { reply: Reply::Accepted(accepted), changes: draft.finish() }
        }
        Err(reason) => Decision { reply: Reply::Rejected(reason), changes: Changes::default() },
    }
}

fn dispatch(draft: &mut Draft<'_>, body: &Body) -> Result<Accepted, Reason> {
    match body {
        Body::Apply(manifests) => {
            let ids = manifests.iter().map(|manifest| apply(draft, manifest));
            let ids: Result<Vec<Option<JobId>>, Reason> = ids.collect();
            Ok(Accepted::Applied(ids?.into_iter().flatten().collect()))
        }
        Body::DeleteJob(delete) => delete_job::decide(draft, delete),
        Body::KeepRun(job) => earlier_runs::keep(draft, *job),
        Body::CancelIndexes(cancel) => cancel_indexes::decide(draft, cancel),
        Body::ExtendTimeLimit(extend) => time_limit::extend(draft, extend),
        Body::Schedule(action) => schedule::decide(draft, action),
        Body::ReportReplicas(reports) => Ok(report_replicas::decide(draft, reports)),
        Body::Judge(judgement) => Ok(findings::decide(draft, judgement)),
        Body::WarnUnobserved(job) => Ok(findings::warn_unobserved(draft, *job)),
        Body::WarnNotAutoResumed(job) => {
            crate::auto_resume::warn_if_unused(draft, *job);
            Ok(Accepted::Done)
        }
        Body::WarnLostSteps { job, reached, restarted_at } => {
            crate::auto_resume::report_lost_steps(draft, *job, *reached, *restarted_at);
            Ok(Accepted::Done)
        }
        Body::RegisterNode(register) => register_node::decide(draft, register),
        Body::NodeMembers(update) => Ok(node_members::decide(draft, update)),
        Body::CutOff(cut) => Ok(cut_off::decide(draft, cut)),
        Body::NodeUnreachable(node) => Ok(unreachable_node::decide(draft, node)),
        Body::RemoveNode(remove) => remove_node::decide(draft, remove),
        Body::CordonNode(cordon) => cordon_node::decide(draft, cordon),
        Body::LabelNode(label) => label_node::decide(draft, label),
        Body::RecordCode(command) => {
            draft.record_code(command);
            Ok(Accepted::Done)
        }
        Body::MarkRun(command) => draft.mark_run(command).map(|()| Accepted::Done),
        Body::TaintNode(taint) => taint_node::decide(draft, taint),
        Body::StopIdle(job, fence) => Ok(crate::finishing::stop_idle(draft, *job, *fence)),
        Body::EvictGang(evict) => evict_gang::decide(draft, evict),
        Body::AnnounceMember(announce) => announce_member::decide(draft, announce),
        Body::AddMember(add) => add_member::decide(draft, add),
        Body::RemoveMember(remove) => remove_member::decide(draft, remove),
        Body::MemberLeft(left) => Ok(member_left::decide(draft, left)),
        Body::CreateToken(create) => token::create(draft, create),
        Body::RemoveToken(remove) => token::remove(draft, remove),
        Body::UseToken(used) => token::use_once(draft, used),
        Body::Person(command) => people::commands::decide(draft, command),
        Body::Revoke(revoke) => Ok(revoke::decide(draft, revoke)),
        Body::PutObject(put) => object::put(draft, put),
        Body::DeleteObject(delete) => object::delete(draft, delete),
        Body::PutStatus(put) => object::put_status(draft, put),
        Body::Reconcile(reconcile) => reconcile::decide(draft, reconcile),
        Body::Collect(collect) => Ok(reconcile::collect(draft, collect)),
        Body::DeleteAll(targets) => Ok(reconcile::delete_all(draft, targets)),
        Body::RequestCheckpoint(job) => {
            training::request_checkpoint(draft, *job).map(|()| Accepted::Done)
        }
        Body::RemoveCheckpoints(remove) => {
            training::remove_checkpoints(draft, remove.job, &remove.checkpoints)
                .map(|()| Accepted::Done)
        }
        Body::PinCheckpoint(pin) => training::pin_checkpoint(draft, pin).map(|()| Accepted::Done),
        Body::PreflightFinished(preflight) => Ok(preflight::decide(draft, preflight)),
        Body::NodesMeasured(measured) => Ok(hardware::measured(draft, measured)),
        Body::NodeFaults(report) => Ok(node_faults::decide(draft, report)),
        Body::NodeTopology(report) => Ok(hardware::topology(draft, report)),
        Body::ChangeQuorum(change) => quorum::decide(draft, change),
        Body::Scale(scale) => routes::scale(draft, scale),
        Body::AnnounceGateway(announce) => routes::announce_gateway(draft, announce),
        Body::ArchiveJobs(jobs) => Ok(retention::archive(draft, jobs)),
        Body::Expire(expire) => Ok(retention::expire(draft, expire)),
        Body::Restore(command) => Ok(restore::decide(draft, *command)),
        Body::SkipAccounts(id) => Ok(restore::skip_accounts(draft, *id)),
        Body::SetTime(time) => {
            draft.set_time(*time);
            Ok(Accepted::Done)
        }
        Body::Data(command) => data::decide(draft, command),
        Body::Encryption(command) => encryption::decide(draft, command),
        Body::Migrate => Ok(crate::migration::decide(draft)),
        Body::Tick => Ok(tick::decide(draft)),
    }
}

/// Applies one manifest. Returns the job's id if the manifest describes a job.
fn apply(draft: &mut Draft<'_>, manifest: &Apply) -> Result<Option<JobId>, Reason> {
    match manifest {
        Apply::Create(create) => create_job::decide(draft, create).map(Some),
        Apply::KeepRun(job) => earlier_runs::keep(draft, *job).map(|_| None),
        Apply::Update(update) => update_job::decide(draft, update).map(Some),
        Apply::PutObject(put) => object::put(draft, put).map(|_| None),
    }
}

/// Checks that a job still exists, has not ended, and is not being deleted.
fn check_unfinished(draft: &Draft<'_>, id: JobId) -> Result<(), Reason> {
    let job = draft.job(id).ok_or_else(|| schedule::stale(format!("job {id} is gone")))?;
    if job.deleting.is_some() {
        return Err(Reason::BeingDeleted { job: job.key.clone() });
    }
    if draft.expect_status(id).phase.is_final() {
        return Err(Reason::Finished { job: job.key.clone() });
    }
    Ok(())
}

/// Looks up a node by name.
fn named_node(draft: &Draft<'_>, name: &str) -> Result<(NodeId, Node), Reason> {
    let found = draft.base.node_id(name).and_then(|id| Some((id, draft.node(id)?.clone())));
    found.ok_or_else(|| Reason::NodeNotFound { node: name.to_owned() })
}

/// Rebuilds the reply for a retry of a request that was already accepted.
fn replayed_reply(body: &Body, record: &RequestRecord) -> Accepted {
    match (body, &record.jobs[..], record.member) {
        (Body::Apply(_), jobs, _) => Accepted::Applied(jobs.to_vec()),
        (Body::DeleteJob(_), [job], _) => Accepted::Deleted(*job),
        (_, _, Some(member)) => Accepted::Member(member),
        _ => Accepted::Done,
    }
}

/// Returns the jobs or the member to record for a request, so that a retry gets the same reply.
fn affected(accepted: &Accepted) -> (Vec<JobId>, Option<MemberId>) {
    match accepted {
        Accepted::Applied(jobs) => (jobs.clone(), None),
        Accepted::Deleted(job) => (vec![*job], None),
        Accepted::Member(member) => (Vec::new(), Some(*member)),
        _ => (Vec::new(), None),
    }
}
