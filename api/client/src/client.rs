//! The client and its calls.

use std::sync::Arc;
use std::time::Duration;

use muster_model::{ErrorCode, Release};
use muster_proto::v1 as api;
use muster_proto::v1::change_reply::Outcome;
use muster_proto::v1::change_request::Change;
use muster_proto::v1::folders_client::FoldersClient;
use muster_proto::v1::members_client::MembersClient;
use muster_proto::v1::models_client::ModelsClient;
use muster_proto::v1::muster_client::MusterClient;
use muster_proto::v1::trust_client::TrustClient;
use muster_trust::{Credentials, Seed};
use tokio::sync::{OnceCell, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status};
use uuid::Uuid;

use crate::changes::Changes;
use crate::error::Error;
use crate::leader_channel::{Connection, LeaderChannel};
use crate::retry::{RetryCallback, RetryPolicy, RetryState};
use crate::stream::{
    AddressStream, BackupStream, CurveStream, ExecStream, FilesStream, ListStream, LogStream,
    PipelineRunStream, ServerStream, WatchStream,
};

/// Timeout for one attempt of a call.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// A coordinator client that follows the current leader. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Client {
    channel: LeaderChannel,
    changes: Changes,
    /// Set once the coordinator is known to be new enough for this client.
    release_check: Arc<OnceCell<()>>,
    retry: RetryPolicy,
    on_retry: Option<RetryCallback>,
}

/// Runs a call with retries. Each attempt gets a connection to the member that should be
/// tried next.
macro_rules! with_retries {
    ($client:expr, |$address:ident, $service:ident: $connect:ident| $attempt:expr) => {{
        let mut retries =
            RetryState::new($client.retry, $client.on_retry, $client.channel.member_count());
        loop {
            let ($address, $service) = $client.$connect();
            let error = match $attempt.await {
                Ok(reply) => {
                    $client.channel.record_success(&$address);
                    break Ok(reply);
                }
                Err(status) => Error::from_status(&status, &$address),
            };
            let next = $client.channel.record_failure(&$address, &error);
            match retries.next_delay(&error, next) {
                Some(pause) => tokio::time::sleep(pause).await,
                None => break Err(retries.final_error(error)),
            }
        }
    }};
}

/// Makes a unary call with retries.
macro_rules! call {
    ($client:expr, $service:ident, $method:ident, $request:expr) => {{
        let request = $request;
        with_retries!($client, |address, service: $service| async {
            let mut service = service;
            let mut message = Request::new(request.clone());
            message.set_timeout(CALL_TIMEOUT);
            service.$method(message).await.map(Response::into_inner)
        })
    }};
}

/// Repeats a unary call on each member in turn, until a reply comes from one that knows the leader
/// or all have been tried.
macro_rules! call_until {
    (
        $client:expr, $service:ident, $method:ident, $request:expr,
        |$reply:ident| $knows_leader:expr
    ) => {{
        let mut $reply = call!($client, $service, $method, $request)?;
        for _ in 1..$client.channel.member_count() {
            if $knows_leader {
                break;
            }
            $client.channel.advance();
            $reply = call!($client, $service, $method, $request)?;
        }
        Ok($reply)
    }};
}

mod data_sets;
mod job_changes;
mod node_data;
mod outputs;
mod people;
mod run_records;
mod sign_in;
mod tokens;

/// Sends a mutation with retries, on the stream that all changes of a client share.
macro_rules! change {
    ($client:expr, $change:ident, $outcome:ident, $request:expr) => {{
        let request = $request;
        $client.release_check.get_or_try_init(|| Box::pin($client.check_release())).await?;
        with_retries!($client, |address, service: muster| async {
            let change = Change::$change(request.clone());
            let outcome = $client.changes.submit(&address, service, change);
            match tokio::time::timeout(CALL_TIMEOUT, outcome).await {
                Ok(Ok(Outcome::$outcome(reply))) => Ok(reply),
                Ok(Ok(_)) => Err(Status::internal("the reply does not match the kind of change")),
                Ok(Err(status)) => Err(status),
                Err(_) => Err(Status::deadline_exceeded("no answer within a minute")),
            }
        })
    }};
}

impl Client {
    /// Returns the credentials that the client presents.
    pub fn credentials(&self) -> Credentials {
        self.channel.credentials.clone()
    }

