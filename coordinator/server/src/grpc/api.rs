//! The `Muster` gRPC service: authorizes each call and passes it to its handler.

use std::sync::Arc;

use muster_apiserver::{
    Caller, DISK_PRESSURE, Feed, PendingReasons, Writer, audit, caller, has_only_amd_gpus,
    status_of,
};
use muster_driver::Driver;
use muster_model::AccessRole;
use muster_proto::v1 as wire;
use muster_service::Tasks;
use muster_sessions::{AgentCalls, ExecOutputs, Hub, PreparationProgress};
use muster_state::{Body, RemoveNode, State};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::changes::Changes;
use super::objects::ObjectType;
use super::{
    apply, check_nodes, curves, data, delete, explain, files, job_changes, ledger, logs, metrics,
    nodes, pipelines, programs, retention, stacks, training, usage, watch,
};
use crate::data::DataContext;
use crate::peers::DiskStatus;

/// The state that the API handlers share.
#[derive(Debug, Clone)]
pub(crate) struct ApiContext {
    pub(crate) driver: Driver,
    pub(crate) writer: Writer,
    pub(crate) feed: Arc<Feed>,
    pub(crate) hub: Arc<Hub>,
    pub(crate) pending_reasons: Arc<PendingReasons>,
    pub(crate) preparation: Arc<PreparationProgress>,
    /// Whom jobs are rendered for. Without a reader, they have no findings.
    pub(crate) reader: Option<Caller>,
    pub(crate) calls: Arc<AgentCalls>,
    pub(crate) data: DataContext,
    pub(crate) disk_status: DiskStatus,
    pub(crate) tasks: Tasks,
    pub(crate) cluster: String,
}

/// The implementation of the `Muster` gRPC service.
#[derive(Debug, Clone)]
pub(crate) struct Api {
    context: ApiContext,
}

impl ApiContext {
    pub(super) async fn read<T>(&self, read: impl FnOnce(&State) -> T) -> Result<T, Status> {
        self.driver.read_linearizable(read).await.map_err(|error| status_of(&error))
    }

    /// Like [`ApiContext::read`], for closures that may take a long time.
    pub(super) async fn render<T: Send + 'static>(
        &self,
        render: impl FnOnce(&State) -> T + Send + 'static,
    ) -> Result<T, Status> {
        self.driver.render(render).await.map_err(|error| status_of(&error))
    }
}

impl Api {
    pub(crate) fn new(context: ApiContext) -> Self {
        Self { context }
    }
}

#[tonic::async_trait]
impl wire::muster_server::Muster for Api {
    type ListAllStream = futures_util::stream::BoxStream<'static, Result<wire::ListReply, Status>>;
    type WatchStream = ReceiverStream<Result<wire::WatchEvent, Status>>;
    type LogsStream = ReceiverStream<Result<wire::LogChunk, Status>>;
    type ExecStream = ExecOutputs;
    type ChangeStream = Changes;
    type CheckNodesStream = check_nodes::Replies;
    type ListDataStream = data::Replies;
    type GetLedgerStream = ledger::Replies;
    type PreviewRetentionStream = retention::Replies;
    type GetFilesStream = files::Chunks;
    type AskOutputsStream = files::Chunks;
    type GetCurvesStream = curves::Pieces;
    type FollowPipelineRunStream = ReceiverStream<Result<wire::PipelineRunProgress, Status>>;

    async fn apply(
        &self,
        request: Request<wire::ApplyRequest>,
    ) -> Result<Response<wire::ApplyReply>, Status> {
        let caller = caller(&request)?;
        apply::apply(&self.context.writer, &caller, request.into_inner()).await.map(Response::new)
    }

    async fn get(
        &self,
        request: Request<wire::GetRequest>,
    ) -> Result<Response<wire::Object>, Status> {
        let caller = caller(&request)?;
        let request = request.into_inner();
        let namespace = apply::namespace(&request.namespace)?;
        ObjectType::named(&request.kind)?.authorize(
            &caller,
            "get",
            &request.name,
            Some(&namespace),
        )?;
        self.context.for_reader(caller).get(request).await.map(Response::new)
    }

    async fn list_all(
        &self,
        request: Request<wire::ListRequest>,
    ) -> Result<Response<Self::ListAllStream>, Status> {
        let caller = caller(&request)?;
        let request = request.into_inner();
        authorize_list(&caller, "list", &request.kind, &request.namespace)?;
        let chunks = self.context.for_reader(caller).list(request).await?;
        Ok(Response::new(Box::pin(tokio_stream::iter(chunks.map(Ok)))))
    }

