//! The `Folders` gRPC service: receives the working directories that clients upload with jobs.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use muster_apiserver::{audit, caller, status_of};
use muster_folders::{Digest, Error, Store, receive};
use muster_model::{AccessRole, ISOLATION_LABEL};
use muster_proto::v1 as wire;
use muster_proto::v1::folders_server::Folders;
use muster_proto::v1::{answer, question};
use muster_service::{OnEnd, OnStop, TaskKind};
use muster_state::Node;
use tonic::{Request, Response, Status, Streaming};

use super::api::ApiContext;
use super::apply::namespace;
use super::run_records;
use crate::folders::{EvictionError, Evictor, cleanup};

/// Timeout for looking up a file on the nodes.
const FILE_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// Measuring the store must not slow the start of the job whose code has been recorded.
const EVICTION_DELAY: Duration = Duration::from_secs(2);
const EVICTION_TASK: TaskKind =
    TaskKind { name: "folder eviction", on_stop: OnStop::Abort, on_end: OnEnd::Log };

/// The implementation of the `Folders` gRPC service.
#[derive(Debug, Clone)]
pub(crate) struct FoldersApi {
    context: ApiContext,
    store: Store,
    evictor: Evictor,
}

impl FoldersApi {
    pub(crate) fn new(context: ApiContext, store: Store, evictor: Evictor) -> Self {
        Self { context, store, evictor }
    }
}

#[tonic::async_trait]
impl Folders for FoldersApi {
    type ListRunsStream =
        futures_util::stream::BoxStream<'static, Result<wire::ListRunsReply, Status>>;

    async fn record_code(
        &self,
        request: Request<wire::RecordCodeRequest>,
    ) -> Result<Response<wire::RecordCodeReply>, Status> {
        let caller = caller(&request)?;
        let reply = run_records::record_code(
            &self.context,
            self.store.clone(),
            caller,
            request.into_inner(),
        );
        reply.await.map(Response::new)
    }

    async fn get_run_record(
        &self,
        request: Request<wire::RunName>,
    ) -> Result<Response<wire::RunRecordReply>, Status> {
        let caller = caller(&request)?;
        let reply =
            run_records::get(&self.context, self.store.clone(), caller, request.into_inner());
        reply.await.map(Response::new)
    }

    async fn compare_runs(
        &self,
        request: Request<wire::CompareRunsRequest>,
    ) -> Result<Response<wire::CompareRunsReply>, Status> {
        let caller = caller(&request)?;
        let reply =
            run_records::compare(&self.context, self.store.clone(), caller, request.into_inner());
        reply.await.map(Response::new)
    }

    async fn list_runs(
        &self,
        request: Request<wire::ListRunsRequest>,
    ) -> Result<Response<Self::ListRunsStream>, Status> {
        let caller = caller(&request)?;
        let parts =
            run_records::list(&self.context, self.store.clone(), caller, request.into_inner());
        Ok(Response::new(Box::pin(tokio_stream::iter(parts.await?.into_iter().map(Ok)))))
    }

    async fn describe_run(
        &self,
        request: Request<wire::RunName>,
    ) -> Result<Response<wire::DescribeRunReply>, Status> {
        let caller = caller(&request)?;
        let reply =
            run_records::describe(&self.context, self.store.clone(), caller, request.into_inner());
        reply.await.map(Response::new)
    }

