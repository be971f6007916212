//! Gets and lists objects by type and name, as `muster get` does.

use std::collections::BTreeSet;

use muster_apimachinery::LabelSelector;
use muster_apiserver::queues::{Overview, workload_object};
use muster_apiserver::{
    AccessRequest, Caller, LeaderView, has_pods, job_event, job_object, job_ref, job_summary,
    jobs_behind_name, node_object, node_ref, object_at, object_event, object_key, objects_of,
    pod_name, pod_ranks, replica_pod, status_of, stored_object, waiting_event, with_code,
};
use muster_controllers::find_manifest;
use muster_driver::DriverError;
use muster_kinds::experiments::{EXPERIMENTS, TRIALS};
use muster_kinds::{Resource, Source};
use muster_model::finding::JobFinding;
use muster_model::{
    ErrorCode, JobId, JobKey, JobKind, JobName, Namespace, NodeId, Reason, ReplicaId, RunNumber,
};
use muster_model::{ObjectKey, ObjectMeta};
use muster_proto::v1 as wire;
use muster_state::State;
use serde_json::Value;
use tonic::{Code, Status};

use super::api::ApiContext;
use super::apply;
use super::pod_list::PodList;
use super::selection::{Selection, job_reference};

/// Says what to do about a name that no job has.
fn advice_for(state: &State, namespace: &Namespace, name: &JobName) -> String {
    let earlier = state.last_earlier_run(namespace, name).map(|number| name.with_run(number));
    let namespace = namespace.as_str();
    let name = name.as_str();
    let exists = |resource: &str| {
        let key =
            ObjectKey { resource: resource.into(), namespace: namespace.into(), name: name.into() };
        state.tables().objects.get(&key).is_some()
    };
    if exists(EXPERIMENTS) {
        format!(
            "it is an experiment, whose trials are jobs: `muster describe experiment {name}` names \
             the best one, and `muster stop {name}` ends all and keeps the results"
        )
    } else if exists(TRIALS) {
        "it is a trial without a job: only the best trial and the first failed ones keep their \
         jobs and logs, unless the experiment sets trialTemplate.retain"
            .to_owned()
    } else if let (plain, Some(_)) = RunNumber::split(name) {
        let jobs = muster_apiserver::jobs_behind_name(state, Some(namespace), plain);
        let current = jobs.iter().filter_map(|id| state.job(*id)).find(|job| job.is_named(plain));
        let current = current.map(|job| {
            let run = job.key.name.with_run(job.run_number());
            format!(
                "the job {plain} is {run}, and the number of a deleted run is not given again; "
            )
        });
        format!("{}`muster get runs` lists the runs that are kept", current.unwrap_or_default())
    } else if let Some(run) = earlier {
        format!("the latest of its runs that is still kept is {run}")
    } else {
        format!("`muster get -n {namespace}` lists the jobs there")
    }
}

/// The type of object that a request refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ObjectType {
    /// Jobs of every kind.
    AnyJob,
    /// One resource, in its newest version: an object is found in whichever version it was sent.
    One(Resource),
}

impl ObjectType {
    /// Resolves a type name as kubectl does. An empty name, `job` and `jobs` mean jobs of
    /// every kind.
    pub(super) fn named(text: &str) -> Result<Self, Status> {
        if ["", "job", "jobs"].contains(&&*text.to_ascii_lowercase()) {
            return Ok(Self::AnyJob);
        }
        if let Some(found) = Resource::named(text).first() {
            return Ok(Self::One(*found));
        }
        let suggestion = Resource::similar(text)
            .map(|resource| format!("; did you mean {}?", resource.info().plural))
            .unwrap_or_else(|| format!("; for a job, write `job {text}`."));
        let message =
            format!("there is no resource {text:?}{suggestion} `muster api-resources` lists all");
        Err(with_code(Code::InvalidArgument, ErrorCode::UNKNOWN_KIND, message))
    }