    async fn watch(
        &self,
        request: Request<wire::WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let caller = caller(&request)?;
        authorize_list(&caller, "watch", &request.get_ref().kind, &request.get_ref().namespace)?;
        // Only the leader sees every change. On any other member this read fails with a redirect.
        self.context.read(|_| ()).await?;
        watch::watch(self.context.for_reader(caller), request.into_inner()).map(Response::new)
    }

    async fn delete(
        &self,
        request: Request<wire::DeleteRequest>,
    ) -> Result<Response<wire::DeleteReply>, Status> {
        let caller = caller(&request)?;
        delete::delete(&self.context, &caller, request.into_inner()).await.map(Response::new)
    }

    async fn change(
        &self,
        request: Request<Streaming<wire::ChangeRequest>>,
    ) -> Result<Response<Self::ChangeStream>, Status> {
        let stop = self.context.tasks.token();
        Changes::new(self.clone(), stop, request).map(Response::new)
    }

    async fn cancel_indexes(
        &self,
        request: Request<wire::CancelIndexesRequest>,
    ) -> Result<Response<wire::CancelIndexesReply>, Status> {
        let caller = caller(&request)?;
        let request = request.into_inner();
        job_changes::cancel_indexes(&self.context, &caller, request).await.map(Response::new)
    }

    async fn extend_time_limit(
        &self,
        request: Request<wire::ExtendTimeLimitRequest>,
    ) -> Result<Response<wire::ExtendTimeLimitReply>, Status> {
        let caller = caller(&request)?;
        let request = request.into_inner();
        job_changes::extend_time_limit(&self.context, &caller, request).await.map(Response::new)
    }

    async fn explain(
        &self,
        request: Request<wire::ExplainRequest>,
    ) -> Result<Response<wire::ExplainReply>, Status> {
        let caller = caller(&request)?;
        explain::explain(&self.context, caller, request.into_inner()).await.map(Response::new)
    }

    async fn logs(
        &self,
        request: Request<wire::LogsRequest>,
    ) -> Result<Response<Self::LogsStream>, Status> {
        let caller = caller(&request)?;
        let namespace = apply::namespace(&request.get_ref().namespace)?;
        audit::object("jobs", namespace.as_str(), &request.get_ref().name);
        caller.require(AccessRole::Viewer, Some(&namespace), "read logs")?;
        logs::logs(self.context.clone(), request.into_inner()).await.map(Response::new)
    }

    async fn exec(
        &self,
        request: Request<Streaming<wire::ExecInput>>,
    ) -> Result<Response<Self::ExecStream>, Status> {
        programs::exec(&self.context, request).await.map(Response::new)
    }

    async fn get_files(
        &self,
        request: Request<wire::GetFilesRequest>,
    ) -> Result<Response<Self::GetFilesStream>, Status> {
        files::files(&self.context, request).await.map(Response::new)
    }

    async fn find_outputs(
        &self,
        request: Request<wire::FindOutputsRequest>,
    ) -> Result<Response<wire::FindOutputsReply>, Status> {
        super::outputs::find(&self.context, request).await.map(Response::new)
    }

    async fn ask_outputs(
        &self,
        request: Request<wire::AskOutputsRequest>,
    ) -> Result<Response<Self::AskOutputsStream>, Status> {
        super::outputs::ask(&self.context, request).await.map(Response::new)
    }

    async fn remove_node(
        &self,
        request: Request<wire::RemoveNodeRequest>,
    ) -> Result<Response<wire::RemoveNodeReply>, Status> {
        audit::object("nodes", "", &request.get_ref().name);
        require_admin(&request, "remove nodes")?;
        let wire::RemoveNodeRequest { name, request_id } = request.into_inner();
        let id = apply::request_id(&request_id)?;
        let body = Body::RemoveNode(RemoveNode { name });
        self.context.driver.submit(id, body).await.map_err(|error| status_of(&error))?;
        Ok(Response::new(wire::RemoveNodeReply {}))
    }

    async fn cordon_node(
        &self,
        request: Request<wire::CordonNodeRequest>,
    ) -> Result<Response<wire::NodeReply>, Status> {
        audit::object("nodes", "", &request.get_ref().name);
        audit::detail(if request.get_ref().cordon { "cordon" } else { "uncordon" });
        require_admin(&request, "cordon nodes")?;
        nodes::cordon(&self.context, request.into_inner()).await.map(Response::new)
    }

    async fn label_node(
        &self,
        request: Request<wire::LabelNodeRequest>,
    ) -> Result<Response<wire::NodeReply>, Status> {
        audit::object("nodes", "", &request.get_ref().name);
        require_admin(&request, "label nodes")?;
        nodes::label(&self.context, request.into_inner()).await.map(Response::new)
    }