    async fn mark_run(
        &self,
        request: Request<wire::MarkRunRequest>,
    ) -> Result<Response<wire::MarkRunReply>, Status> {
        let caller = caller(&request)?;
        super::run_marks::change(&self.context, &caller, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn clean_caches(
        &self,
        request: Request<wire::CleanCachesRequest>,
    ) -> Result<Response<wire::CleanCachesReply>, Status> {
        caller(&request)?.require(AccessRole::Admin, None, "clean the caches")?;
        let cleaning = cleanup::clean_all(&self.evictor, &self.context.data, cleanup::MIN_AGE);
        let machines = cleaning.await.map_err(|error| status_of(&error))?;
        Ok(Response::new(wire::CleanCachesReply { machines }))
    }

    async fn find_file(
        &self,
        request: Request<wire::FindFileRequest>,
    ) -> Result<Response<wire::FindFileReply>, Status> {
        let caller = caller(&request)?;
        let wire::FindFileRequest { path, namespace: job_namespace } = request.into_inner();
        caller.require(AccessRole::Editor, Some(&namespace(&job_namespace)?), "submit jobs")?;
        let user = caller.user_name();
        let nodes = self
            .context
            .read(move |state| {
                // The account of a namespace has no rights in the user's directories.
                let is_mapped = user.as_ref().is_some_and(|user| state.has_account(user));
                let may_share = |node: &Node| is_mapped || node.label(ISOLATION_LABEL).is_none();
                let ready = state.tables().nodes.iter().filter(|(_, node)| node.phase.is_ready());
                let named =
                    ready.map(|(id, node)| may_share(node).then(|| (*id, node.name.clone())));
                named.collect::<Vec<_>>()
            })
            .await?;
        let answers =
            self.context.calls.ask_all(question::About::File(path), FILE_LOOKUP_TIMEOUT).await;

        let mut reply = wire::FindFileReply {
            nodes: u32::try_from(nodes.len()).unwrap_or(u32::MAX),
            ..wire::FindFileReply::default()
        };
        for (id, name) in nodes.into_iter().flatten() {
            match answers.get(&id) {
                Some(answer) => reply.with += u32::from(*answer == answer::What::HasFile(true)),
                None => reply.silent.push(name.to_string()),
            }
        }
        Ok(Response::new(reply))
    }

    async fn send_folder(
        &self,
        request: Request<Streaming<wire::FolderPart>>,
    ) -> Result<Response<wire::SendFolderReply>, Status> {
        let caller = caller(&request)?;
        let mut parts = request.into_inner();
        let first = parts.message().await?.and_then(|part| part.folder);
        let first = first
            .ok_or_else(|| Status::invalid_argument("the first message must name the folder"))?;
        let namespace = namespace(&first.namespace)?;
        caller.require(AccessRole::Editor, Some(&namespace), "submit jobs")?;

        let folder = Digest::from_sha256(&first.digest);
        let folder = folder.ok_or_else(|| Status::invalid_argument("a folder needs a SHA-256"))?;
        audit::object("folders", namespace.as_str(), &folder.to_string());

        // This read redirects the upload to the leader, which is where agents fetch folders first.
        self.context.read(|_| ()).await?;
        let has_list = Arc::new(AtomicBool::new(false));
        let arrived = Arc::clone(&has_list);
        let has_files = Arc::new(AtomicBool::new(false));
        let files_arrived = Arc::clone(&has_files);
        let on_part = move |part| {
            arrived.fetch_or(part == folder, Ordering::Relaxed);
            files_arrived.fetch_or(part != folder, Ordering::Relaxed);
        };
        receive(&self.store, parts, on_part).await.map_err(error_status)??;

        // Only who has the list has more than the digest, so each namespace sends it once.
        let uploads = self.context.writer.uploads().clone();
        let name = folder.to_string();
        if !uploads.has(&name, namespace.as_str()) {
            if !has_list.load(Ordering::Relaxed) && !caller.has_role(AccessRole::Viewer, None) {
                let missing = vec![folder.to_bytes()];
                return Ok(Response::new(wire::SendFolderReply { missing }));
            }
            let recorded = tokio::task::spawn_blocking(move || uploads.record(&name, &namespace));
            recorded.await.map_err(io::Error::from).flatten().map_err(|error| {
                Status::resource_exhausted(format!(
                    "the coordinator cannot store the folder: {error}"
                ))
            })?;
        }

        // Protect this folder from eviction: no job refers to it yet, and its upload takes
        // several calls.
        if !first.is_record {
            self.evictor.shrink(Some(folder)).await.map_err(eviction_status)?;
        } else if has_files.load(Ordering::Relaxed) || has_list.load(Ordering::Relaxed) {
            let evictor = self.evictor.clone();
            self.context.tasks.spawn(EVICTION_TASK, async move {
                tokio::time::sleep(EVICTION_DELAY).await;
                evictor.shrink(Some(folder)).await
            });
        }

        let store = self.store.clone();
        let missing = tokio::task::spawn_blocking(move || store.missing(folder));
        let missing = missing.await.map_err(|error| Status::internal(error.to_string()))?;
        let missing = missing.map_err(error_status)?.into_iter().map(Digest::to_bytes).collect();
        Ok(Response::new(wire::SendFolderReply { missing }))
    }
}

pub(super) fn eviction_status(error: EvictionError) -> Status {
    match error {
        EvictionError::Driver(error) => status_of(&error),
        EvictionError::Disk(_) => Status::resource_exhausted(error.to_string()),
    }
}

fn error_status(error: Error) -> Status {
    match error {
        Error::Changed(_) => Status::data_loss(error.to_string()),
        Error::List(_) | Error::Protocol(_) => Status::invalid_argument(error.to_string()),
        _ => {
            Status::resource_exhausted(format!("the coordinator cannot store the folder: {error}"))
        }
    }
}