    /// Creates a client that connects on first use. `addresses` is a comma-separated list
    /// of members.
    ///
    /// # Errors
    /// If an address is invalid or its scheme does not match the credentials.
    pub fn new(addresses: &str, credentials: Credentials) -> Result<Self, Error> {
        let channel = LeaderChannel::new(addresses, credentials)?;
        let changes = Changes::default();
        let retry = RetryPolicy::default();
        Ok(Self { channel, changes, release_check: Arc::default(), retry, on_retry: None })
    }

    /// Refuses a coordinator that is so old that it would ignore parts of a change.
    async fn check_release(&self) -> Result<(), Error> {
        let status = call!(self, muster, status, api::StatusRequest {})?;
        Release::check_peer("the coordinator", &status.version).map_err(|error| Error::Refused {
            code: Some(ErrorCode::MEMBERS_TOO_OLD),
            kind: Code::FailedPrecondition,
            message: error.to_string(),
            leader: None,
        })
    }

    fn muster(&self) -> (String, MusterClient<Connection>) {
        let (address, connection) = self.channel.current();
        let limit = muster_proto::MAX_MESSAGE_BYTES;
        let service = MusterClient::new(connection)
            .max_decoding_message_size(limit)
            .max_encoding_message_size(limit);
        (address, service)
    }

    fn folders(&self) -> (String, FoldersClient<Connection>) {
        let (address, connection) = self.channel.current();
        let limit = muster_proto::MAX_MESSAGE_BYTES;
        (address, FoldersClient::new(connection).max_decoding_message_size(limit))
    }

    fn models(&self) -> (String, ModelsClient<Connection>) {
        let (address, connection) = self.channel.current();
        (address, ModelsClient::new(connection))
    }

    fn members_service(&self) -> (String, MembersClient<Connection>) {
        let (address, connection) = self.channel.current();
        (address, MembersClient::new(connection))
    }

    fn trust_service(&self) -> (String, TrustClient<Connection>) {
        let (address, connection) = self.channel.current();
        let limit = muster_proto::MAX_MESSAGE_BYTES;
        (address, TrustClient::new(connection).max_decoding_message_size(limit))
    }

    /// Sets the retry policy.
    #[must_use]
    pub fn with_retry(mut self, retry: RetryPolicy) -> Self {
        self.retry = retry;
        self
    }

    /// Sets a callback that is invoked once when a call has been retried for a second.
    #[must_use]
    pub fn with_retry_callback(mut self, on_retry: RetryCallback) -> Self {
        self.on_retry = Some(on_retry);
        self
    }

    /// Sets a callback that receives a member's address whenever the responding member changes. It
    /// is never invoked while the client knows only one member.
    #[must_use]
    pub fn with_member_callback(mut self, callback: impl Fn(&str) + Send + Sync + 'static) -> Self {
        self.channel.set_member_callback(callback);
        self
    }

    /// Sets a function that names more members to try. It is called whenever a member is
    /// unavailable, and must not block.
    #[must_use]
    pub fn with_member_source(
        mut self,
        source: impl Fn() -> Vec<String> + Send + Sync + 'static,
    ) -> Self {
        self.channel.set_member_source(source);
        self
    }

    /// Returns the address of the member that the next call goes to.
    pub fn address(&self) -> String {
        self.channel.address()
    }

    /// Creates or updates objects. A request id is generated if the request has none.
    ///
    /// # Errors
    /// If the call fails. Refused documents are reported in the reply instead.
    pub async fn apply(&self, mut request: api::ApplyRequest) -> Result<api::ApplyReply, Error> {
        if request.request_id.is_empty() {
            request.request_id = new_request_id();
        }
        change!(self, Apply, Applied, request)
    }

    /// Gets one object.
    ///
    /// # Errors
    /// If the call fails or the object does not exist.
    pub async fn get(&self, request: api::GetRequest) -> Result<api::Object, Error> {
        call!(self, muster, get, request)
    }

    /// Lists objects.
    ///
    /// # Errors
    /// If the call fails.
    pub async fn list(&self, request: api::ListRequest) -> Result<api::ListReply, Error> {
        with_retries!(self, |address, service: muster| async {
            let mut service = service;
            let mut chunks = service.list_all(request.clone()).await?.into_inner();
            let mut reply = api::ListReply::default();
            while let Some(chunk) = chunks.message().await? {
                reply.items.extend(chunk.items);
                reply.resource_version = chunk.resource_version;
                reply.omitted = chunk.omitted;
            }
            Ok(reply)
        })
    }