    async fn taint_node(
        &self,
        request: Request<wire::TaintNodeRequest>,
    ) -> Result<Response<wire::NodeReply>, Status> {
        audit::object("nodes", "", &request.get_ref().name);
        require_admin(&request, "taint nodes")?;
        nodes::taint(&self.context, request.into_inner()).await.map(Response::new)
    }

    async fn check_nodes(
        &self,
        request: Request<wire::CheckNodesRequest>,
    ) -> Result<Response<Self::CheckNodesStream>, Status> {
        audit::object("nodes", "", &request.get_ref().names.join(","));
        require_admin(&request, "check nodes")?;
        check_nodes::check(&self.context, request.into_inner()).await.map(Response::new)
    }

    async fn list_gangs(
        &self,
        request: Request<wire::ListGangsRequest>,
    ) -> Result<Response<wire::ListGangsReply>, Status> {
        caller(&request)?.require(AccessRole::Viewer, None, "list the gangs of nodes")?;
        nodes::gangs(&self.context, request.into_inner()).await.map(Response::new)
    }

    async fn evict_gang(
        &self,
        request: Request<wire::EvictGangRequest>,
    ) -> Result<Response<wire::EvictGangReply>, Status> {
        audit::object("nodes", "", &request.get_ref().node);
        audit::detail(&request.get_ref().job_uid);
        require_admin(&request, "drain nodes")?;
        nodes::evict(&self.context, request.into_inner()).await.map(Response::new)
    }

    async fn status(
        &self,
        _request: Request<wire::StatusRequest>,
    ) -> Result<Response<wire::StatusReply>, Status> {
        let role = self.context.driver.role();
        // Any member answers this call, from its local state.
        let (applied, digest, nodes, jobs) = self.context.driver.read_applied(|state| {
            let tables = state.tables();
            let jobs = state.job_count() - state.earlier_run_count();
            (state.applied().0, state.digest(), tables.nodes.len(), jobs)
        });
        let state = self.context.driver.applied();
        let unreadable_secrets = state.unreadable_secrets().count();
        let members = state.tables().members.iter().map(|(id, _)| id.0);
        // A follower hears only from the leader, so its reports of the others may be old.
        let heard =
            members.filter(|id| role.leads || *id == role.member || Some(*id) == role.leader);
        let taints = state.tables().nodes.iter().flat_map(|(_, node)| &node.taints);
        let full_nodes = taints.filter(|it| it.taint.key == DISK_PRESSURE).count();
        Ok(Response::new(wire::StatusReply {
            full_members: heard.filter(|id| self.context.disk_status.is_full(*id)).collect(),
            full_nodes: u32::try_from(full_nodes).unwrap_or(u32::MAX),
            unreadable_secrets: u32::try_from(unreadable_secrets).unwrap_or(u32::MAX),
            has_only_amd_gpus: self.context.driver.read_applied(has_only_amd_gpus),
            clock_offset_ms: muster_driver::Clock.large_offset(),
            unoptimized: cfg!(debug_assertions),
            version: env!("CARGO_PKG_VERSION").into(),
            member: role.member,
            leader: role.leader.unwrap_or(0),
            term: role.term,
            applied,
            digest: digest.to_string(),
            nodes: u32::try_from(nodes).unwrap_or(u32::MAX),
            sessions: u32::try_from(self.context.hub.session_count()).unwrap_or(u32::MAX),
            jobs: u32::try_from(jobs).unwrap_or(u32::MAX),
            pid: std::process::id(),
            cluster: self.context.cluster.clone(),
        }))
    }

    async fn get_usage(
        &self,
        request: Request<wire::GetUsageRequest>,
    ) -> Result<Response<wire::GetUsageReply>, Status> {
        let caller = caller(&request)?;
        usage::usage(&self.context, &caller, request.into_inner()).await.map(Response::new)
    }

    async fn list_data(
        &self,
        request: Request<wire::ListDataRequest>,
    ) -> Result<Response<Self::ListDataStream>, Status> {
        let caller = caller(&request)?;
        data::list(&self.context, caller, request.into_inner()).await.map(Response::new)
    }

    async fn move_data(
        &self,
        request: Request<wire::MoveDataRequest>,
    ) -> Result<Response<wire::MoveDataReply>, Status> {
        let caller = caller(&request)?;
        data::start_move(&self.context, &caller, request.into_inner()).await.map(Response::new)
    }

    async fn delete_data(
        &self,
        request: Request<wire::DeleteDataRequest>,
    ) -> Result<Response<wire::DeleteDataReply>, Status> {
        let caller = caller(&request)?;
        data::delete(&self.context, &caller, request.into_inner()).await.map(Response::new)
    }

