//! A training job as the API server stores it.

use muster_kinds::Resource;
use muster_model::annotations::OPERATOR_STATE;
use muster_model::{ConditionType, MetaField, Millis, ObjectMeta, Uid, controlled_by};
use serde_json::{Value, json};

use crate::dependents::api_path;
use crate::ledger::{Ledger, Phase};
use crate::status::Status;

pub(crate) const TRAIN_JOB: &str = "TrainJob";
pub(crate) const MPI_JOB: &str = "MPIJob";
const TRAINER_API: &str = "trainer.kubeflow.org/v1alpha1";

/// The values of `managedBy` that name an operator which this one replaces.
const REPLACED_MANAGERS: [&str; 3] = [
    "kubeflow.org/training-operator",
    "kubeflow.org/mpi-operator",
    "trainer.kubeflow.org/trainjob-controller",
];

/// The resources that the operator runs. The versions of one resource are in the order of
/// preference.
pub fn kinds() -> Vec<Resource> {
    let is_training =
        |resource: &Resource| resource.is_job() && resource.info().group.ends_with("kubeflow.org");
    Resource::all().filter(is_training).collect()
}

/// One version of a job.
#[derive(Debug, Clone, PartialEq)]
pub struct Job {
    pub resource: Resource,
    pub namespace: String,
    pub name: String,
    pub uid: Uid,
    pub resource_version: String,
    /// `None` until the operator has acted on the job.
    pub ledger: Option<Ledger>,
    /// What the author wrote, without the fields of the server and of the operator.
    pub(crate) manifest: Value,
    pub(crate) status: Status,
    pub(crate) is_deleting: bool,
}

impl Job {
    /// Reads an object of `resource`.
    pub fn read(resource: Resource, object: &Value) -> Self {
        let uid = Uid(object.uid().to_owned());
        let mut annotations = object.annotations().clone();
        let stored = annotations.shift_remove(OPERATOR_STATE);
        let ledger =
            stored.as_ref().and_then(Value::as_str).and_then(|text| Ledger::read(text, &uid));

        let manifest = json!({
            "apiVersion": resource.info().api_version(),
            "kind": resource.info().kind,
            "metadata": {
                "name": object.meta(MetaField::Name),
                "namespace": object.meta(MetaField::Namespace),
                "labels": object.meta(MetaField::Labels),
                "annotations": annotations,
            },
            "spec": object["spec"],
        });

        Self {
            resource,
            namespace: object.namespace().unwrap_or_default().to_owned(),
            name: object.name().to_owned(),
            uid,
            resource_version: object.resource_version().to_owned(),
            ledger,
            manifest,
            status: Status::read(&object["status"]),
            is_deleting: object.is_deleting(),
        }
    }

    /// The job's path in the API.
    pub fn path(&self) -> String {
        let info = self.resource.info();
        self.path_of(&info.api_version(), info.plural, &self.name)
    }

    /// The path of an object in the job's namespace.
    pub fn path_of(&self, api_version: &str, plural: &str, name: &str) -> String {
        format!("{}/{name}", api_path(api_version, Some(&self.namespace), plural))
    }

    /// The `ownerReferences` of an object that the job controls.
    pub fn owner_references(&self) -> Value {
        let info = self.resource.info();
        controlled_by(&info.api_version(), info.kind, &self.name, &self.uid.0)
    }

    /// The status as it is stored.
    pub fn stored_status(&self) -> &Value {
        &self.status.stored
    }

    /// Whether [`crate::reconcile()`] needs the job's plan. It does not once the job has ended and
    /// been cleaned up.
    pub fn needs_plan(&self) -> bool {
        let is_settled = match self.ledger.as_ref().map(|ledger| &ledger.phase) {
            Some(Phase::Ended { is_clean, .. }) => *is_clean,
            _ => self.has_final_condition(),
        };
        self.is_managed() && !is_settled
    }

    /// The path of the runtime that a TrainJob refers to.
    pub fn runtime_path(&self) -> Option<String> {
        let reference = &self.manifest["spec"]["runtimeRef"];
        let name =
            reference["name"].as_str().filter(|name| muster_model::is_dns1123_subdomain(name))?;
        (self.kind() == TRAIN_JOB).then(|| {
            if reference["kind"] == "TrainingRuntime" {
                self.path_of(TRAINER_API, "trainingruntimes", name)
            } else {
                format!("{}/{name}", api_path(TRAINER_API, None, "clustertrainingruntimes"))
            }
        })
    }

    /// Where to look for a [`crate::Predecessor`], if the job may have one.
    pub fn predecessor_path(&self) -> Option<String> {
        if self.ledger.as_ref().is_some_and(|ledger| !ledger.may_have_predecessor) {
            return None;
        }
        match (self.kind(), self.resource.info().version) {
            (TRAIN_JOB, _) => Some(self.path_of("jobset.x-k8s.io/v1alpha2", "jobsets", &self.name)),
            (MPI_JOB, "v2beta1") => {
                Some(self.path_of("batch/v1", "jobs", &format!("{}-launcher", self.name)))
            }
            _ => None,
        }
    }

    pub(crate) fn kind(&self) -> &'static str {
        self.resource.info().kind
    }

    /// The job as messages name it.
    pub(crate) fn subject(&self) -> String {
        format!("{} {}/{}", self.kind(), self.namespace, self.name)
    }

    /// Whether the job is the operator's to act on.
    pub(crate) fn is_managed(&self) -> bool {
        let manager = self.policy_field("managedBy").as_str().filter(|name| !name.is_empty());
        !self.is_deleting && manager.is_none_or(|name| REPLACED_MANAGERS.contains(&name))
    }

    pub(crate) fn has_final_condition(&self) -> bool {
        let conditions = &self.status.conditions;
        conditions.holds(ConditionType::Succeeded) || conditions.holds(ConditionType::Failed)
    }

    /// Read from the manifest, because invalid jobs expire too.
    pub(crate) fn time_to_live(&self) -> Option<Millis> {
        self.policy_field("ttlSecondsAfterFinished").as_u64().map(Millis::from_secs)
    }

    /// A field of `runPolicy`, or of `spec` in the kinds that have it there.
    pub(crate) fn policy_field(&self, name: &str) -> &Value {
        let spec = &self.manifest["spec"];
        spec["runPolicy"].get(name).unwrap_or(&spec[name])
    }
}
