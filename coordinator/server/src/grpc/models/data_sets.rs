//! The calls for the files of data sets.

use muster_apiserver::{Caller, audit};
use muster_controllers::find_output;
use muster_kinds::models::{Catalog, DATA_SETS, ModelVersion, VersionOrigin, check_name};
use muster_model::{AccessRole, StorageUri};
use muster_proto::v1 as wire;
use muster_state::State;
use tonic::{Status, Streaming};

use super::{Call, ModelsApi, refused, source_status};
use crate::data_sets::relay::{self, Pieces, Replies};
use crate::grpc::apply::namespace;
use crate::models::Writers;

impl ModelsApi {
    /// Checks the caller's access to a data set. An empty namespace is replaced by the default.
    fn data_call(&self, caller: Caller, id: &mut wire::DataSetId) -> Result<Call<'_>, Status> {
        let namespace = namespace(&id.namespace)?;
        id.namespace = namespace.to_string();
        audit::object(DATA_SETS, &id.namespace, &id.name);
        caller.require(AccessRole::Editor, Some(&namespace), "transfer files of data sets")?;
        check_name(&id.name).map_err(refused)?;

        let name = id.name.clone();
        Ok(Call { api: self, catalog: Catalog::DataSets, caller, namespace, name, id: None })
    }

    pub(super) async fn relay_read(
        &self,
        caller: Caller,
        mut request: wire::DataSetRead,
    ) -> Result<Pieces, Status> {
        let state = self.data_call(caller, request.id.get_or_insert_default())?.state().await?;
        relay::read(&self.context.calls, &state, request).await
    }

    pub(super) async fn relay_upload(
        &self,
        caller: Caller,
        mut pieces: Streaming<wire::DataSetPiece>,
    ) -> Result<Replies, Status> {
        let mut upload = pieces.message().await?.and_then(|piece| piece.upload).unwrap_or_default();
        let call = self.data_call(caller, upload.id.get_or_insert_default())?;
        let state = call.state().await?;

        // Refuse what can be refused before the files are sent.
        call.with_version(&state, &ModelVersion::default(), &[])?;
        relay::upload(&self.context.calls, &state, upload, pieces).await
    }
}

impl Call<'_> {
    /// Describes the files that a client has uploaded for this data set.
    pub(super) async fn uploaded(
        &self,
        state: &State,
        add: &wire::AddModelVersion,
    ) -> Result<ModelVersion, Status> {
        let id = wire::DataSetId {
            namespace: self.namespace.to_string(),
            name: self.name.clone(),
            digest: add.folder.clone(),
        };
        let copies = relay::complete_copies(&self.api.context.calls, state, &id).await;
        let Some(&(_, wire::DataSetCopy { files, bytes, .. })) = copies.first() else {
            return Err(refused("no node that answers has all of the files; repeat the command"));
        };

        let origin = if StorageUri::parse(&add.source).is_ok_and(StorageUri::is_in_cluster) {
            let mut output =
                find_output(state, &self.namespace, &add.source).map_err(source_status)?;
            // Without a path, the files are all the job's own outputs.
            if !matches!(StorageUri::parse(&add.source), Ok(StorageUri::JobFile { path: "", .. })) {
                let writers = Writers::ask(&self.api.context, state, &output.files).await;
                let writers = writers.map_err(|error| {
                    refused(format!(
                        "the writer of its files is unknown: {error}; repeat the command"
                    ))
                })?;
                writers.credit(state, &self.namespace, &mut output);
            }
            output.origin
        } else {
            VersionOrigin { source: add.source.clone(), ..VersionOrigin::default() }
        };
        Ok(ModelVersion { digest: id.digest, files, bytes, origin, ..ModelVersion::default() })
    }
}