    /// Starts streaming a list, for callers that need not hold all of it.
    ///
    /// # Errors
    /// If the call fails.
    pub async fn list_chunks(&self, request: api::ListRequest) -> Result<ListStream, Error> {
        with_retries!(self, |address, service: muster| async {
            let mut service = service;
            let chunks = service.list_all(request.clone()).await?;
            Ok(ServerStream::new(chunks, &address, &self.channel))
        })
    }

    /// Deletes a job.
    ///
    /// # Errors
    /// If the call fails or there is no such job.
    pub async fn delete(&self, mut request: api::DeleteRequest) -> Result<api::DeleteReply, Error> {
        if request.request_id.is_empty() {
            request.request_id = new_request_id();
        }
        change!(self, Delete, Deleted, request)
    }

    /// Explains why a job is waiting.
    ///
    /// # Errors
    /// If the call fails or the job does not exist.
    pub async fn explain(&self, request: api::ExplainRequest) -> Result<api::ExplainReply, Error> {
        call!(self, muster, explain, request)
    }

    /// Removes a node from the cluster.
    ///
    /// # Errors
    /// If the call fails, or the node is in use or unknown.
    pub async fn remove_node(&self, name: &str) -> Result<(), Error> {
        let request =
            api::RemoveNodeRequest { name: name.to_owned(), request_id: new_request_id() };
        call!(self, muster, remove_node, request).map(|_| ())
    }

    /// Cordons or uncordons a node. A cordoned node gets no new gangs.
    ///
    /// # Errors
    /// If the call fails or the node does not exist.
    pub async fn cordon_node(&self, name: &str, cordon: bool) -> Result<api::NodeReply, Error> {
        let name = name.to_owned();
        let request_id = new_request_id();
        let request = api::CordonNodeRequest { name, cordon, request_id, clear_faults: false };
        change!(self, CordonNode, Node, request)
    }

    /// Makes a node forget its past faults, and uncordons it. Faults that persist are found again.
    ///
    /// # Errors
    /// If the call fails, the node does not exist, or its agent does not answer.
    pub async fn clear_node_faults(&self, name: &str) -> Result<api::NodeReply, Error> {
        let name = name.to_owned();
        let request_id = new_request_id();
        let request =
            api::CordonNodeRequest { name, cordon: false, request_id, clear_faults: true };
        change!(self, CordonNode, Node, request)
    }

    /// Changes a node's labels. A request id is generated if the request has none.
    ///
    /// # Errors
    /// If the call fails, the node does not exist, or a label already has a different value.
    pub async fn label_node(
        &self,
        mut request: api::LabelNodeRequest,
    ) -> Result<api::NodeReply, Error> {
        if request.request_id.is_empty() {
            request.request_id = new_request_id();
        }
        change!(self, LabelNode, Node, request)
    }

    /// Changes a node's taints. A request id is generated if the request has none.
    ///
    /// # Errors
    /// If the call fails, the node or taint does not exist, or a taint already has a
    /// different value.
    pub async fn taint_node(
        &self,
        mut request: api::TaintNodeRequest,
    ) -> Result<api::NodeReply, Error> {
        if request.request_id.is_empty() {
            request.request_id = new_request_id();
        }
        change!(self, TaintNode, Node, request)
    }

    /// Lists the gangs that have live ranks on a node.
    ///
    /// # Errors
    /// If the call fails or the node does not exist.
    pub async fn gangs_on(&self, node: &str) -> Result<api::ListGangsReply, Error> {
        call!(self, muster, list_gangs, api::ListGangsRequest { node: node.to_owned() })
    }

    /// Evicts a gang from a cordoned node. Its ranks may still be stopping when this returns.
    ///
    /// # Errors
    /// If the call fails, the node is not cordoned, or the job's restart policy is `Never`.
    pub async fn evict_gang(&self, request: api::EvictGangRequest) -> Result<(), Error> {
        call!(self, muster, evict_gang, request).map(|_| ())
    }

    /// Returns the coordinator's status, preferably from a member that knows the leader.
    ///
    /// # Errors
    /// If the call fails.
    pub async fn status(&self) -> Result<api::StatusReply, Error> {
        call_until!(self, muster, status, api::StatusRequest {}, |reply| reply.leader != 0)
    }

    /// Returns the GPUs by model and, unless `namespace` is empty, its quotas and priority classes.
    ///
    /// # Errors
    /// If the call fails.
    pub async fn capacity(&self, namespace: &str) -> Result<api::CapacityReply, Error> {
        let namespace = namespace.to_owned();
        self.capacity_with(api::CapacityRequest { namespace, ..Default::default() }).await
    }