    async fn get_capacity(
        &self,
        request: Request<wire::CapacityRequest>,
    ) -> Result<Response<wire::CapacityReply>, Status> {
        let caller = caller(&request)?;
        let namespace = match request.get_ref().namespace.as_str() {
            "" => None,
            named => Some(apply::namespace(named)?),
        };
        if namespace.is_some() || !caller.has_any_role() {
            caller.require(AccessRole::Viewer, namespace.as_ref(), "see quotas and free GPUs")?;
        }

        let owner = caller.user_name().unwrap_or_else(muster_model::UserName::unknown);
        let user = muster_state::charged_user(&owner);
        let selector = request.into_inner().node_selector.into_iter().collect();
        let read = move |state: &State| {
            muster_apiserver::queues::capacity(state, namespace.as_ref(), &user, &selector)
        };
        self.context.render(read).await.map(Response::new)
    }

    async fn get_ledger(
        &self,
        request: Request<wire::LedgerRequest>,
    ) -> Result<Response<Self::GetLedgerStream>, Status> {
        let caller = caller(&request)?;
        ledger::ledger(&self.context, caller, request.into_inner()).await.map(Response::new)
    }

    async fn preview_retention(
        &self,
        request: Request<wire::PreviewRetentionRequest>,
    ) -> Result<Response<Self::PreviewRetentionStream>, Status> {
        require_admin(&request, "preview the retention")?;
        retention::preview(&self.context, &request.get_ref().spec).await.map(Response::new)
    }

    async fn get_training(
        &self,
        request: Request<wire::TrainingRequest>,
    ) -> Result<Response<wire::TrainingReply>, Status> {
        let caller = caller(&request)?;
        training::get(&self.context, &caller, request.into_inner()).await.map(Response::new)
    }

    async fn request_checkpoint(
        &self,
        request: Request<wire::TrainingRequest>,
    ) -> Result<Response<wire::TrainingReply>, Status> {
        let caller = caller(&request)?;
        training::request(&self.context, &caller, request.into_inner()).await.map(Response::new)
    }

    async fn remove_checkpoints(
        &self,
        request: Request<wire::RemoveCheckpointsRequest>,
    ) -> Result<Response<wire::TrainingReply>, Status> {
        let caller = caller(&request)?;
        training::remove(&self.context, &caller, request.into_inner()).await.map(Response::new)
    }

    async fn pin_checkpoint(
        &self,
        request: Request<wire::PinCheckpointRequest>,
    ) -> Result<Response<wire::TrainingReply>, Status> {
        let caller = caller(&request)?;
        training::pin(&self.context, &caller, request.into_inner()).await.map(Response::new)
    }

    async fn get_stacks(
        &self,
        request: Request<wire::TrainingRequest>,
    ) -> Result<Response<wire::StacksReply>, Status> {
        let caller = caller(&request)?;
        stacks::stacks(&self.context, &caller, request.into_inner()).await.map(Response::new)
    }

    async fn get_curves(
        &self,
        request: Request<wire::GetCurvesRequest>,
    ) -> Result<Response<Self::GetCurvesStream>, Status> {
        let caller = caller(&request)?;
        curves::curves(&self.context, &caller, request.into_inner()).await.map(Response::new)
    }

    async fn get_metrics(
        &self,
        request: Request<wire::GetMetricsRequest>,
    ) -> Result<Response<wire::GetMetricsReply>, Status> {
        let caller = caller(&request)?;
        metrics::metrics(&self.context, &caller, request.into_inner()).await.map(Response::new)
    }

    async fn locate_artifacts(
        &self,
        request: Request<wire::LocateArtifactsRequest>,
    ) -> Result<Response<wire::LocateArtifactsReply>, Status> {
        let caller = caller(&request)?;
        let request = request.into_inner();
        pipelines::locate_artifacts(&self.context, &caller, request).await.map(Response::new)
    }

    async fn follow_pipeline_run(
        &self,
        request: Request<wire::FollowPipelineRunRequest>,
    ) -> Result<Response<Self::FollowPipelineRunStream>, Status> {
        let caller = caller(&request)?;
        pipelines::follow(&self.context, &caller, request.into_inner()).await.map(Response::new)
    }
}

/// Requires the cluster-wide admin role, which operations outside of namespaces need.
fn require_admin<T>(request: &Request<T>, action: &str) -> Result<(), Status> {
    caller(request)?.require(AccessRole::Admin, None, action)
}

/// Checks that the caller may list or watch a type. An empty namespace means all namespaces.
fn authorize_list(caller: &Caller, verb: &str, kind: &str, namespace: &str) -> Result<(), Status> {
    let namespace = match namespace {
        "" => None,
        named => Some(apply::namespace(named)?),
    };
    ObjectType::named(kind)?.authorize(caller, verb, "", namespace.as_ref())
}
