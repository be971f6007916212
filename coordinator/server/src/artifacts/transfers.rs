//! Tells agents where the inputs of their steps are, and gives artifacts a second copy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_apiserver::{Caller, caller};
use muster_driver::Driver;
use muster_kinds::pipelines::{RUNS, RunStatus};
use muster_kinds::{ResourceStatus as _, UnreadableStatus};
use muster_model::{JobPhase, MetricsSource, NodeId, Rank, ReplicaId, Uid};
use muster_pipelines::{StepFolder, listed_folder};
use muster_proto::v1 as wire;
use muster_proto::v1::input_location::Location;
use muster_sessions::{AgentCalls, FolderSurvey, Missing};
use muster_state::{Job, State};
use tonic::{Request, Status};

/// Bounds the size of a question, and how many archived jobs are unpacked at a time.
const FOLDERS_PER_SURVEY: usize = 256;

/// Answers an agent that prepares a step.
pub(crate) async fn locate_inputs(
    driver: &Driver,
    calls: &Arc<AgentCalls>,
    request: Request<wire::LocateInputsRequest>,
) -> Result<wire::LocateInputsReply, Status> {
    let caller = caller(&request)?;
    let wire::LocateInputsRequest { replica, inputs } = request.into_inner();
    let inputs = inputs.unwrap_or_default();
    // The agent got its order from this state, or asks again.
    let state = Arc::clone(&driver.states().borrow());
    let (job, node) = replica
        .and_then(|replica| find_replica(&state, &replica, &caller))
        .ok_or_else(|| Status::not_found("the node has no such replica"))?;

    // The namespace is the job's own, whatever its manifest names as inputs.
    let namespace = job.key.namespace.as_str();
    let mut own = FolderSurvey::new(calls, &state, namespace, []);
    own.insert(node, inputs.clone());
    let mut folders: Vec<StepFolder<'_>> =
        inputs.folders.keys().filter_map(|path| StepFolder::parse(path)).collect();
    folders.retain(|folder| may_travel(&state, *folder, job) && !own.has_original(node, *folder));

    let lacking = folders.iter().copied().filter(|folder| !own.has_copy(node, *folder));
    let mut survey = FolderSurvey::new(calls, &state, namespace, lacking);
    survey.insert(node, inputs.clone());
    survey.search().await;

    let mut reply = wire::LocateInputsReply::default();
    for folder in folders.into_iter().filter(|folder| !survey.has_original(node, *folder)) {
        let location = match survey.transfer(folder) {
            Ok(transfer) => Location::Copy(transfer),
            // The step itself finds out whether the path exists.
            Err(Missing::Unknown) => continue,
            Err(missing @ (Missing::Unreachable(_) | Missing::Unconfirmed(_))) => {
                Location::Unreachable(missing.to_string())
            }
            Err(missing) => Location::Lost(missing.to_string()),
        };
        let location = wire::InputLocation { location: Some(location) };
        reply.folders.insert(folder.path.to_owned(), location);
    }
    Ok(reply)
}

/// Returns the job and the node of a replica. An agent may act only for the ranks on its own node.
fn find_replica<'s>(
    state: &'s State,
    source: &wire::ExecSource,
    caller: &Caller,
) -> Option<(&'s Job, NodeId)> {
    let job = state.job_by_uid(&Uid(source.job_uid.clone()))?;
    let replica = state.replica(ReplicaId { job, rank: Rank(source.rank) })?;
    if let Caller::Agent { node, .. } = caller
        && state.node(replica.node)?.name.as_str() != node
    {
        return None;
    }
    Some((state.job(job)?, replica.node))
}

/// Returns whether `consumer` may get a copy of a folder.
fn may_travel(state: &State, folder: StepFolder<'_>, consumer: &Job) -> bool {
    let Some(id) = state.job_by_uid(&Uid(folder.step.to_owned())) else { return true };
    let (Some(producer), Some(status)) = (state.job(id), state.status(id)) else { return false };

    // Outside the claim, the folders above the step's may be private to its account.
    let account = |job: &Job| if job.runs_as_owner { job.owner.clone() } else { None };
    let may_read = folder.in_claim().is_some() || account(producer) == account(consumer);
    producer.key.namespace == consumer.key.namespace && may_read && status.phase.is_final()
}

/// Gives node `to` a copy of the folder of each step that has succeeded on node `from`, and returns
/// how many it has copied.
///
/// # Errors
/// Names the first folder that could not be copied.
pub(crate) async fn copy_from_node(
    calls: &Arc<AgentCalls>,
    state: &State,
    from: NodeId,
    to: NodeId,
) -> Result<usize, String> {
    let mut copied = 0;
    for (namespace, paths) in folders_in_use(state).map_err(|error| error.to_string())? {
        let folders: Vec<_> = paths.iter().filter_map(|path| StepFolder::parse(path)).collect();
        for batch in folders.chunks(FOLDERS_PER_SURVEY) {
            let state = state.clone();
            let mut survey = FolderSurvey::new(calls, &state, namespace, batch.iter().copied());
            survey.ask_all().await;

            for folder in batch.iter().filter(|folder| needs_copy(&survey, **folder, from, to)) {
                let copy = survey.copy_to(to, *folder).await;
                copy.map_err(|error| format!("{} cannot be copied: {error}", folder.path))?;
                copied += 1;
            }
        }
    }
    Ok(copied)
}

fn needs_copy(survey: &FolderSurvey<'_>, folder: StepFolder<'_>, from: NodeId, to: NodeId) -> bool {
    let has_all = |node| survey.has_copy(node, folder) || survey.has_original(node, folder);
    let is_there = survey.writers(folder).contains(&from) || has_all(from);
    let is_gone = matches!(
        survey.transfer(folder),
        Err(Missing::Deleted(_) | Missing::NodeRemoved | Missing::Unknown)
    );
    is_there && !has_all(to) && !is_gone
}

/// Returns, by namespace, the folders of the steps that have succeeded in any run. The job of such
/// a step may be archived, or be gone if the run took it from the cache.
fn folders_in_use(state: &State) -> Result<BTreeMap<&str, BTreeSet<String>>, UnreadableStatus> {
    let mut by_namespace: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for (key, run) in state.objects_of(RUNS) {
        let paths = by_namespace.entry(key.namespace.as_str()).or_default();
        let cached = RunStatus::read(key, run.status.as_deref())?.cached;
        paths.extend(cached.into_values().map(|result| result.folder));

        let Some(steps) = state.owned_index(&run.uid) else { continue };
        for id in steps.jobs(JobPhase::Succeeded) {
            // The copy drops the job that it unpacks.
            let state = state.clone();
            paths.extend(state.job(id).and_then(folder_of).map(|folder| folder.path.to_owned()));
        }
    }
    Ok(by_namespace)
}

/// Returns the output folder of a job that is a pipeline step.
fn folder_of(job: &Job) -> Option<StepFolder<'_>> {
    let MetricsSource::Files { paths, .. } = &job.gang.metrics.as_ref()?.source else {
        return None;
    };
    StepFolder::parse(listed_folder(paths)?).filter(|folder| folder.step == job.uid.0)
}