    /// Like [`Self::capacity`], with all options.
    ///
    /// # Errors
    /// If the call fails.
    pub async fn capacity_with(
        &self,
        request: api::CapacityRequest,
    ) -> Result<api::CapacityReply, Error> {
        call!(self, muster, get_capacity, request)
    }

    /// Returns the current resource usage of nodes and replicas. An empty namespace means
    /// all namespaces.
    ///
    /// # Errors
    /// If the call fails.
    pub async fn usage(&self, namespace: &str) -> Result<api::GetUsageReply, Error> {
        call!(self, muster, get_usage, api::GetUsageRequest { namespace: namespace.to_owned() })
    }

    /// Returns sums or records of the usage ledger.
    ///
    /// # Errors
    /// If the call fails or is refused.
    pub async fn ledger(&self, request: api::LedgerRequest) -> Result<api::LedgerReply, Error> {
        with_retries!(self, |address, service: muster| async {
            let mut service = service;
            let mut chunks = service.get_ledger(request.clone()).await?.into_inner();
            let mut reply = api::LedgerReply::default();
            while let Some(chunk) = chunks.message().await? {
                reply.rows.extend(chunk.rows);
                reply.records.extend(chunk.records);
                reply.summarized_attempts += chunk.summarized_attempts;
            }
            Ok(reply)
        })
    }

    /// Lists what a RetentionPolicy with this `spec`, given as JSON, would delete now.
    ///
    /// # Errors
    /// If the call fails or is refused.
    pub async fn preview_retention(&self, spec: &str) -> Result<Vec<api::Ref>, Error> {
        with_retries!(self, |address, service: muster| async {
            let mut service = service;
            let request = api::PreviewRetentionRequest { spec: spec.to_owned() };
            let mut chunks = service.preview_retention(request).await?.into_inner();
            let mut expired = Vec::new();
            while let Some(chunk) = chunks.message().await? {
                expired.extend(chunk.expired);
            }
            Ok(expired)
        })
    }

    /// Changes the versions or aliases of a model. The call has no timeout, because it may copy
    /// large files.
    ///
    /// # Errors
    /// If the call fails or is refused.
    pub async fn change_model(
        &self,
        request: api::ChangeModelRequest,
    ) -> Result<api::ChangeModelReply, Error> {
        let request = api::ChangeModelRequest { request_id: new_request_id(), ..request };
        with_retries!(self, |address, service: models| async {
            let mut service = service;
            service.change_model(request.clone()).await.map(Response::into_inner)
        })
    }

    /// Returns a job's checkpoints, generations and goodput.
    ///
    /// # Errors
    /// If the call fails or is refused.
    pub async fn training(&self, job: api::TrainingRequest) -> Result<api::TrainingReply, Error> {
        call!(self, muster, get_training, job)
    }

    /// Requests a checkpoint from a job.
    ///
    /// # Errors
    /// If the call fails or is refused.
    pub async fn request_checkpoint(
        &self,
        job: api::TrainingRequest,
    ) -> Result<api::TrainingReply, Error> {
        call!(self, muster, request_checkpoint, job)
    }

    /// Removes checkpoints from a job's record.
    ///
    /// # Errors
    /// If it is refused, or the call fails.
    pub async fn remove_checkpoints(
        &self,
        job: api::TrainingRequest,
        names: Vec<String>,
    ) -> Result<api::TrainingReply, Error> {
        let request = api::RemoveCheckpointsRequest { job: Some(job), names };
        call!(self, muster, remove_checkpoints, request)
    }

    /// Moves a pin to a checkpoint of a job, or removes the pin.
    ///
    /// # Errors
    /// If it is refused, or the call fails.
    pub async fn pin_checkpoint(
        &self,
        job: api::TrainingRequest,
        name: String,
        checkpoint: Option<String>,
    ) -> Result<api::TrainingReply, Error> {
        let checkpoint = checkpoint.unwrap_or_default();
        let request = api::PinCheckpointRequest { job: Some(job), name, checkpoint };
        call!(self, muster, pin_checkpoint, request)
    }

    /// Returns the stack traces of a job's training processes.
    ///
    /// # Errors
    /// If the call fails or is refused.
    pub async fn stacks(&self, job: api::TrainingRequest) -> Result<api::StacksReply, Error> {
        call!(self, muster, get_stacks, job)
    }

