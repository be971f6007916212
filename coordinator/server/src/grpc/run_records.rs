//! The calls that write, list, read and compare the records of runs.

use std::path::{Component, Path};

use muster_apimachinery::ApiStatus;
use muster_apiserver::{Caller, audit, require_own_account, status_of, with_code};
use muster_folders::{EntryKind, List, Store};
use muster_model::run_record::{Code as RunCode, LeftOut};
use muster_model::{AccessRole, ErrorCode, Uid};
use muster_proto::v1 as wire;
use muster_run_records::access::readable_code;
use muster_run_records::comparison::{self};
use muster_run_records::record::{self, measured_role};
use muster_runs::comparison::RunName;
use muster_state::{Body, RecordCode};
use tonic::{Code, Status};

use super::api::ApiContext;
use super::apply::namespace;
use super::objects::ObjectType;
use super::selection;

const MAX_LEFT_OUT_PATHS: usize = 50;
const MAX_COMMIT_BYTES: usize = 80;
const MAX_COMPARED_RUNS: usize = 1000;
/// With their code, whose lists are all in memory at once.
const MAX_RUNS_WITH_CODE: usize = 5;
/// Keeps a part of the list within the size of a message, also if the commands are long.
const RUNS_PER_PART: usize = 50;

pub(super) async fn record_code(
    context: &ApiContext,
    store: Store,
    caller: Caller,
    mut request: wire::RecordCodeRequest,
) -> Result<wire::RecordCodeReply, Status> {
    let namespace = namespace(&request.namespace)?;
    audit::object("jobs", namespace.as_str(), &request.job_uid);
    caller.require(AccessRole::Editor, Some(&namespace), "submit jobs")?;
    if request.commit.len() > MAX_COMMIT_BYTES {
        return Err(Status::invalid_argument("the name of the commit is too long"));
    }

    let uploads = context.writer.uploads().clone();
    let command = context.render(move |state| {
        let job = state.job_by_uid(&Uid(request.job_uid)).and_then(|id| state.job(id));
        let job = job.filter(|job| job.key.namespace == namespace).ok_or_else(deleted)?;
        require_own_account(&caller, job)?;

        let missing = || Status::failed_precondition("the coordinator has not received the code");
        let options = measured_role(job).pod.options();
        let code = match options.folder() {
            Some(sent) if options.subfolder() == Some(&request.directory) => sent.to_owned(),
            Some(sent) => {
                // A job that resumes keeps its copy, which has only its own directory.
                let directory = std::mem::take(&mut request.directory);
                let inside = |path: &String| {
                    Some(Path::new(path).strip_prefix(&directory).ok()?.display().to_string())
                };
                request.left_out = request.left_out.iter().filter_map(inside).collect();
                sent.to_owned()
            }
            None if uploads.has(&request.code, namespace.as_str()) => request.code,
            None => return Err(missing()),
        };
        let list = store.list(code.parse().map_err(|_| missing())?).map_err(internal)?;
        let list = list.ok_or_else(missing)?;
        let is_listed = list.get(Path::new(&request.directory)) == Some(&EntryKind::Directory);
        if !request.directory.is_empty() && !is_listed {
            return Err(Status::invalid_argument("the code does not have the job's directory"));
        }
        Ok(RecordCode {
            job: job.uid.clone(),
            code,
            commit: Some(request.commit).filter(|commit| !commit.is_empty()),
            left_out: left_out(&list, &request.left_out, request.more_left_out, request.directory),
            links_out: links_out(&list),
        })
    });
    let body = Body::RecordCode(Box::new(command.await??));
    context.driver.submit(None, body).await.map_err(|error| status_of(&error))?;
    Ok(wire::RecordCodeReply { has_directory: true })
}

fn links_out(list: &List) -> Vec<String> {
    let mut paths = Vec::new();
    for entry in list.entries() {
        let EntryKind::Link(target) = &entry.kind else { continue };
        let target = Path::new(target);
        let steps_up = target.components().filter(|part| *part == Component::ParentDir).count();
        if target.is_absolute() || steps_up >= entry.path.components().count() {
            paths.push(entry.path.display().to_string());
        }
    }
    paths
}

/// Returns those of the `paths` that a folder lacks, and its links to other places.
fn left_out(list: &List, paths: &[String], more: u64, directory: String) -> LeftOut {
    let mut paths = list.lacking(paths);
    paths.extend(links_out(list));
    let more = more.saturating_add(paths.len().saturating_sub(MAX_LEFT_OUT_PATHS) as u64);
    paths.truncate(MAX_LEFT_OUT_PATHS);
    LeftOut { paths, more, directory }
}

