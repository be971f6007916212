//! The `ReadAddress` call: streams the files of a version, a checkpoint or an artifact, or the
//! code of a run.

use std::path::PathBuf;

use muster_apiserver::{
    Caller, audit, jobs_behind_name, require_own_account, status_of, with_code,
};
use muster_controllers::model_versions::Model;
use muster_controllers::{OutputFiles, find_output};
use muster_folders::Digest;
use muster_folders::tree::chunks::write_stream;
use muster_kinds::models::MODELS;
use muster_model::{AccessRole, ErrorCode, Namespace, StorageUri};
use muster_proto::v1 as wire;
use muster_run_records::access::readable_code;
use muster_runs::CODE_SCHEME;
use muster_state::State;
use tokio::task::spawn_blocking;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use super::{ModelsApi, refused, source_status, version_status};
use crate::grpc::apply::namespace;
use crate::grpc::files::outdated_client;
use crate::models::{ImportError, Imported, Importer};

pub(super) type Pieces = ReceiverStream<Result<wire::AddressPiece, Status>>;

/// A file or directory in the store.
struct Stored {
    folder: Digest,
    path: PathBuf,
    /// Keeps files that belong to no version.
    imported: Option<Imported>,
}

impl ModelsApi {
    pub(super) async fn read(
        &self,
        caller: &Caller,
        request: wire::ReadAddressRequest,
    ) -> Result<Pieces, Status> {
        let namespace = namespace(&request.namespace)?;
        let address = request.address;
        audit::object(MODELS, namespace.as_str(), muster_model::without_query(&address));
        caller.require(AccessRole::Editor, Some(&namespace), "read files of models and jobs")?;
        if !request.reads_trees {
            return Err(outdated_client());
        }

        let state = self.context.driver.snapshot().await.map_err(|error| status_of(&error))?;
        if let Some(code) = address.strip_prefix(CODE_SCHEME) {
            let (run, path) = code.split_once('/').unwrap_or((code, ""));
            let folder = self.code(&state, caller, &namespace, run).await?;
            return self
                .stream(Stored { folder, path: path.into(), imported: None }, &address)
                .await;
        }

        let parsed = StorageUri::parse(&address);
        let stored = match parsed.map_err(|error| Status::invalid_argument(error.to_string()))? {
            StorageUri::Version { model, version, path } => {
                let model = Model::read(&state, namespace.as_str(), model);
                let model = model.map_err(version_status)?;
                let folder = model.version(version).map_err(version_status)?.digest.parse();
                let folder = folder.map_err(|_| Status::data_loss("the version has no digest"))?;
                Stored { folder, path: path.into(), imported: None }
            }
            _ => self.import(&state, caller, &namespace, &address).await?,
        };
        self.stream(stored, &address).await
    }

    async fn code(
        &self,
        state: &State,
        caller: &Caller,
        namespace: &Namespace,
        run: &str,
    ) -> Result<Digest, Status> {
        let missing = |message| with_code(Code::NotFound, ErrorCode::NOT_FOUND, message);
        let jobs = jobs_behind_name(state, Some(namespace.as_str()), run).into_iter();
        let job = jobs.filter_map(|id| state.job(id)).find(|job| job.is_named(run));
        let job = job.ok_or_else(|| missing(format!("namespace {namespace} has no run {run}")))?;
        require_own_account(caller, job)?;

        let mut code = readable_code(state, caller, job);
        let store = self.store.clone();
        let opened = spawn_blocking(move || store.open_code(&mut code).map(|_| code)).await;
        let code = opened.map_err(|error| Status::internal(error.to_string()))?.map_err(refused)?;
        let digest = code.digest(run).map_err(|error| missing(error.to_string()))?;
        digest.parse().map_err(|_| Status::data_loss("the code has no digest"))
    }

    /// Collects an output as for a new version, which verifies the shards of a checkpoint.
    async fn import(
        &self,
        state: &State,
        caller: &Caller,
        namespace: &Namespace,
        address: &str,
    ) -> Result<Stored, Status> {
        let output = find_output(state, namespace, address).map_err(source_status)?;
        if let OutputFiles::JobFile { job, .. } | OutputFiles::Checkpoint { job, .. } = output.files
            && let Some(job) = state.job(job)
        {
            require_own_account(caller, job)?;
        }
        let name = match &output.files {
            OutputFiles::Artifact { uri, .. } => uri.rsplit('/').next(),
            _ => address.rsplit('/').next(),
        };
        let name = name.map(str::to_owned);

        let failed = |error: ImportError| refused(format!("{address} is not copied: {error}"));
        let importer = Importer::new(&self.context, state, &self.store);
        let importer = importer.and_then(Importer::without_limit).map_err(failed)?;
        // Only the files of a job have warnings, and clients list those themselves.
        let mut warnings = Vec::new();
        let importing = Box::pin(importer.output(caller, namespace, output, &mut warnings));
        let (imported, _) = importing.await.map_err(failed)?;

        let file = imported.file.clone().filter(|file| Some(file) == name.as_ref());
        let path = file.unwrap_or_default().into();
        Ok(Stored { folder: imported.digest, path, imported: Some(imported) })
    }

    async fn stream(&self, stored: Stored, address: &str) -> Result<Pieces, Status> {
        let Stored { folder, path, imported } = stored;
        let store = self.store.clone();
        let list = spawn_blocking(move || store.list(folder)).await;
        let list = list.map_err(|error| Status::internal(error.to_string()))?.map_err(refused)?;
        let Some(list) = list else {
            return Err(refused(format!(
                "the coordinator does not have the files of {address} at present; try again later"
            )));
        };
        if !path.as_os_str().is_empty() && list.get(&path).is_none() {
            let message = format!("{address} does not exist");
            return Err(with_code(Code::NotFound, ErrorCode::NOT_FOUND, message));
        }

        let store = self.store.clone();
        let piece = |data: Vec<u8>| Ok(wire::AddressPiece { data: data.into() });
        Ok(write_stream(piece, move |output| {
            let _imported = imported;
            let written = store.write_tree(&list, &path, output);
            written.map_err(|error| Status::data_loss(error.to_string()))
        }))
    }
}