    /// Returns which nodes have the artifacts of a pipeline run.
    ///
    /// # Errors
    /// If the call fails or the run does not exist.
    pub async fn locate_artifacts(
        &self,
        namespace: &str,
        run: &str,
    ) -> Result<api::LocateArtifactsReply, Error> {
        let request = api::LocateArtifactsRequest { namespace: namespace.into(), run: run.into() };
        call!(self, muster, locate_artifacts, request)
    }

    /// Returns the metrics that a trial has reported.
    ///
    /// # Errors
    /// If the call fails or the trial does not exist.
    pub async fn metrics(
        &self,
        namespace: &str,
        trial: &str,
    ) -> Result<api::GetMetricsReply, Error> {
        let namespace = namespace.to_owned();
        let trial = trial.to_owned();
        call!(self, muster, get_metrics, api::GetMetricsRequest { namespace, trial })
    }

    /// Streams the progress of a pipeline run until it ends. With `once`, only the current progress
    /// is sent.
    ///
    /// # Errors
    /// If the call fails or the run does not exist.
    pub async fn follow_pipeline_run(
        &self,
        namespace: &str,
        run: &str,
        once: bool,
    ) -> Result<PipelineRunStream, Error> {
        let namespace = namespace.to_owned();
        let run = run.to_owned();
        let request = api::FollowPipelineRunRequest { namespace, run, once };
        with_retries!(self, |address, service: muster| async {
            let mut service = service;
            let progress = service.follow_pipeline_run(request.clone()).await?;
            Ok(ServerStream::new(progress, &address, &self.channel))
        })
    }

    /// Starts an all-reduce check of nodes. The stream yields a single reply, which may take
    /// minutes.
    ///
    /// # Errors
    /// If the call fails or is refused.
    pub async fn check_nodes(
        &self,
        request: api::CheckNodesRequest,
    ) -> Result<ServerStream<api::CheckNodesReply>, Error> {
        with_retries!(self, |address, service: muster| async {
            let mut service = service;
            let replies = service.check_nodes(request.clone()).await?;
            Ok(ServerStream::new(replies, &address, &self.channel))
        })
    }

    /// Starts a watch.
    ///
    /// # Errors
    /// If it cannot be started.
    pub async fn watch(&self, request: api::WatchRequest) -> Result<WatchStream, Error> {
        with_retries!(self, |address, service: muster| async {
            let mut service = service;
            let events = service.watch(request.clone()).await?;
            Ok(ServerStream::new(events, &address, &self.channel))
        })
    }

    /// Starts streaming logs.
    ///
    /// # Errors
    /// If the logs cannot be read.
    pub async fn logs(&self, request: api::LogsRequest) -> Result<LogStream, Error> {
        with_retries!(self, |address, service: muster| async {
            let mut service = service;
            let chunks = service.logs(request.clone()).await?;
            Ok(ServerStream::new(chunks, &address, &self.channel))
        })
    }

    /// Runs a program in a replica, or reattaches to one. The first message names the program and
    /// the replica, and must already be in the channel. The call is not retried, because a failed
    /// attempt consumes the inputs.
    ///
    /// # Errors
    /// If the program cannot be started.
    pub async fn exec(&self, inputs: mpsc::Receiver<api::ExecInput>) -> Result<ExecStream, Error> {
        let (address, mut service) = self.muster();
        match service.exec(ReceiverStream::new(inputs)).await {
            Ok(outputs) => Ok(ServerStream::new(outputs, &address, &self.channel)),
            Err(status) => {
                let error = Error::from_status(&status, &address);
                self.channel.record_failure(&address, &error);
                Err(error)
            }
        }
    }

    /// Counts the nodes that can see a local file through a shared file system.
    ///
    /// # Errors
    /// If the call fails.
    pub async fn find_file(
        &self,
        request: api::FindFileRequest,
    ) -> Result<api::FindFileReply, Error> {
        call!(self, folders, find_file, request)
    }

    /// Returns the digests of the parts of a folder that the coordinator lacks.
    ///
    /// # Errors
    /// If the call fails.
    pub async fn missing_parts(&self, folder: api::FolderName) -> Result<Vec<Vec<u8>>, Error> {
        let name = api::FolderPart { folder: Some(folder), ..api::FolderPart::default() };
        with_retries!(self, |address, service: folders| async {
            let mut service = service;
            let reply = service.send_folder(tokio_stream::once(name.clone())).await?;
            Ok(reply.into_inner().missing)
        })
    }

