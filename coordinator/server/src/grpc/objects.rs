//! Objects by type and name: what `muster get` asks for.

use muster_apimachinery::LabelSelector;
use muster_apiserver::{
    Caller, LeaderView, Wish, event_object, has_pods, job_object, job_ref, job_summary,
    node_object, node_ref, object_at, object_event, objects_of, pod_name, shown_pod, status_of,
    waiting_event, with_code,
};
use muster_driver::DriverError;
use muster_kinds::{Resource, Source};
use muster_model::{
    ErrorCode, JobId, JobKey, JobKind, JobName, Namespace, NodeId, Reason, ReplicaId,
};
use muster_proto::v1 as wire;
use muster_state::{Job, State};
use serde_json::Value;
use tonic::{Code, Status};

use super::api::ApiContext;
use super::apply;

/// What a request is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Type {
    /// Jobs of every kind.
    AnyJob,
    /// One resource, in its newest version: an object is found in whichever version it was sent.
    One(Resource),
}

impl Type {
    /// What somebody means who names a type as with kubectl. Without a word, and with "jobs", jobs of every kind.
    pub(super) fn named(text: &str) -> Result<Self, Status> {
        if ["", "job", "jobs"].contains(&&*text.to_ascii_lowercase()) {
            return Ok(Self::AnyJob);
        }
        if let Some(found) = Resource::named(text).first() {
            return Ok(Self::One(*found));
        }
        let meant = Resource::similar(text)
            .map(|one| format!("; did you mean {}?", one.info().plural))
            .unwrap_or_default();
        let message = format!(
            "there is no resource {text:?}{meant} `kubectl api-resources` lists all, with the configuration that \
             `muster kubeconfig` prints"
        );
        Err(with_code(Code::InvalidArgument, ErrorCode::UNKNOWN_KIND, message))
    }

    /// Asks whether somebody may do something with such objects; without a namespace, in all of them.
    pub(super) fn may(
        self,
        caller: &Caller,
        verb: &str,
        name: &str,
        namespace: Option<&Namespace>,
    ) -> Result<(), Status> {
        let resources = match self {
            Self::One(resource) => vec![resource],
            Self::AnyJob => Resource::all().filter(|one| one.source() == Source::Jobs).collect(),
        };
        resources.into_iter().try_for_each(|resource| {
            let namespace = namespace.filter(|_| resource.info().namespaced);
            Wish { resource, name, part: "", verb, namespace }.require(caller)
        })
    }

    /// The kinds of jobs that it may mean; none for what is no job.
    fn job_kinds(self) -> Vec<JobKind> {
        let kind = |one: Resource| JobKind(one.info().kind.to_owned());
        match self {
            Self::One(resource) if resource.is_job() => vec![kind(resource)],
            Self::One(_) => Vec::new(),
            Self::AnyJob => {
                let mut kinds: Vec<JobKind> =
                    Resource::all().filter(|one| one.is_job()).map(kind).collect();
                kinds.dedup();
                kinds
            }
        }
    }
}

