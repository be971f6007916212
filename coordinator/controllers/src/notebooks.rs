//! The controller of Kubeflow's notebooks. It keeps one replica running until the notebook is
//! stopped.

mod idle;
mod status;

use muster_kinds::notebooks::{
    self, NOTEBOOKS, NotebookPhase, NotebookPod, NotebookStatus, REQUEST_HEADERS, REWRITE_URI,
};
use muster_model::routes::notebook::GATEWAY_ROUTE;
use muster_model::routes::{NotebookRoute, Routing};
use muster_model::service::Upstream;
use muster_model::{JobId, Millis, ObjectKey, ObjectMeta, Rank, ReplicaId};
use muster_state::{DataPhase, DataRole, Node, PutObject, PutOwned, ServiceHealth};
use serde_json::{Value, json};

pub use self::idle::{Activity, IdleNotebook, idle_notebooks};
pub(crate) use self::status::describe_unready;
use crate::controller::{Controller, Outcome, Reconciled, View};
use crate::replica_set::{self, Replacement, ReplicaSet};

const CLAIM_RESOURCE: &str = "persistentvolumeclaims";
const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";
/// How often a notebook that waits looks at things that do not wake it, such as claims and nodes.
const RETRY_INTERVAL: Millis = Millis(2_000);

/// The controller of notebooks.
#[derive(Debug, Clone, Default)]
pub struct Notebooks {
    /// The URL of the web page, to which the clients in a notebook link.
    pub page_url: Option<String>,
}

impl Controller for Notebooks {
    fn resource(&self) -> &'static str {
        NOTEBOOKS
    }

    fn reconcile(&self, view: &View<'_>) -> Reconciled {
        let manifest = view.manifest()?;
        let manifest = &manifest.0;
        let is_stopped = notebooks::is_stopped(manifest) || view.object.deleting.is_some();
        let before = view.status::<NotebookStatus>()?;
        let mut outcome = Outcome::default();

        let mut pod = NotebookPod::of(manifest);
        let home_node = before.node.clone().filter(|name| view.state.node_id(name).is_some());
        if let Some(node) = home_node.as_deref().filter(|node| must_return_to(view, &pod, node)) {
            pod.template["spec"]["nodeSelector"][HOSTNAME_LABEL] = node.into();
        }
        if let Some(claim) = pod.implicit_claim.as_deref()
            && !is_stopped
        {
            outcome.step.put.extend(create_claim(view, claim));
        }
        pod.upstreams.extend(loopback_gateway(view, &pod));
        let new_template = pod.template_for_new_replica(self.page_url.as_deref());
        let set = ReplicaSet {
            name: &view.key.name,
            replicas: u32::from(!is_stopped),
            template: &pod.template,
            new_template: Some(&new_template),
            endpoints: std::slice::from_ref(&pod.endpoint),
            upstreams: &pod.upstreams,
            models: &[],
            model_pins: &[],
            owner_references: &view.owner_references("kubeflow.org/v1", "Notebook"),
            replacement: Replacement::StopFirst,
        };
        let replicas = replica_set::reconcile(view, &[set], &mut outcome).into_values().next();
        let replicas = replicas.unwrap_or_default();
        let job = replicas.jobs.first().copied();

        let mut status = status::next(&before, view, &replicas, is_stopped, &pod);
        // The home is where the server has first run.
        let current = match job {
            Some(job) if status.phase == NotebookPhase::Ready => node_of(view, job),
            _ => None,
        };
        status.node = current.map(|node| node.name.to_string()).or(home_node);
        outcome.step.events.extend(status::event(&before, &status));
        if status.phase == NotebookPhase::Waiting {
            outcome.wake = Some(view.now.plus(RETRY_INTERVAL));
        }
        let route = route(manifest, &status, job, is_stopped);
        if let Some(job) = job
            && status.phase == NotebookPhase::Ready
        {
            let base_path = route.rewrite.clone().unwrap_or_else(|| {
                muster_model::routes::notebook::path(&view.key.namespace, &view.key.name)
            });
            let base_path = format!("{}/", base_path.trim_end_matches('/'));
            if let Some(timeout) = idle::check(view, job, base_path, &mut status, &mut outcome) {
                return Ok(idle::stop(view, manifest, timeout));
            }
        }
        outcome.step.routing = Some(Routing { notebook: Some(route), ..Routing::default() });
        outcome.step.phase = format!("{:?}", status.phase);
        outcome.step.status = Some(json!(status).to_string());
        Ok(outcome)
    }
}