    /// Uploads parts of a folder, which the first message names, and returns the digests that are
    /// still missing. The call is not retried, but the coordinator keeps the parts received before
    /// a failure.
    ///
    /// # Errors
    /// If the call fails.
    pub async fn send_folder(
        &self,
        parts: mpsc::Receiver<api::FolderPart>,
    ) -> Result<Vec<Vec<u8>>, Error> {
        let (address, mut service) = self.folders();
        match service.send_folder(ReceiverStream::new(parts)).await {
            Ok(reply) => Ok(reply.into_inner().missing),
            Err(status) => {
                let error = Error::from_status(&status, &address);
                self.channel.record_failure(&address, &error);
                Err(error)
            }
        }
    }

    /// Starts streaming the tree of files from a replica's working directory.
    ///
    /// # Errors
    /// If the files cannot be read.
    pub async fn files(&self, request: api::GetFilesRequest) -> Result<FilesStream, Error> {
        with_retries!(self, |address, service: muster| async {
            let mut service = service;
            let chunks = service.get_files(request.clone()).await?;
            Ok(ServerStream::new(chunks, &address, &self.channel))
        })
    }

    /// Reads the curves of a job.
    ///
    /// # Errors
    /// If the job does not exist, or the call fails.
    pub async fn curves(&self, request: api::GetCurvesRequest) -> Result<CurveStream, Error> {
        with_retries!(self, |address, service: muster| async {
            let mut service = service;
            let pieces = service.get_curves(request.clone()).await?;
            Ok(ServerStream::new(pieces, &address, &self.channel))
        })
    }

    /// Lists the coordinator's members, preferably from a member that knows the leader.
    ///
    /// # Errors
    /// If the call fails.
    pub async fn members(&self) -> Result<api::ListMembersReply, Error> {
        let request = api::ListMembersRequest {};
        call_until!(self, members_service, list_members, request, |reply| {
            reply.members.iter().any(|member| member.role == "Leader")
        })
    }

    /// Starts streaming a backup of the current state, in the format that `muster restore` reads.
    ///
    /// # Errors
    /// If the leader cannot be reached.
    pub async fn backup(&self) -> Result<BackupStream, Error> {
        with_retries!(self, |address, service: members_service| async {
            let mut service = service;
            let chunks = service.backup(api::BackupRequest {}).await?;
            Ok(ServerStream::new(chunks, &address, &self.channel))
        })
    }

    /// Returns which Secrets are encrypted with which key.
    ///
    /// # Errors
    /// If the call fails.
    pub async fn encryption_status(&self) -> Result<api::EncryptionStatus, Error> {
        let request = api::GetEncryptionRequest {};
        call!(self, members_service, get_encryption, request)
    }

    /// Replaces the key that encrypts Secrets, if its id is `replaces`. `None` turns encryption on.
    ///
    /// # Errors
    /// If the call fails, or a majority of the members cannot store the new key.
    pub async fn rotate_key(&self, replaces: Option<String>) -> Result<(), Error> {
        let request = api::RotateKeyRequest { replaces };
        call!(self, members_service, rotate_key, request).map(|_| ())
    }

    /// Removes a member from the cluster.
    ///
    /// # Errors
    /// If the call fails, or the member is unknown or the last one.
    pub async fn remove_member(&self, member: u64) -> Result<(), Error> {
        let request = api::RemoveMemberRequest { member, request_id: new_request_id() };
        call!(self, members_service, remove_member, request).map(|_| ())
    }

    /// Sets cluster time to the leader's clock. Returns the step in milliseconds.
    ///
    /// # Errors
    /// If the call fails, or jobs are running and `force` is not set.
    pub async fn reset_time(&self, force: bool) -> Result<i64, Error> {
        let request = api::ResetTimeRequest { force };
        call!(self, members_service, reset_time, request).map(|reply| reply.moved_ms)
    }

    /// Transfers leadership to member `to`, or to the most up-to-date member if `to` is 0. Returns
    /// whether that member was already the leader.
    ///
    /// # Errors
    /// If the call fails, or the member cannot lead.
    pub async fn transfer_leader(&self, to: u64) -> Result<bool, Error> {
        let request = api::TransferLeaderRequest { to };
        call!(self, members_service, transfer_leader, request).map(|reply| reply.led)
    }
}

fn new_request_id() -> Vec<u8> {
    Uuid::new_v4().into_bytes().to_vec()
}