pub(super) async fn get(
    context: &ApiContext,
    store: Store,
    caller: Caller,
    run: wire::RunName,
) -> Result<wire::RunRecordReply, Status> {
    caller.require(AccessRole::Editor, Some(&namespace(&run.namespace)?), "repeat runs")?;
    let (id, _) = context.find(&run.kind, &run.namespace, &run.name).await?;
    let reply = context.render(move |state| {
        let job = state.job(id).ok_or_else(deleted)?;
        let mut record = record::of_job(state, job).map_err(internal)?;
        record.code = readable_code(state, &caller, job);
        if record.code == RunCode::Forbidden {
            require_own_account(&caller, job)?;
        }
        let list = store.open_code(&mut record.code).map_err(internal)?;
        let directory = Path::new(&record.left_out.directory);
        let root_list = directory.file_name().and(list.as_ref());
        Ok(wire::RunRecordReply {
            json: serde_json::to_vec(&record).map_err(internal)?,
            root_list: root_list.map(List::encode).unwrap_or_default(),
            list: list.map(|list| list.below(directory).encode()).unwrap_or_default(),
        })
    });
    reply.await?
}

pub(super) async fn list(
    context: &ApiContext,
    store: Store,
    caller: Caller,
    request: wire::ListRunsRequest,
) -> Result<Vec<wire::ListRunsReply>, Status> {
    let namespace = namespace(&request.namespace)?;
    ObjectType::AnyJob.authorize(&caller, "list", "", Some(&namespace))?;
    let parts = context.render(move |state| {
        let mut jobs = selection::runs(state, &namespace, &request.name, request.max_ended);
        jobs.ids.reverse();
        let store = request.with_settings.then_some(&store);
        let runs = muster_run_records::list(state, &caller, &jobs.ids, store)?;
        // Even an empty list says how many runs it lacks.
        let parts = runs.chunks(RUNS_PER_PART).chain(runs.is_empty().then_some(&[][..]));
        let reply = |json| wire::ListRunsReply { json, omitted: jobs.omitted };
        parts.map(|part| serde_json::to_vec(part).map(reply)).collect::<Result<_, _>>()
    });
    parts.await?.map_err(internal)
}

pub(super) async fn describe(
    context: &ApiContext,
    store: Store,
    caller: Caller,
    run: wire::RunName,
) -> Result<wire::DescribeRunReply, Status> {
    let namespace = namespace(&run.namespace)?;
    ObjectType::named(&run.kind)?.authorize(&caller, "get", &run.name, Some(&namespace))?;
    let (id, _) = context.find(&run.kind, &run.namespace, &run.name).await?;
    let described = context.render(move |state| {
        let job = state.job(id).ok_or_else(deleted)?;
        let description =
            muster_run_records::describe(state, &caller, job, &store).map_err(internal)?;
        Ok::<_, Status>((description, state.clone()))
    });
    let (mut description, state) = described.await??;
    if description.observation.is_some() {
        description
            .set_outputs(muster_run_records::outputs::current(&state, &context.calls, id).await);
    }
    Ok(wire::DescribeRunReply { json: serde_json::to_vec(&description).map_err(internal)? })
}

pub(super) async fn compare(
    context: &ApiContext,
    store: Store,
    caller: Caller,
    request: wire::CompareRunsRequest,
) -> Result<wire::CompareRunsReply, Status> {
    let limit = if request.with_code { MAX_RUNS_WITH_CODE } else { MAX_COMPARED_RUNS };
    if request.runs.len() > limit {
        return Err(Status::invalid_argument(format!("at most {limit} runs can be compared")));
    }

    let mut runs = Vec::new();
    for wire::RunName { kind, namespace: text, name } in request.runs {
        let namespace = namespace(&text)?;
        caller.require(AccessRole::Viewer, Some(&namespace), "compare runs")?;
        runs.push(RunName { kind, namespace: namespace.to_string(), name });
    }
    let folder = match &runs[..] {
        _ if request.folder.is_empty() => None,
        // Knowing a digest must not be enough to read a folder.
        [run] if context.writer.uploads().has(&request.folder, &run.namespace) => {
            caller.require(AccessRole::Editor, Some(&namespace(&run.namespace)?), "read code")?;
            Some(request.folder.parse().map_err(|_| Status::invalid_argument("invalid digest"))?)
        }
        _ => return Err(Status::invalid_argument("give one run, and a folder that was uploaded")),
    };
    let compared = context.render(move |state| match folder {
        Some(folder) => comparison::compare_with_folder(state, &caller, &runs[0], folder, &store),
        None => comparison::compare(state, &caller, &runs, request.with_code.then_some(&store)),
    });
    let json = serde_json::to_vec(&compared.await?.map_err(refusal)?).map_err(internal)?;
    Ok(wire::CompareRunsReply { json })
}

fn refusal(status: ApiStatus) -> Status {
    match status.code() {
        400 => Status::invalid_argument(status.message),
        403 => Status::permission_denied(status.message),
        404 => with_code(Code::NotFound, ErrorCode::NOT_FOUND, status.message),
        _ => Status::internal(status.message),
    }
}

pub(super) fn deleted() -> Status {
    with_code(Code::NotFound, ErrorCode::NOT_FOUND, "the job was deleted".to_owned())
}

fn internal(error: impl ToString) -> Status {
    Status::internal(error.to_string())
}