/// Returns an upstream on the port of a gateway on loopback, so that the URLs of services work in a
/// cell as they are.
fn loopback_gateway(view: &View<'_>, pod: &NotebookPod) -> Option<Upstream> {
    let port = view.state.gateway_url()?.strip_prefix("http://127.0.0.1:")?.parse().ok()?;
    let is_free = port != pod.endpoint.port && pod.upstreams.iter().all(|it| it.port != port);
    (is_free && !pod.upstreams.is_empty()).then(|| Upstream { port, route: GATEWAY_ROUTE.into() })
}

fn node_of<'v>(view: &View<'v>, job: JobId) -> Option<&'v Node> {
    view.state.node(view.state.replica(ReplicaId { job, rank: Rank(0) })?.node)
}

/// Whether the pod has to be held to the node that has its claims, because the scheduler might
/// not follow their records there.
///
/// A replica that runs on that node is left as it is, because a changed template would restart it.
fn must_return_to(view: &View<'_>, pod: &NotebookPod, home: &str) -> bool {
    let spec = &pod.template["spec"];
    let volumes = spec["volumes"].as_array().into_iter().flatten();
    let claims: Vec<&str> = volumes
        .filter_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str())
        .collect();
    let node_id = view.state.node_id(home);
    let node = node_id.and_then(|id| view.state.node(id));
    if claims.is_empty()
        || node_id.is_some_and(|id| view.state.shares_claims(id))
        || !spec["nodeSelector"][HOSTNAME_LABEL].is_null()
    {
        return false;
    }

    let at_home = view.state.service_replicas(&view.object.uid).find(|replica| {
        let is_home = node_of(view, replica.job.id).is_some_and(|node| node.name.as_str() == home);
        is_home && !matches!(replica.health, ServiceHealth::Stopping | ServiceHealth::Queued)
    });
    match at_home {
        Some(replica) => replica.job.gang.roles[0].pod.node_selector.contains_key(HOSTNAME_LABEL),
        None => node.is_some_and(|node| claims.iter().any(|name| may_stray(view, name, node))),
    }
}

/// Whether the records of a claim could lead to other files than those that were used on `home`.
fn may_stray(view: &View<'_>, claim: &str, home: &Node) -> bool {
    if view.state.is_per_node(&view.key.namespace, claim) {
        return false;
    }

    let copies = view.state.copies_of_claim(&view.key.namespace, claim).map(|(_, copy)| copy);
    let copies: Vec<_> = copies.filter(|copy| copy.phase != DataPhase::Discarded).collect();
    match copies.iter().find(|copy| copy.node == home.name.as_str()) {
        Some(own) => own.role != DataRole::Primary && copies.len() > 1,
        None => copies.is_empty(),
    }
}

/// Creates the claim of the home directory if it is missing. It has no owner, because it outlives
/// the notebook.
fn create_claim(view: &View<'_>, name: &str) -> Option<PutOwned> {
    let namespace = view.key.namespace.clone();
    let key = ObjectKey { resource: CLAIM_RESOURCE.into(), namespace, name: name.into() };
    if view.state.tables().objects.get(&key).is_some() {
        return None;
    }
    let claim = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name, "namespace": key.namespace},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "5Gi"}}},
    });
    let uid = view.new_uid(&key);
    let object = PutObject::new(key, uid, claim.to_string());
    Some(PutOwned { object, status: None })
}

fn route(
    manifest: &Value,
    status: &NotebookStatus,
    job: Option<JobId>,
    is_stopped: bool,
) -> NotebookRoute {
    let annotation = |key: &str| manifest.annotation(key).filter(|text| !text.is_empty());
    NotebookRoute {
        job,
        is_stopped,
        message: status.message.clone(),
        rewrite: annotation(REWRITE_URI).map(str::to_owned),
        headers: annotation(REQUEST_HEADERS)
            .and_then(notebooks::request_headers)
            .unwrap_or_default(),
    }
}
