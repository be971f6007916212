//! The `Models` gRPC service: changes the versions and aliases of models and data sets.

mod data_sets;
mod kept_runs;
mod read;

use std::sync::Arc;

use muster_apimachinery::StatusReason;
use muster_apiserver::{
    Caller, RestContext, audit, caller, require_own_account, status_of, with_code,
};
use muster_controllers::model_versions::{Model, ModelUse, VersionError};
use muster_controllers::{ModelError, OutputFiles, find_output, model_uses};
use muster_driver::{Clock, DriverError};
use muster_folders::{Digest, Store};
use muster_kinds::models::{Catalog, ModelVersion, VersionOrigin, check_name};
use muster_kinds::rfc3339;
use muster_model::{AccessRole, ErrorCode, Namespace, Reason, RequestId, Uid};
use muster_proto::v1 as wire;
use muster_proto::v1::change_model_request::Change;
use muster_proto::v1::models_server::Models;
use muster_state::{Body, DeleteObject, MarkRun, PutObject, State};
use tokio::sync::Mutex;
use tonic::{Code, Request, Response, Status, Streaming};

use super::apply::{namespace, request_id};
use super::folders::eviction_status;
use crate::copies::Policy as _;
use crate::data_sets::relay;
use crate::folders::Evictor;
use crate::models::{ImportError, Imported, Importer, ModelPolicy};

/// The limit for the models of a namespace, including those whose versions were all removed.
const MAX_MODELS: usize = 1000;
/// The limit for the record of a model, which every change writes again.
const MAX_RECORD_BYTES: usize = 1 << 20;
const MAX_TEXT_CHARS: usize = 1000;
/// How often a change is tried while the model's status changes too.
const MAX_ATTEMPTS: usize = 10;

/// The implementation of the `Models` gRPC service.
#[derive(Clone)]
pub(crate) struct ModelsApi {
    context: RestContext,
    store: Store,
    evictor: Evictor,
    /// Lets one change at a time read and write a model, so that they do not conflict.
    turn: Arc<Mutex<()>>,
}

/// One request about one model.
struct Call<'a> {
    api: &'a ModelsApi,
    catalog: Catalog,
    caller: Caller,
    namespace: Namespace,
    name: String,
    id: Option<RequestId>,
}

/// What becomes of a changed model.
enum Edited {
    Keep(Model),
    Forget(Model),
}

impl ModelsApi {
    pub(crate) fn new(context: RestContext, store: Store, evictor: Evictor) -> Self {
        Self { context, store, evictor, turn: Arc::default() }
    }

    async fn change(
        &self,
        catalog: Catalog,
        request: Request<wire::ChangeModelRequest>,
    ) -> Result<Response<wire::ChangeModelReply>, Status> {
        let caller = caller(&request)?;
        let request = request.into_inner();
        let namespace = namespace(&request.namespace)?;
        audit::object(catalog.resource(), namespace.as_str(), &request.name);
        caller.require(AccessRole::Editor, Some(&namespace), &format!("change {catalog}s"))?;
        check_name(&request.name).map_err(refused)?;

        let id = request_id(&request.request_id)?;
        let call = Call { api: self, catalog, caller, namespace, name: request.name, id };
        let reply = match request.change {
            Some(Change::Add(add)) => call.add(add).await?,
            Some(Change::Alias(alias)) => call.alias(&alias).await?,
            Some(Change::Remove(remove)) => call.remove(&remove).await?,
            None => return Err(Status::invalid_argument("the request names no change")),
        };
        Ok(Response::new(reply))
    }
}

#[tonic::async_trait]
impl Models for ModelsApi {
    type ReadAddressStream = read::Pieces;
    type ReadDataSetStream = relay::Pieces;
    type SendDataSetStream = relay::Replies;

    async fn change_model(
        &self,
        request: Request<wire::ChangeModelRequest>,
    ) -> Result<Response<wire::ChangeModelReply>, Status> {
        self.change(Catalog::Models, request).await
    }

    async fn change_data_set(
        &self,
        request: Request<wire::ChangeModelRequest>,
    ) -> Result<Response<wire::ChangeModelReply>, Status> {
        self.change(Catalog::DataSets, request).await
    }

