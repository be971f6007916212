//! The `Watch` call. Jobs and nodes are served from the hub here, and other resources
//! by [`watch_objects`].

use std::collections::BTreeSet;
use std::convert::Infallible;

use muster_apiserver::{job_ref, jobs_behind_name, status_of};
use muster_kinds::{Resource, Source};
use muster_model::{JobId, JobKind, NodeId};
use muster_proto::v1 as wire;
use muster_proto::v1::watch_event::Type;
use muster_service::{OnEnd, OnStop, TaskKind};
use muster_state::State;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::api::ApiContext;
use super::{objects, watch_objects};

/// The number of events buffered for a watcher before backpressure applies.
const CHANNEL_CAPACITY: usize = 64;

const WATCH: TaskKind = TaskKind { name: "watch", on_stop: OnStop::Abort, on_end: OnEnd::Log };

pub(super) type Events = mpsc::Sender<Result<wire::WatchEvent, Status>>;

/// The objects that a hub-based watch covers.
#[derive(Debug, Clone)]
enum Subject {
    /// Jobs of one kind, or of any.
    Jobs(Option<JobKind>),
    Nodes,
}

/// Starts a watch.
pub(super) fn watch(
    context: ApiContext,
    request: wire::WatchRequest,
) -> Result<ReceiverStream<Result<wire::WatchEvent, Status>>, Status> {
    let wanted = objects::ObjectType::named(&request.kind)?;
    let (events, stream) = mpsc::channel(CHANNEL_CAPACITY);
    context.tasks.clone().spawn(WATCH, async move {
        let errors = events.clone();
        let Err(status) = run(context, wanted, request, events).await;
        tracing::debug!(%status, "watch ended");
        let _ = errors.send(Err(status)).await;
        Ok::<(), Infallible>(())
    });
    Ok(ReceiverStream::new(stream))
}

async fn run(
    context: ApiContext,
    wanted: objects::ObjectType,
    request: wire::WatchRequest,
    events: Events,
) -> Result<Infallible, Status> {
    let kind = |resource: Resource| Some(JobKind(resource.info().kind.to_owned()));
    let subject = match wanted {
        objects::ObjectType::AnyJob => Subject::Jobs(None),
        objects::ObjectType::One(resource) => match resource.source() {
            Source::Jobs => Subject::Jobs(kind(resource)),
            Source::Nodes => Subject::Nodes,
            // A standalone pod is a job, so it has a summary.
            Source::Pods
                if context.find("pod", &request.namespace, &request.name).await.is_ok() =>
            {
                Subject::Jobs(kind(resource))
            }
            _ => return watch_objects::run(context, resource, request, events).await,
        },
    };
    Watch { context, subject, request, sent_jobs: BTreeSet::new(), events }.run().await
}

struct Watch {
    context: ApiContext,
    subject: Subject,
    request: wire::WatchRequest,
    /// The jobs that have been sent to the watcher.
    sent_jobs: BTreeSet<JobId>,
    events: Events,
}

impl Watch {
    async fn run(mut self) -> Result<Infallible, Status> {
        let watcher = self.context.hub.watch();
        let (jobs, nodes) = self
            .context
            .read(|state| {
                // An archived job is sent only to a watcher that names it.
                let jobs: BTreeSet<JobId> = match self.request.name.as_str() {
                    "" => state.tables().jobs.iter().map(|(id, _)| *id).collect(),
                    name => jobs_behind_name(state, None, name),
                };
                let nodes: BTreeSet<NodeId> =
                    state.tables().nodes.iter().map(|(id, _)| *id).collect();
                (jobs, nodes)
            })
            .await?;
        self.send_changes(jobs, nodes).await?;

        self.send(Type::Synced, None).await?;
        loop {
            // Detect a disconnected watcher even while nothing changes.
            let changes = tokio::select! {
                changes = watcher.take() => changes,
                () = self.events.closed() => return Err(Status::cancelled("the watcher is gone")),
                deposed = deposed(&self.context) => return Err(deposed),
            };
            self.send_changes(changes.jobs, changes.nodes).await?;

            for (id, (key, uid)) in changes.gone {
                self.send_deletion(id, job_ref(&key, &uid)).await?;
            }
        }
    }

    async fn send_deletion(&mut self, id: JobId, job: wire::Ref) -> Result<(), Status> {
        if !self.sent_jobs.remove(&id) {
            return Ok(());
        }
        let object = wire::Object { r#ref: Some(job), ..wire::Object::default() };
        self.send(Type::Deleted, Some(object)).await
    }

    async fn send(&self, kind: Type, object: Option<wire::Object>) -> Result<(), Status> {
        let event = wire::WatchEvent { r#type: kind.into(), object };
        self.events.send(Ok(event)).await.map_err(|_| Status::cancelled("the watcher is gone"))
    }

    async fn send_changes(
        &mut self,
        jobs: BTreeSet<JobId>,
        nodes: BTreeSet<NodeId>,
    ) -> Result<(), Status> {
        if let Subject::Nodes = self.subject {
            let context = self.context.clone();
            let name = self.request.name.clone();
            let render = move |state: &State| {
                let mut objects = Vec::new();
                for id in nodes {
                    if name.is_empty()
                        || state.node(id).is_some_and(|node| node.name.as_str() == name)
                    {
                        objects.extend(context.node(state, id));
                    }
                }
                objects
            };
            for object in self.context.render(render).await? {
                self.send(Type::Modified, Some(object)).await?;
            }
            return Ok(());
        }

        let context = self.context.clone();
        let request = self.request.clone();
        let subject = self.subject.clone();
        let render = move |state: &State| {
            let mut objects = Vec::new();
            let mut replaced = Vec::new();
            for id in jobs {
                if is_watched(state, &subject, &request, id) {
                    objects.extend(context.job(state, id).map(|object| (id, object)));
                } else if let Some(job) = state.job(id).filter(|job| job.key.is_earlier_run()) {
                    let name = job.key.name.without_run().to_string();
                    replaced.push((id, wire::Ref { name, ..job_ref(&job.key, &job.uid) }));
                }
            }
            (objects, replaced)
        };
        let (objects, replaced) = self.context.render(render).await?;

        for (id, job) in replaced {
            self.send_deletion(id, job).await?;
        }
        for (id, object) in objects {
            let kind = if self.sent_jobs.insert(id) { Type::Added } else { Type::Modified };
            self.send(kind, Some(object)).await?;
        }

        Ok(())
    }
}

/// Waits until this member loses leadership. The watch must then end, because only the leader sees
/// every change.
async fn deposed(context: &ApiContext) -> Status {
    status_of(&context.driver.deposed().await)
}

fn is_watched(state: &State, subject: &Subject, request: &wire::WatchRequest, id: JobId) -> bool {
    let Some(job) = state.job(id) else { return false };
    let Subject::Jobs(kind) = subject else { return false };
    let has_name = if request.name.is_empty() {
        !job.key.is_earlier_run()
    } else {
        job.is_named(&request.name)
    };
    kind.as_ref().is_none_or(|kind| job.key.kind == *kind)
        && (request.namespace.is_empty() || job.key.namespace.as_str() == request.namespace)
        && has_name
}
