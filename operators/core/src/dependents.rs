//! The objects other than pods that a job needs.

use std::collections::BTreeSet;

use muster_model::{MetaField, ObjectMeta, Rank};
use serde_json::{Value, json};

use crate::job::Job;
use crate::plan::Plan;
use crate::pod::{OPERATOR_LABEL, items};
use crate::pod_template::JOB_NAME_LABEL;

/// The labels that tell a replica from all others.
const REPLICA_LABELS: [&str; 4] = [
    JOB_NAME_LABEL,
    OPERATOR_LABEL,
    "training.kubeflow.org/replica-type",
    "training.kubeflow.org/replica-index",
];

/// The path of a collection in the API.
pub fn api_path(api_version: &str, namespace: Option<&str>, plural: &str) -> String {
    let root = if api_version.contains('/') { "apis" } else { "api" };
    match namespace {
        Some(namespace) => format!("/{root}/{api_version}/namespaces/{namespace}/{plural}"),
        None => format!("/{root}/{api_version}/{plural}"),
    }
}

/// An object that must exist before the job's pods run.
#[derive(Debug, Clone, PartialEq)]
pub struct Dependent {
    /// The path to which the object is posted.
    pub collection: String,
    pub name: String,
    pub object: Value,
    pub if_exists: IfExists,
}

/// A selection of a job's dependents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dependents {
    All,
    /// All but the Service that selects every pod.
    WithoutSubdomain,
}

/// What to do if an object of the name exists.
#[derive(Debug, Clone, PartialEq)]
pub enum IfExists {
    /// Use it, unless something other than the job controls it.
    Use,
    /// Like `Use`, for a Service. One that selects other pods would give a rank's name to them.
    UseIfSameSelector,
    /// Apply this merge patch. The job must control the object.
    Patch(Value),
    /// Use it without reading it. The object is a Secret, to which the caller adds a new key pair
    /// as `ssh-privatekey` and `ssh-publickey`.
    KeepSshKey,
}

impl Dependent {
    /// Gives `object` its name and its owner.
    pub(crate) fn new(job: &Job, name: &str, mut object: Value, if_exists: IfExists) -> Self {
        object.set_meta(MetaField::Name, name);
        object.set_meta(MetaField::OwnerReferences, job.owner_references());
        let text = |field: &str| object[field].as_str().unwrap_or_default();
        let plural = format!("{}s", text("kind").to_ascii_lowercase());
        let collection = api_path(text("apiVersion"), Some(&job.namespace), &plural);
        Self { collection, name: name.to_owned(), object, if_exists }
    }

    /// The object's path in the API.
    pub fn path(&self) -> String {
        format!("{}/{}", self.collection, self.name)
    }
}

impl Plan {
    /// The objects that must exist before the job's pods run.
    pub fn dependents(&self, selection: Dependents) -> Vec<Dependent> {
        let mut dependents = self.services(selection);
        dependents.extend(self.pod_group());
        dependents.extend(self.mpi_dependents());
        dependents.extend(self.claims());
        dependents
    }

    pub(crate) fn services(&self, selection: Dependents) -> Vec<Dependent> {
        let service = |name: &str, selector: Value, ports: Vec<Value>| {
            let object = json!({
                "apiVersion": "v1",
                "kind": "Service",
                "metadata": {"labels": selector},
                "spec": {
                    "clusterIP": "None",
                    "publishNotReadyAddresses": true,
                    "selector": selector,
                    "ports": ports,
                },
            });
            Dependent::new(&self.job, name, object, IfExists::UseIfSameSelector)
        };
        let selector = |rank: Rank, keys: &[&str]| {
            let mut labels = self.labels(rank);
            labels.retain(|key, _| keys.contains(&key.as_str()));
            json!(labels)
        };
        let own = (0..self.own_services()).map(Rank).map(|rank| {
            service(&self.pod_name(rank), selector(rank, &REPLICA_LABELS), self.service_ports(rank))
        });
        let shared = (selection == Dependents::All && self.has_subdomain()).then(|| {
            if self.subdomain() == self.job.name {
                return service(
                    &self.job.name,
                    selector(Rank(0), &REPLICA_LABELS[..2]),
                    Vec::new(),
                );
            }

            // All jobs of a runtime that names a subdomain share its Service, so none owns it.
            let selector = selector(Rank(0), &[OPERATOR_LABEL]);
            let mut shared = service(self.subdomain(), selector, Vec::new());
            shared.object.set_meta(MetaField::OwnerReferences, Value::Null);
            Dependent { if_exists: IfExists::Use, ..shared }
        });
        own.chain(shared).collect()
    }

    /// The named ports of a rank's main container.
    fn service_ports(&self, rank: Rank) -> Vec<Value> {
        let pod = &self.gang.role(self.role_of(rank)).pod;
        let ports = pod.containers.get(pod.main).into_iter().flat_map(|main| &main.ports);
        let mut numbers = BTreeSet::new();
        ports
            .filter(|port| !port.name.is_empty() && numbers.insert(port.port))
            .map(|port| json!({"name": port.name, "port": port.port}))
            .collect()
    }

    /// The claims of a TrainJob, under the names that JobSet gives them.
    fn claims(&self) -> Vec<Dependent> {
        let mut claims = Vec::new();
        for policy in self.claim_policies() {
            for template in items(&policy["templates"]) {
                let Some(name) = template.given_name() else { continue };
                let object = json!({
                    "apiVersion": "v1",
                    "kind": "PersistentVolumeClaim",
                    "metadata": {
                        "labels": template.meta(MetaField::Labels),
                        "annotations": template.meta(MetaField::Annotations),
                    },
                    "spec": template["spec"],
                });
                let name = format!("{name}-{}", self.job.name);
                let mut claim = Dependent::new(&self.job, &name, object, IfExists::Use);
                if policy["retentionPolicy"]["whenDeleted"] == "Retain" {
                    claim.object.set_meta(MetaField::OwnerReferences, Value::Null);
                }
                claims.push(claim);
            }
        }
        claims
    }
}
