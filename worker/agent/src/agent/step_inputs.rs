//! Brings the inputs of a step to this node before the step starts: the artifacts of a pipeline,
//! or what the earlier steps of a job wrote to its claims.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use muster_files::{InputCopy, Inputs};
use muster_model::LaunchSpec;
use muster_pipelines::StepFolder;
use muster_proto::v1 as wire;
use muster_proto::v1::input_location::Location;
use muster_shim::Failure;
use tonic::Status;
use tracing::warn;

use super::data::{MergeError, NodeData};
use super::link::{Link, explain};
use super::step_folders::StepFolders;

/// How long an input may be out of reach, as it is while an agent restarts or a leader is elected.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const CLAIM_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Asks the coordinator where inputs are, and copies those that are on other nodes.
#[derive(derive_more::Debug)]
#[debug("StepInputs {{ .. }}")]
pub(super) struct StepInputs {
    pub(super) folders: StepFolders,
    pub(super) link: Link,
    /// It is set once the runtime is open, before the agent takes any order.
    pub(super) data: Arc<OnceLock<Arc<NodeData>>>,
}

/// Why the inputs of a step are not all here.
struct Obstacle {
    failure: Failure,
    may_pass: bool,
}

impl StepInputs {
    async fn provide_claims(
        &self,
        spec: &LaunchSpec,
        progress: &(dyn Fn(String) + Sync),
    ) -> Result<(), Failure> {
        let namespace = spec.job.namespace.as_str();
        for (claim, copy) in &spec.claims {
            let Some(inputs) = &copy.inputs else { continue };
            let data =
                self.data.get().ok_or_else(|| Failure::transient("the agent is starting"))?;
            progress(format!("copying what earlier steps wrote to claim {claim}"));

            let mut deadline = None;
            while let Err(error) = data.merge_claim(&spec.job_uid, namespace, claim, inputs).await {
                let now = Instant::now();
                let reason = format!("it lacks what earlier steps wrote to claim {claim}: {error}");
                if matches!(error, MergeError::NotServed(_)) {
                    return Err(Failure::permanent(reason));
                }
                if now >= *deadline.get_or_insert(now + UNREACHABLE_TIMEOUT) {
                    return Err(Failure::transient(reason));
                }
                progress(format!("waiting: {reason}"));
                tokio::time::sleep(CLAIM_RETRY_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// `inputs` holds a description of an input for the path of each folder.
    async fn try_provide(
        &self,
        spec: &LaunchSpec,
        inputs: &BTreeMap<String, String>,
        progress: &(dyn Fn(String) + Sync),
        copies: &mut BTreeMap<String, InputCopy>,
    ) -> Result<(), Obstacle> {
        let reply =
            self.locate(spec, inputs.keys().cloned().collect()).await.map_err(|status| {
                let reason = format!("its inputs cannot be located: {}", explain(&status));
                Obstacle { failure: Failure::transient(reason), may_pass: true }
            })?;

        for (folder, input) in inputs {
            let missing = |reason: &dyn std::fmt::Display, may_pass| {
                let reason = format!("its input {input} is missing: {reason}");
                Obstacle { failure: Failure::permanent(reason), may_pass }
            };
            let transfer = match reply.folders.get(folder).and_then(|at| at.location.as_ref()) {
                None => continue,
                Some(Location::Copy(transfer)) => transfer,
                Some(Location::Unreachable(reason)) => return Err(missing(reason, true)),
                Some(Location::Lost(reason)) => {
                    return Err(missing(&format!("{reason}; start a new run"), false));
                }
            };

            progress(format!("copying its input {input}"));
            let copy = self.folders.copy(transfer).await;
            let copy = copy.map_err(|error| missing(&error, error.is_transient()))?;
            let link = copy.summary.and_then(|summary| summary.outward_link);
            let notice = link.map(|(link, target)| {
                format!(
                    "{folder}/{} is a link to {}, which is outside the step's folder and was not \
                     copied to this node",
                    link.display(),
                    target.display()
                )
            });
            let copy = InputCopy { folder: folder.clone(), path: copy.files, notice };
            copies.entry(folder.clone()).or_insert(copy);
        }
        Ok(())
    }

    async fn locate(
        &self,
        spec: &LaunchSpec,
        paths: Vec<String>,
    ) -> Result<wire::LocateInputsReply, Status> {
        let folders = self.folders.clone();
        let namespace = spec.job.namespace.clone();
        let states =
            tokio::task::spawn_blocking(move || folders.states(namespace.as_str(), &paths));
        let states = states.await.map_err(|error| Status::internal(error.to_string()))?;
        if spec.only_node && states.folders.values().all(|folder| !folder.has_copy) {
            return Ok(wire::LocateInputsReply::default());
        }

        let replica = wire::ExecSource {
            job_uid: spec.job_uid.to_string(),
            rank: spec.id.rank.0,
            attempt: spec.fence.attempt.0,
            generation: spec.fence.generation.0,
        };
        let request = wire::LocateInputsRequest { replica: Some(replica), inputs: Some(states) };
        let reply = tokio::time::timeout(UNREACHABLE_TIMEOUT, async {
            self.link.client().locate_inputs(request).await
        });
        Ok(reply.await.map_err(|_| Status::deadline_exceeded("no reply"))??.into_inner())
    }

    fn sync_in_background(&self, copies: &BTreeMap<String, InputCopy>) {
        if copies.is_empty() {
            return;
        }
        let folders = self.folders.clone();
        let paths: Vec<_> = copies.values().map(|copy| copy.path.clone()).collect();
        thread::spawn(move || {
            if let Err(error) = folders.sync(&paths) {
                warn!(%error, "copies of artifacts will be made again after a reboot");
            }
        });
    }
}

#[tonic::async_trait]
impl Inputs for StepInputs {
    async fn provide(
        &self,
        spec: &LaunchSpec,
        progress: &(dyn Fn(String) + Sync),
    ) -> Result<Vec<InputCopy>, Failure> {
        self.provide_claims(spec, progress).await?;

        // The shim reports an invalid annotation.
        let mut inputs = BTreeMap::new();
        for (uri, name) in spec.role.pod.options().step_inputs().unwrap_or_default() {
            if let Some(folder) = StepFolder::of_artifact(&uri) {
                inputs.insert(folder.path.to_owned(), format!("{name:?} ({uri})"));
            }
        }
        if inputs.is_empty() {
            return Ok(Vec::new());
        }

        let mut copies = BTreeMap::new();
        let mut deadline = None;
        while let Err(obstacle) = self.try_provide(spec, &inputs, progress, &mut copies).await {
            let now = Instant::now();
            if !obstacle.may_pass || now >= *deadline.get_or_insert(now + UNREACHABLE_TIMEOUT) {
                return Err(obstacle.failure);
            }
            progress(format!("waiting: {}", obstacle.failure.reason));
            tokio::time::sleep(RETRY_INTERVAL).await;
        }

        self.sync_in_background(&copies);
        Ok(copies.into_values().collect())
    }
}