/// An object that is not a job.
pub(super) fn plain(object: &Value) -> wire::Object {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let metadata = &object["metadata"];
    let reference = wire::Ref {
        kind: text(&object["kind"]),
        namespace: text(&metadata["namespace"]),
        name: text(&metadata["name"]),
        uid: text(&metadata["uid"]),
    };
    wire::Object { r#ref: Some(reference), json: object.to_string().into(), summary: None }
}

fn is_owned(object: &Value, job: &str) -> bool {
    let owners = object["metadata"]["ownerReferences"].as_array();
    owners.into_iter().flatten().any(|owner| owner["name"] == job)
}

impl ApiContext {
    /// A job with its object and summary; `None` when it is not there.
    pub(super) fn job(&self, state: &State, id: JobId) -> Option<wire::Object> {
        let job = state.job(id)?;
        let leader = LeaderView { waits: &self.waits, details: &self.details };
        Some(wire::Object {
            r#ref: Some(job_ref(&job.key, &job.uid)),
            json: job_object(state, id)?.to_string().into(),
            summary: job_summary(state, leader, id),
        })
    }

    pub(super) fn node(&self, state: &State, id: NodeId) -> Option<wire::Object> {
        Some(wire::Object {
            r#ref: Some(node_ref(id, state.node(id)?)),
            json: node_object(state, id)?.to_string().into(),
            summary: None,
        })
    }

    /// The pods of a job by rank; a job that is a pod is its own.
    fn pods(&self, state: &State, id: JobId, job: &Job) -> Vec<wire::Object> {
        if job.gang.is_own_replica() {
            return self.job(state, id).into_iter().collect();
        }
        let pod = |rank| shown_pod(state, &self.waits, ReplicaId { job: id, rank });
        job.gang.ranks().filter_map(|(rank, ..)| Some(plain(&pod(rank)?))).collect()
    }

    /// The pod of a name: one that was submitted as such, or a replica's.
    fn pod(&self, state: &State, namespace: &Namespace, name: &str) -> Option<wire::Object> {
        let kind = JobKind("Pod".to_owned());
        let submitted = JobName::new(name)
            .ok()
            .and_then(|name| state.job_id(&JobKey { namespace: namespace.clone(), kind, name }));
        if let Some(id) = submitted {
            return self.job(state, id);
        }
        let jobs = state.tables().jobs.iter();
        let mut jobs = jobs.filter(|(_, job)| has_pods(job) && job.key.namespace == *namespace);
        jobs.find_map(|(id, job)| {
            let mut ranks = job.gang.ranks().map(|(rank, ..)| rank);
            let rank = ranks.find(|rank| pod_name(job, *rank) == name)?;
            Some(plain(&shown_pod(state, &self.waits, ReplicaId { job: *id, rank })?))
        })
    }

    /// The events of some jobs, and why they wait if they do.
    fn events(&self, state: &State, is_wanted: impl Fn(&Job) -> bool) -> Vec<wire::Object> {
        let events = state.tables().events.iter();
        let wanted = events.filter(|(id, _)| state.job(id.0).is_some_and(&is_wanted));
        let recorded = wanted.filter_map(|(id, _)| event_object(state, *id));
        let jobs = state.tables().jobs.iter().filter(|(_, job)| is_wanted(job));
        let waiting = jobs.filter_map(|(id, _)| waiting_event(state, &self.waits, *id));
        recorded.chain(waiting).map(|event| plain(&event)).collect()
    }

    /// The object that a request names.
    pub(super) async fn get(&self, request: wire::GetRequest) -> Result<wire::Object, Status> {
        let wire::GetRequest { kind, namespace, name } = request;
        let wanted = Type::named(&kind)?;
        let source = match wanted {
            Type::One(resource) => resource.source(),
            Type::AnyJob => Source::Jobs,
        };
        if source == Source::Jobs {
            let (id, _) = self.find(&kind, &namespace, &name).await?;
            let gone = || Status::not_found("the job is gone");
            return self.read(|state| self.job(state, id)).await?.ok_or_else(gone);
        }
        let namespace = apply::namespace(&namespace)?;
        let not_found =
            with_code(Code::NotFound, ErrorCode::NOT_FOUND, format!("{kind} {name:?} not found"));
        let context = self.clone();
        let find = move |state: &State| match (wanted, source) {
            (_, Source::Pods) => context.pod(state, &namespace, &name),
            (_, Source::Nodes) => context.node(state, state.node_id(&name)?),
            (_, Source::Events) => {
                let events = context.events(state, |job| job.key.namespace == namespace);
                events
                    .into_iter()
                    .find(|event| event.r#ref.as_ref().is_some_and(|r| r.name == name))
            }
            (Type::One(resource), _) => {
                let cluster = &context.cluster;
                object_at(state, cluster, resource, namespace.as_str(), &name)
                    .map(|one| plain(&one))
            }
            (Type::AnyJob, _) => None,
        };
        self.render(find).await?.ok_or(not_found)
    }

    /// The objects that a request asks for.
    pub(super) async fn list(&self, request: wire::ListRequest) -> Result<wire::ListReply, Status> {
        let selector = LabelSelector::parse(&request.selector).map_err(|error| {
            with_code(Code::InvalidArgument, ErrorCode::INVALID_MANIFEST, error.to_string())
        })?;
        let wanted = Type::named(&request.kind)?;
        let context = self.clone();
        let list = move |state: &State| {
            let mut items = context.items(state, wanted, &request);
            if !request.selector.is_empty() {
                items.retain(|item| {
                    serde_json::from_slice(&item.json).is_ok_and(|object| selector.matches(&object))
                });
            }
            wire::ListReply { items, resource_version: state.applied().0 }
        };
        self.render(list).await
    }

    /// All objects of a type in the namespace of a request.
    pub(super) fn items(
        &self,
        state: &State,
        wanted: Type,
        request: &wire::ListRequest,
    ) -> Vec<wire::Object> {
        let is_wanted = |job: &Job| {
            (request.namespace.is_empty() || job.key.namespace.as_str() == request.namespace)
                && (request.job.is_empty() || job.key.name.as_str() == request.job)
        };
        let jobs = state.tables().jobs.iter().filter(|(_, job)| is_wanted(job));
        let resource = match wanted {
            Type::AnyJob => return jobs.filter_map(|(id, _)| self.job(state, *id)).collect(),
            Type::One(resource) => resource,
        };
        match resource.source() {
            Source::Jobs => {
                let of_kind = jobs.filter(|(_, job)| job.key.kind.0 == resource.info().kind);
                of_kind.filter_map(|(id, _)| self.job(state, *id)).collect()
            }
            Source::Pods => jobs.flat_map(|(id, job)| self.pods(state, *id, job)).collect(),
            Source::Nodes => {
                let nodes = state.tables().nodes.iter();
                nodes.filter_map(|(id, _)| self.node(state, *id)).collect()
            }
            Source::Events => {
                let mut shown = self.events(state, is_wanted);
                // Of resources there are events only where nobody asks for those of a job.
                if request.job.is_empty() {
                    shown.extend(object_events(state, &request.namespace));
                }
                shown
            }
            Source::Stored | Source::Namespaces | Source::Reviews => {
                let namespace = Some(&*request.namespace).filter(|one| !one.is_empty());
                let mut objects = objects_of(state, &self.cluster, resource, namespace);
                objects.retain(|object| request.job.is_empty() || is_owned(object, &request.job));
                objects.iter().map(plain).collect()
            }
        }
    }

    /// The one job that a name and, perhaps, a kind mean.
    pub(super) async fn find(
        &self,
        kind: &str,
        namespace: &str,
        name: &str,
    ) -> Result<(JobId, JobKey), Status> {
        let namespace = apply::namespace(namespace)?;
        let wanted = Type::named(kind)?;
        let kinds = wanted.job_kinds();
        if kinds.is_empty() {
            return Err(Status::invalid_argument("this needs a job"));
        }
        let name = JobName::new(name).map_err(|error| {
            with_code(Code::InvalidArgument, ErrorCode::INVALID_MANIFEST, format!("name: {error}"))
        })?;
        let keys = kinds.into_iter().map(|kind| JobKey {
            namespace: namespace.clone(),
            kind,
            name: name.clone(),
        });
        let keys: Vec<JobKey> = keys.collect();
        let first = keys.first().cloned();
        let found: Vec<(JobId, JobKey)> = self
            .read(|state| {
                keys.into_iter().filter_map(|key| Some((state.job_id(&key)?, key))).collect()
            })
            .await?;
        match (found.len(), found.into_iter().next(), first) {
            (1, Some(found), _) => Ok(found),
            (0, _, Some(job)) if wanted != Type::AnyJob => {
                Err(status_of(&DriverError::Rejected(Reason::JobNotFound { job })))
            }
            (0, ..) => Err(with_code(
                Code::NotFound,
                ErrorCode::NOT_FOUND,
                format!(
                    "job {name} not found in namespace {namespace}; `muster get -A` lists what there is"
                ),
            )),
            _ => Err(with_code(
                Code::InvalidArgument,
                ErrorCode::AMBIGUOUS_NAME,
                format!(
                    "jobs of several kinds have the name {name}; say which, as in pytorchjob/{name}"
                ),
            )),
        }
    }
}

/// A message of a list has about this many bytes.
const PIECE_BYTES: usize = 1 << 20;

/// A list in as many messages as it needs.
pub(super) fn pieces(all: wire::ListReply) -> Vec<wire::ListReply> {
    let wire::ListReply { items, resource_version } = all;
    let empty = || wire::ListReply { items: Vec::new(), resource_version };
    let (mut pieces, mut bytes) = (vec![empty()], 0);
    for item in items {
        if bytes >= PIECE_BYTES {
            pieces.push(empty());
            bytes = 0;
        }
        bytes += item.json.len();
        pieces.last_mut().expect("there is one").items.push(item);
    }
    pieces
}

/// The events of resources in a namespace, or in all.
fn object_events(state: &State, namespace: &str) -> Vec<wire::Object> {
    let events = state.tables().object_events.iter();
    let shown = events.filter_map(|(id, _)| object_event(state, id));
    let is_wanted =
        |event: &Value| namespace.is_empty() || event["metadata"]["namespace"] == namespace;
    shown.filter(is_wanted).map(|event| plain(&event)).collect()
}