    async fn read_data_set(
        &self,
        request: Request<wire::DataSetRead>,
    ) -> Result<Response<relay::Pieces>, Status> {
        let caller = caller(&request)?;
        self.relay_read(caller, request.into_inner()).await.map(Response::new)
    }

    async fn send_data_set(
        &self,
        request: Request<Streaming<wire::DataSetPiece>>,
    ) -> Result<Response<relay::Replies>, Status> {
        let caller = caller(&request)?;
        self.relay_upload(caller, request.into_inner()).await.map(Response::new)
    }

    async fn read_address(
        &self,
        request: Request<wire::ReadAddressRequest>,
    ) -> Result<Response<read::Pieces>, Status> {
        let caller = caller(&request)?;
        Box::pin(self.read(&caller, request.into_inner())).await.map(Response::new)
    }
}

impl Call<'_> {
    async fn state(&self) -> Result<Arc<State>, Status> {
        self.api.context.driver.snapshot().await.map_err(|error| status_of(&error))
    }

    fn read(&self, state: &State) -> Result<Model, Status> {
        Model::read_in(self.catalog, state, self.namespace.as_str(), &self.name)
            .map_err(version_status)
    }

    fn uses(&self, state: &State) -> Result<Vec<ModelUse>, Status> {
        let namespace = self.namespace.as_str();
        match self.catalog {
            Catalog::Models => model_uses(state, namespace).map_err(refused),
            Catalog::DataSets => {
                muster_controllers::data_sets::uses(state, namespace).map_err(refused)
            }
        }
    }

    /// Returns the model with one more version, and that version's number.
    fn with_version(
        &self,
        state: &State,
        version: &ModelVersion,
        aliases: &[String],
    ) -> Result<(Model, u32), Status> {
        let namespace = self.namespace.as_str();
        let mut model = match Model::read_in(self.catalog, state, namespace, &self.name) {
            Err(VersionError::NoModel { .. }) => {
                if state.objects_in(self.catalog.resource(), namespace).count() >= MAX_MODELS {
                    return Err(refused(format!(
                        "namespace {namespace} has {MAX_MODELS} {}s; remove one with `muster {} \
                         rm NAME --all --forget`",
                        self.catalog,
                        self.catalog.command()
                    )));
                }
                Model::new_in(self.catalog, namespace, &self.name)
            }
            read => read.map_err(version_status)?,
        };

        let number = model.add(version.clone(), state.epoch()).map_err(version_status)?;
        for alias in aliases {
            model.set_alias(alias, &number.to_string()).map_err(version_status)?;
        }
        if model.to_json().len() > MAX_RECORD_BYTES {
            return Err(version_status(VersionError::TooManyVersions(
                self.catalog,
                self.name.clone(),
            )));
        }
        Ok((model, number))
    }

    /// Returns the version that an earlier attempt of this request has added.
    fn added_before(&self, state: &State) -> Option<u32> {
        let id = self.id?.to_string();
        let versions = self.read(state).ok()?.spec.versions;
        Some(versions.iter().find(|version| version.request == id)?.number)
    }

    async fn add(&self, add: wire::AddModelVersion) -> Result<wire::ChangeModelReply, Status> {
        if [&add.description, &add.source].iter().any(|it| it.chars().count() > MAX_TEXT_CHARS) {
            let limit =
                format!("a description or a source has at most {MAX_TEXT_CHARS} characters");
            return Err(refused(limit));
        }

        let state = self.state().await?;
        let expects_copy = state.tables().nodes.iter().any(|(_, node)| ModelPolicy::can_hold(node));
        let mut reply = wire::ChangeModelReply { expects_copy, ..Default::default() };
        if let Some(number) = self.added_before(&state) {
            return Ok(wire::ChangeModelReply { numbers: vec![number], ..reply });
        }
        // Refuse what can be refused before the files are read.
        self.with_version(&state, &ModelVersion::default(), &add.aliases)?;
        if add.folder.is_empty() {
            // Removed versions may still take the room. An upload has done this already.
            self.api.evictor.shrink(None).await.map_err(eviction_status)?;
        }

        let (content, _imported) = match self.catalog {
            Catalog::DataSets => (self.uploaded(&state, &add).await?, None),
            Catalog::Models => {
                let (imported, origin) = self.import(&state, &add, &mut reply.warnings).await?;
                let content = ModelVersion {
                    digest: imported.digest.to_string(),
                    bytes: imported.bytes,
                    files: imported.files,
                    file: imported.file.clone(),
                    origin,
                    ..ModelVersion::default()
                };
                (content, Some(imported))
            }
        };
        let version = ModelVersion {
            added: rfc3339(Clock.now()),
            added_by: self.caller.user_name().map(|user| user.to_string()),
            description: add.description,
            request: self.id.map(|id| id.to_string()).unwrap_or_default(),
            ..content
        };

        // An eviction that began before the commit would take the files for unused.
        let _paused = self.api.evictor.pause().await;
        reply.numbers = self
            .commit(|state| {
                let (model, number) = self.with_version(state, &version, &add.aliases)?;
                Ok((Edited::Keep(model), vec![number]))
            })
            .await?;
        if reply.numbers.is_empty() {
            reply.numbers.extend(self.added_before(&*self.state().await?));
        }
        if self.catalog == Catalog::Models
            && let Err(error) = self.mark_source(&state, &version.origin).await
        {
            reply.warnings.push(format!("its run is not marked, and may be pruned: {error}"));
        }
        Ok(reply)
    }

    /// Marks the run that has made a version of a model, so that it stays and can be repeated.
    async fn mark_source(&self, state: &State, origin: &VersionOrigin) -> Result<(), DriverError> {
        let id = origin.job.as_ref().and_then(|job| state.job_by_uid(&Uid(job.uid.clone())));
        // A run of another namespace may have written the files, and the caller has no say there.
        let job = id.and_then(|id| state.job(id)).filter(|job| job.key.namespace == self.namespace);
        let job = job.filter(|job| state.can_keep_run(job));
        let Some(job) = job else { return Ok(()) };
        let mark = MarkRun::of(job, true);
        self.api.context.driver.submit(None, Body::MarkRun(Box::new(mark))).await.map(drop)
    }

    async fn import(
        &self,
        state: &State,
        add: &wire::AddModelVersion,
        warnings: &mut Vec<String>,
    ) -> Result<(Imported, VersionOrigin), Status> {
        let failed = |error: ImportError| match error {
            ImportError::Artifact(status) if status.reason == StatusReason::Forbidden => {
                with_code(Code::PermissionDenied, ErrorCode::PERMISSION_DENIED, status.message)
            }
            error => refused(format!("{} is not added: {error}", add.source)),
        };
        let importer = Importer::new(&self.api.context, state, &self.api.store).map_err(failed)?;
        if !add.folder.is_empty() {
            let Ok(folder @ Digest::Sha256(_)) = add.folder.parse() else {
                return Err(Status::invalid_argument("a folder is named by sha256:DIGEST"));
            };
            let uploads = self.api.context.writer.uploads();
            let access =
                uploads.check(state, &self.caller, self.namespace.as_str(), &folder.to_string());
            access.map_err(|refusal| {
                with_code(Code::PermissionDenied, ErrorCode::PERMISSION_DENIED, refusal.to_string())
            })?;

            let origin = VersionOrigin { source: add.source.clone(), ..VersionOrigin::default() };
            return Ok((importer.sent_folder(folder).await.map_err(failed)?, origin));
        }

        let output = find_output(state, &self.namespace, &add.source).map_err(source_status)?;
        if let OutputFiles::JobFile { job, .. } | OutputFiles::Checkpoint { job, .. } = output.files
            && let Some(job) = state.job(job)
        {
            require_own_account(&self.caller, job)?;
        }
        if let OutputFiles::JobFile { job, .. } = output.files
            && state.status(job).is_some_and(|status| !status.phase.is_final())
        {
            warnings.push("the job has not ended, so it may have been writing these files".into());
        }
        let importing = importer.output(&self.caller, &self.namespace, output, warnings);
        Box::pin(importing).await.map_err(failed)
    }

    async fn alias(&self, change: &wire::SetModelAlias) -> Result<wire::ChangeModelReply, Status> {
        let numbers = self.commit(|state| {
            let mut model = self.read(state)?;
            let number = if change.version.is_empty() {
                let uses = self.uses(state)?;
                model.remove_alias(&change.alias, &uses)
            } else {
                model.set_alias(&change.alias, &change.version)
            };
            Ok((Edited::Keep(model), vec![number.map_err(version_status)?]))
        });
        Ok(wire::ChangeModelReply { numbers: numbers.await?, ..Default::default() })
    }

    async fn remove(
        &self,
        change: &wire::RemoveModelVersions,
    ) -> Result<wire::ChangeModelReply, Status> {
        let before = self.state().await?;
        let numbers = self.commit(|state| {
            let mut model = self.read(state)?;
            let uses = self.uses(state)?;
            let numbers = model.remove(&change.numbers, &uses).map_err(version_status)?;
            if change.forget && model.spec.versions.is_empty() {
                return Ok((Edited::Forget(model), numbers));
            }
            Ok((Edited::Keep(model), numbers))
        });
        let numbers = numbers.await?;

        let mut warnings = Vec::new();
        if let Ok(mut removed) = self.read(&before) {
            removed.spec.versions.retain(|version| numbers.contains(&version.number));
            let finding =
                tokio::task::spawn_blocking(move || kept_runs::warnings(&before, &removed));
            warnings = finding.await.map_err(|error| Status::internal(error.to_string()))?;
        }
        Ok(wire::ChangeModelReply { numbers, warnings, ..Default::default() })
    }

    /// Commits an edit of the current state, and returns its numbers. There are none if an earlier
    /// attempt of the request has been applied.
    async fn commit(
        &self,
        edit: impl Fn(&State) -> Result<(Edited, Vec<u32>), Status>,
    ) -> Result<Vec<u32>, Status> {
        let _turn = self.api.turn.lock().await;
        let mut attempts = 1;
        loop {
            let state = self.state().await?;
            if self.id.is_some_and(|id| state.tables().requests.get(&id).is_some()) {
                return Ok(Vec::new());
            }

            let (edited, numbers) = edit(&state)?;
            let objects = &state.tables().objects;
            let body = match edited {
                Edited::Keep(model) => Body::PutObject(PutObject {
                    based_on: objects.version(&model.key),
                    uid: Uid(uuid::Uuid::new_v4().to_string()),
                    json: model.to_json(),
                    held: false,
                    quota: None,
                    owner: None,
                    key: model.key,
                }),
                Edited::Forget(model) => Body::DeleteObject(DeleteObject {
                    uid: None,
                    unchanged_since: objects.version(&model.key),
                    released: false,
                    key: model.key,
                }),
            };
            match self.api.context.driver.submit(self.id, body).await {
                Ok(_) => return Ok(numbers),
                Err(DriverError::Rejected(Reason::StalePlan { .. })) if attempts < MAX_ATTEMPTS => {
                    attempts += 1;
                }
                Err(error) => return Err(status_of(&error)),
            }
        }
    }
}

fn refused(reason: impl ToString) -> Status {
    with_code(Code::FailedPrecondition, ErrorCode::MODEL_REFUSED, reason.to_string())
}

fn version_status(error: VersionError) -> Status {
    match error {
        VersionError::NoModel { .. } | VersionError::NoVersion { .. } => {
            with_code(Code::NotFound, ErrorCode::NOT_FOUND, error.to_string())
        }
        error => refused(error),
    }
}

fn source_status(error: ModelError) -> Status {
    match error {
        ModelError::Missing { .. } => {
            let message = format!("{error}; see `muster get` or `muster pipeline runs`");
            with_code(Code::NotFound, ErrorCode::NOT_FOUND, message)
        }
        ModelError::NoCheckpoint { .. } | ModelError::NoArtifact { .. } => {
            with_code(Code::NotFound, ErrorCode::NOT_FOUND, error.to_string())
        }
        error => refused(error),
    }
}
