//! Folders that were sent for jobs: from the agent that has them earlier, from the members, or from any other agent of the gang.

use std::path::{Path, PathBuf};
use std::thread;

use muster_folders::{Arrivals, Digest, Error, List, Parts, Store, fetch};
use muster_model::LaunchSpec;
use muster_proto::v1::folder_parts_client::FolderPartsClient;
use muster_proto::v1::folder_parts_server::FolderPartsServer;
use tonic::codegen::InterceptedService;
use tonic::{Request, Status};

use super::image_parts::channel;
use super::link::{Connection, Link};
use super::own_images::limit;
use super::witness::check_peer;
use crate::runtime::ImageError;

/// What is kept for the next job: so small a part of what images may take.
const SHARE: u64 = 5;

/// What answers other agents, and nobody else.
pub(super) type FolderService =
    InterceptedService<FolderPartsServer<Parts>, fn(Request<()>) -> Result<Request<()>, Status>>;

/// The parts that this agent has, and whom it asks for others.
#[derive(Debug, Clone)]
pub(super) struct SentFolders {
    root: PathBuf,
    arrivals: Arrivals,
    link: Link,
}

impl SentFolders {
    pub(super) fn new(data: &Path, link: Link) -> Self {
        Self { root: data.join("parts"), arrivals: Arrivals::default(), link }
    }

    /// A service for the agents of the cluster.
    pub(super) fn service(&self) -> Result<FolderService, Error> {
        let parts = Parts::new(Store::open(&self.root)?, self.arrivals.clone());
        let server = FolderPartsServer::new(parts)
            .max_decoding_message_size(muster_proto::MAX_MESSAGE_BYTES);
        Ok(InterceptedService::new(server, |request| check_peer(&request).map(|()| request)))
    }

    /// Writes the folder of a replica's job to a directory, which has another one already if `before` names it. Blocks.
    pub(super) fn bring(
        &self,
        spec: &LaunchSpec,
        folder: &str,
        before: Option<&str>,
        to: &Path,
    ) -> Result<(), ImageError> {
        let folder: Digest = folder.parse().map_err(|why| ImageError {
            why: format!("the annotation {}: {why}", muster_model::FOLDER),
            permanent: true,
        })?;
        let failed = |why: String| ImageError {
            why: format!("the folder that the job runs in cannot be had: {why}"),
            permanent: false,
        };
        let store = Store::open(&self.root).map_err(|error| failed(error.to_string()))?;
        muster_service::block_on(async {
            let sources = self.sources(spec).into_iter().map(FolderPartsClient::new).collect();
            fetch(&store, &self.arrivals, folder, sources).await.map_err(failed)
        })
        .map_err(|error| failed(error.to_string()))??;
        let written = match before.and_then(|before| before.parse().ok()) {
            Some(before) => store.update(before, folder, to),
            None => store.unpack(folder, to),
        };
        written.map_err(|error| failed(error.to_string()))?;
        let limit = limit(&self.root) / SHARE;
        thread::spawn(move || {
            // The job comes first. On Linux this is about the thread.
            let _ = rustix::process::setpriority_process(None, 19);
            // What cannot be deleted or made ahead now can be later.
            let _ = store.make_room(limit, &[folder].into());
            let _ = store.prepare(folder, limit);
        });
        Ok(())
    }

    /// The list of a folder, if its parts are still here.
    pub(super) fn list(&self, folder: &str) -> Option<List> {
        Store::open(&self.root).ok()?.list(folder.parse().ok()?).ok()?
    }

    fn sources(&self, spec: &LaunchSpec) -> Vec<Connection> {
        let pass = self.link.pass();
        let agent = |address: &String| {
            let channel = channel(address, pass)?;
            Some(InterceptedService::new(channel, pass.clone()))
        };
        let first = spec.image_from.iter().filter_map(agent);
        let last = spec.witnesses.iter().filter(|one| !one.is_empty()).filter_map(agent);
        first.chain(self.link.connections()).chain(last).collect()
    }
}