    /// Checks that the caller may apply `verb` to objects of this type. No namespace means
    /// all namespaces.
    pub(super) fn authorize(
        self,
        caller: &Caller,
        verb: &str,
        name: &str,
        namespace: Option<&Namespace>,
    ) -> Result<(), Status> {
        let resources = match self {
            Self::One(resource) => vec![resource],
            Self::AnyJob => {
                Resource::all().filter(|resource| resource.source() == Source::Jobs).collect()
            }
        };
        resources.into_iter().try_for_each(|resource| {
            let namespace = if resource.info().namespaced { namespace } else { None };
            AccessRequest { resource, name, subresource: "", verb, namespace }.require(caller)
        })
    }

    /// Returns the job kinds that this type covers, which is none for other resources.
    fn job_kinds(self) -> Vec<JobKind> {
        let kind = |resource: Resource| JobKind(resource.info().kind.to_owned());
        match self {
            Self::One(resource) if resource.is_job() => vec![kind(resource)],
            Self::One(_) => Vec::new(),
            Self::AnyJob => {
                let mut kinds: Vec<JobKind> =
                    Resource::all().filter(|resource| resource.is_job()).map(kind).collect();
                kinds.dedup();
                kinds
            }
        }
    }
}

/// Converts an object other than a job to its wire form.
pub(super) fn to_wire(object: &Value) -> wire::Object {
    let reference = wire::Ref {
        kind: object["kind"].as_str().unwrap_or_default().to_owned(),
        namespace: object.namespace().unwrap_or_default().to_owned(),
        name: object.name().to_owned(),
        uid: object.uid().to_owned(),
    };
    wire::Object { r#ref: Some(reference), json: object.to_string().into(), ..Default::default() }
}

pub(super) fn encode_findings(findings: impl IntoIterator<Item = JobFinding>) -> Vec<Vec<u8>> {
    findings.into_iter().map(|finding| serde_json::json!(finding).to_string().into()).collect()
}

fn last_values(state: &State, id: JobId) -> Vec<wire::LastValue> {
    let mut values = Vec::new();
    for (name, curve) in state.curves(id).iter().flat_map(|curves| curves.iter()) {
        let name = name.to_owned();
        values.extend(curve.last().map(|last| wire::LastValue { name, value: last.value() }));
    }
    values
}

/// Returns the status of a call that needs a stored manifest that does not parse.
pub(super) fn unreadable(error: &impl ToString) -> Status {
    with_code(Code::Internal, ErrorCode::UNREADABLE_MANIFEST, error.to_string())
}

/// Returns whether one of the object's owners has the name `job`.
fn is_owned(object: &Value, job: &str) -> bool {
    object.owners().any(|owner| owner.name == job)
}

impl ApiContext {
    pub(super) fn for_reader(&self, reader: Caller) -> Self {
        Self { reader: Some(reader), ..self.clone() }
    }

    /// Returns a job with its summary, or `None` if it does not exist.
    pub(super) fn job(&self, state: &State, id: JobId) -> Option<wire::Object> {
        let job = state.job(id)?;
        let leader = LeaderView { waits: &self.pending_reasons, details: &self.preparation };
        let mut object = job_object(state, id)?;
        let mut summary = job_summary(state, leader, id)?;
        // An RBAC rule may allow reading jobs, but findings need the role that logs do.
        let findings: Vec<JobFinding> = state.findings(id).collect();
        if !findings.is_empty()
            && self.reader.as_ref().is_some_and(|reader| reader.views(job.key.namespace.as_str()))
        {
            object["status"]["findings"] = serde_json::json!(findings);
            summary.findings = encode_findings(findings);
        }
        Some(wire::Object {
            r#ref: Some(job_ref(&job.key, &job.uid)),
            json: object.to_string().into(),
            summary: Some(summary),
            ..Default::default()
        })
    }

    pub(super) fn node(&self, state: &State, id: NodeId) -> Option<wire::Object> {
        Some(wire::Object {
            r#ref: Some(node_ref(id, state.node(id)?)),
            json: node_object(state, id)?.to_string().into(),
            summary: None,
            ..Default::default()
        })
    }

    /// Finds a pod by name: either a standalone pod or the pod of a replica.
    fn pod(&self, state: &State, namespace: &Namespace, name: &str) -> Option<wire::Object> {
        let kind = JobKind("Pod".to_owned());
        let submitted = JobName::for_lookup(name)
            .ok()
            .and_then(|name| state.job_id(&JobKey { namespace: namespace.clone(), kind, name }));
        if let Some(id) = submitted {
            return self.job(state, id);
        }
        let mut jobs = jobs_behind_name(state, Some(namespace.as_str()), name).into_iter();
        jobs.find_map(|id| {
            let job = state.job(id).filter(|job| has_pods(job))?;
            let rank = pod_ranks(job).find(|rank| pod_name(job, *rank) == name)?;
            Some(to_wire(&replica_pod(state, &self.pending_reasons, ReplicaId { job: id, rank })?))
        })
    }

    /// Returns the events of some jobs, including a synthetic event for each job that is waiting.
    pub(super) fn events(&self, state: &State, jobs: &BTreeSet<JobId>) -> Vec<wire::Object> {
        let events = jobs.iter().flat_map(|id| state.events_of(*id));
        let recorded = events.filter_map(|event| job_event(state, (event.job, event.id)));
        let waiting = jobs.iter().filter_map(|id| waiting_event(state, &self.pending_reasons, *id));
        recorded.chain(waiting).map(|event| to_wire(&event)).collect()
    }

    /// Returns the object that a request names.
    pub(super) async fn get(&self, request: wire::GetRequest) -> Result<wire::Object, Status> {
        let wire::GetRequest { kind, namespace, name } = request;
        let object_type = ObjectType::named(&kind)?;
        let source = match object_type {
            ObjectType::One(resource) => resource.source(),
            ObjectType::AnyJob => Source::Jobs,
        };
        if source == Source::Jobs {
            let (id, _) = self.find(&kind, &namespace, &name).await?;
            let gone = || Status::not_found("the job is gone");
            return self.read(|state| self.job(state, id)).await?.ok_or_else(gone);
        }

        let namespace = apply::namespace(&namespace)?;
        let not_found =
            with_code(Code::NotFound, ErrorCode::NOT_FOUND, format!("{kind} {name:?} not found"));
        let stored = match object_type {
            ObjectType::One(resource) => Some(object_key(resource, namespace.as_str(), &name)),
            ObjectType::AnyJob => None,
        };
        let context = self.clone();
        let find = move |state: &State| match (object_type, source) {
            (_, Source::Pods) => context.pod(state, &namespace, &name),
            (_, Source::Nodes) => context.node(state, state.node_id(&name)?),
            (_, Source::Workloads) => jobs_behind_name(state, Some(namespace.as_str()), &name)
                .into_iter()
                .filter_map(|id| workload_object(state, &context.pending_reasons, id))
                .find(|workload| workload.name() == name)
                .map(|workload| to_wire(&workload)),
            (_, Source::Events) => {
                let jobs = jobs_behind_name(state, Some(namespace.as_str()), &name);
                let events = context.events(state, &jobs);
                events
                    .into_iter()
                    .find(|event| event.r#ref.as_ref().is_some_and(|r| r.name == name))
            }
            (ObjectType::One(resource), _) => {
                let namespace = namespace.as_str();
                let mut object = object_at(state, &context.cluster, resource, namespace, &name)?;
                if Overview::has_status(resource) {
                    let key = object_key(resource, namespace, &name);
                    Overview::of(state).add_status(&key, &mut object);
                }
                Some(to_wire(&object))
            }
            (ObjectType::AnyJob, _) => None,
        };

        let read = move |state: &State| {
            if let Some(key) = &stored {
                let rejected = |reason| status_of(&DriverError::Rejected(reason));
                state.check_readable(key).map_err(rejected)?;
                find_manifest(state, key).map_err(|error| unreadable(&error))?;
            }
            find(state).ok_or(not_found)
        };
        self.render(read).await?
    }

    /// Returns the objects that match a request.
    pub(super) async fn list(&self, request: wire::ListRequest) -> Result<ListChunks, Status> {
        let selector = LabelSelector::parse(&request.selector).map_err(|error| {
            with_code(Code::InvalidArgument, ErrorCode::INVALID_MANIFEST, error.to_string())
        })?;
        let object_type = ObjectType::named(&request.kind)?;
        self.list_type(object_type, request, selector).await
    }

    /// Returns the objects of a type that match a request with this label selector.
    pub(super) async fn list_type(
        &self,
        object_type: ObjectType,
        request: wire::ListRequest,
        selector: LabelSelector,
    ) -> Result<ListChunks, Status> {
        if let ObjectType::One(resource) = object_type
            && resource.source() == Source::Pods
        {
            let pods = PodList::open(self, resource, request, selector).await?;
            return Ok(Box::new(pods));
        }

        let context = self.clone();
        let select = move |state: &State| context.select(state, object_type, &request, selector);
        Ok(Box::new(split_list(self.render(select).await?).into_iter()))
    }

    /// Renders the list of a type other than pods.
    fn select(
        &self,
        state: &State,
        object_type: ObjectType,
        request: &wire::ListRequest,
        selector: LabelSelector,
    ) -> wire::ListReply {
        let selection = Selection::new(request, selector);
        let resource_version = state.applied().0;
        let kind = match object_type {
            ObjectType::AnyJob => None,
            ObjectType::One(resource) if resource.source() == Source::Jobs => {
                Some(resource.info().kind)
            }
            ObjectType::One(resource) => {
                let mut items = self.items(state, resource, request, &selection);
                items.retain(|item| selection.matches(state, resource, item));
                if request.refs_only {
                    for item in items.iter_mut() {
                        item.json.clear();
                    }
                }
                return wire::ListReply { items, resource_version, omitted: Some(0) };
            }
        };

        let jobs = selection.jobs(state, kind);
        let render = |id| {
            let mut job = match (request.refs_only, state.is_archived(id)) {
                (true, _) => job_reference(state, id),
                // The unpacked job is dropped with this copy of the state.
                (false, true) => self.job(&state.clone(), id),
                (false, false) => self.job(state, id),
            }?;
            job.is_marked = state.is_marked(id);
            if request.as_runs
                && let Some(summary) = &mut job.summary
            {
                summary.last_values = last_values(state, id);
            }
            Some(job)
        };

        let items = jobs.ids.into_iter().filter_map(render).collect();
        wire::ListReply { items, resource_version, omitted: Some(jobs.omitted) }
    }

    /// Returns the objects of a resource, other than jobs and pods, in the request's namespace.
    fn items(
        &self,
        state: &State,
        resource: Resource,
        request: &wire::ListRequest,
        selection: &Selection<'_>,
    ) -> Vec<wire::Object> {
        match resource.source() {
            Source::Jobs | Source::Pods => Vec::new(),
            Source::Workloads => selection
                .parents(state)
                .into_iter()
                .filter_map(|id| workload_object(state, &self.pending_reasons, id))
                .map(|workload| to_wire(&workload))
                .collect(),
            Source::Nodes => {
                let mut nodes: Vec<_> = state.tables().nodes.iter().collect();
                nodes.sort_by_key(|&(_, node)| &node.name);
                nodes.into_iter().filter_map(|(id, _)| self.node(state, *id)).collect()
            }
            Source::Events => {
                let mut events = self.events(state, &selection.parents(state));
                // Events of other resources are included only if the request does not select a job.
                if request.job.is_empty() {
                    events.extend(object_events(state, &request.namespace));
                }
                events
            }
            // There may be tens of thousands of these, such as trials, so they are rendered one at
            // a time.
            Source::Stored if resource.info().namespaced && !Overview::has_status(resource) => {
                let qualified = resource.info().qualified();
                let stored: Vec<_> = match request.namespace.as_str() {
                    "" => state.objects_of(&qualified).collect(),
                    namespace => state.objects_in(&qualified, namespace).collect(),
                };
                let stored = stored.into_iter().filter(|(_, object)| selection.may_match(object));
                stored
                    .filter_map(|(key, _)| stored_object(state, resource, key))
                    .filter(|object| request.job.is_empty() || is_owned(object, &request.job))
                    .map(|object| to_wire(&object))
                    .collect()
            }
            Source::Stored | Source::Namespaces | Source::Reviews => {
                let namespace = Some(&*request.namespace).filter(|namespace| !namespace.is_empty());
                let mut objects = objects_of(state, &self.cluster, resource, namespace);
                objects.retain(|object| request.job.is_empty() || is_owned(object, &request.job));
                objects.iter().map(to_wire).collect()
            }
        }
    }

    /// Resolves a name and an optional kind to exactly one job.
    pub(super) async fn find(
        &self,
        kind: &str,
        namespace: &str,
        name: &str,
    ) -> Result<(JobId, JobKey), Status> {
        let namespace = apply::namespace(namespace)?;
        let object_type = ObjectType::named(kind)?;
        let kinds = object_type.job_kinds();
        if kinds.is_empty() {
            let message = format!(
                "this operation applies only to jobs; `muster describe {kind}/{name}` shows the \
                 object's status and events"
            );
            return Err(Status::invalid_argument(message));
        }

        let name = JobName::for_lookup(name).map_err(|error| {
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
                let ids = keys.iter().filter_map(|key| state.job_id(key));
                ids.filter_map(|id| Some((id, state.job_key(id)?.clone()))).collect()
            })
            .await?;

        match (found.len(), found.into_iter().next(), first) {
            (1, Some(found), _) => Ok(found),
            (0, _, Some(job)) if object_type != ObjectType::AnyJob => {
                Err(status_of(&DriverError::Rejected(Reason::JobNotFound { job })))
            }
            (0, ..) => {
                let namespace = namespace.clone();
                let missing = format!("job {name} not found in namespace {namespace}");
                let advice = self.read(move |state| advice_for(state, &namespace, &name)).await?;
                Err(with_code(Code::NotFound, ErrorCode::NOT_FOUND, format!("{missing}; {advice}")))
            }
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

/// The approximate size of one message of a list.
pub(super) const LIST_CHUNK_BYTES: usize = 1 << 20;

/// The messages of a list.
pub(super) type ListChunks = Box<dyn Iterator<Item = wire::ListReply> + Send>;

/// Splits a list into messages of about [`LIST_CHUNK_BYTES`].
fn split_list(reply: wire::ListReply) -> Vec<wire::ListReply> {
    let wire::ListReply { items, resource_version, omitted } = reply;
    let empty = || wire::ListReply { items: Vec::new(), resource_version, omitted };
    let mut chunks = vec![empty()];
    let mut bytes = 0;
    for item in items {
        if bytes >= LIST_CHUNK_BYTES {
            chunks.push(empty());
            bytes = 0;
        }
        bytes += prost::Message::encoded_len(&item);
        chunks.last_mut().expect("the list starts with one chunk").items.push(item);
    }
    chunks
}

/// Returns the events of resources other than jobs. An empty namespace means all namespaces.
fn object_events(state: &State, namespace: &str) -> Vec<wire::Object> {
    let events = state.tables().object_events.iter();
    let events = events.filter_map(|(id, _)| object_event(state, id));
    let is_wanted = |event: &Value| namespace.is_empty() || event.namespace() == Some(namespace);
    events.filter(is_wanted).map(|event| to_wire(&event)).collect()
}
