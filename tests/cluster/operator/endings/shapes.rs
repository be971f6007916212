//! A job of each kind, with all of its roles.

use muster_tests::Kubernetes;
use serde_json::{Value, json};

pub(super) const INITIALIZER: &str = "dataset-initializer";
const TRAINER_VERSION: &str = "trainer.kubeflow.org/v1alpha1";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Api {
    pub(super) version: &'static str,
    pub(super) kind: &'static str,
}

impl Api {
    pub(super) const MPI_V1: Self = Self::v1("MPIJob");
    pub(super) const RUNTIME: Self = Self { version: TRAINER_VERSION, kind: "TrainingRuntime" };
    const TRAIN_JOB: Self = Self { version: TRAINER_VERSION, kind: "TrainJob" };

    const fn v1(kind: &'static str) -> Self {
        Self { version: "kubeflow.org/v1", kind }
    }

    pub(super) fn collection(self, namespace: &str) -> String {
        format!("/apis/{}/namespaces/{namespace}/{}s", self.version, self.kind.to_lowercase())
    }

    pub(super) fn manifest(self, name: &str, spec: &Value) -> Value {
        let metadata = json!({"name": name});
        json!({"apiVersion": self.version, "kind": self.kind, "metadata": metadata, "spec": spec})
    }
}

pub(super) struct Role {
    pub(super) name: &'static str,
    pub(super) replicas: usize,
}

const fn one(name: &'static str) -> Role {
    Role { name, replicas: 1 }
}

const fn two(name: &'static str) -> Role {
    Role { name, replicas: 2 }
}

pub(super) struct Shape {
    /// The start of the names of its jobs.
    pub(super) name: &'static str,
    pub(super) api: Api,
    /// What precedes `ReplicaSpecs` in the spec, or the ML policy of a TrainJob's runtime.
    framework: &'static str,
    container: &'static str,
    pub(super) roles: &'static [Role],
    /// The role whose success is that of the job.
    pub(super) deciding: &'static str,
}

const PYTORCH: Shape = Shape {
    name: "pytorch",
    api: Api::v1("PyTorchJob"),
    framework: "pytorch",
    container: "pytorch",
    roles: &[one("Master"), one("Worker")],
    deciding: "Master",
};

const MPI: Shape = Shape {
    name: "mpi",
    api: Api { version: "kubeflow.org/v2beta1", kind: "MPIJob" },
    framework: "mpi",
    container: "mpi",
    roles: &[one("Launcher"), one("Worker")],
    deciding: "Launcher",
};

const TRAIN: Shape = Shape {
    name: "train",
    api: Api::TRAIN_JOB,
    framework: "torch",
    container: "node",
    roles: &[two("node")],
    deciding: "node",
};

pub(super) static SHAPES: [Shape; 11] = [
    PYTORCH,
    Shape {
        name: "xgboost",
        api: Api::v1("XGBoostJob"),
        framework: "xgb",
        container: "xgboost",
        ..PYTORCH
    },
    Shape {
        name: "paddle",
        api: Api::v1("PaddleJob"),
        framework: "paddle",
        container: "paddle",
        ..PYTORCH
    },
    Shape {
        name: "tf",
        api: Api::v1("TFJob"),
        framework: "tf",
        container: "tensorflow",
        roles: &[one("Chief"), one("Worker"), one("PS"), one("Evaluator")],
        deciding: "Chief",
    },
    Shape {
        name: "jax",
        api: Api::v1("JAXJob"),
        framework: "jax",
        container: "jax",
        roles: &[two("Worker")],
        deciding: "Worker",
    },
    Shape {
        name: "mx",
        api: Api::v1("MXJob"),
        framework: "mx",
        container: "mxnet",
        roles: &[one("Scheduler"), one("Server"), one("Worker")],
        deciding: "Scheduler",
    },
    MPI,
    Shape { api: Api::MPI_V1, ..MPI },
    TRAIN,
    Shape { name: "steps", roles: &[one(INITIALIZER), two("node")], ..TRAIN },
    Shape {
        name: "train-mpi",
        framework: "mpi",
        roles: &[one("launcher"), one("node")],
        deciding: "launcher",
        ..TRAIN
    },
];

/// What differs between the jobs of one shape.
pub(super) struct Settings<'a> {
    pub(super) backoff_limit: u32,
    /// The `nodeSelector` of the deciding role.
    pub(super) deciding_nodes: &'a Value,
}

impl Shape {
    pub(super) fn is_train_job(&self) -> bool {
        self.api == Api::TRAIN_JOB
    }

    /// Returns a patch of the spec that sets a field of the run policy.
    pub(super) fn policy_patch(&self, field: &str, value: &Value) -> Value {
        if self.is_train_job() {
            json!({"spec": {field: value}})
        } else {
            json!({"spec": {"runPolicy": {field: value}}})
        }
    }

    fn template(&self, role: &Role, settings: &Settings<'_>) -> Value {
        let name = if role.name == INITIALIZER { INITIALIZER } else { self.container };
        let container = json!({"name": name, "image": Kubernetes::BUSYBOX, "command": ["true"]});
        let mut spec = json!({
            "containers": [container],
            "tolerations": [{"operator": "Exists"}],
            "nodeSelector": {Kubernetes::SIMULATED: "true"},
        });
        if role.name == self.deciding {
            spec["nodeSelector"] = settings.deciding_nodes.clone();
        }
        json!({"spec": spec})
    }

    /// Returns the spec of a kind that has replica specs.
    pub(super) fn spec(&self, settings: &Settings<'_>) -> Value {
        let mut spec = json!({"runPolicy": {"backoffLimit": settings.backoff_limit}});
        for role in self.roles {
            spec[format!("{}ReplicaSpecs", self.framework)][role.name] = json!({
                "replicas": role.replicas,
                "restartPolicy": "OnFailure",
                "template": self.template(role, settings),
            });
        }
        if self.api.kind == "MXJob" {
            spec["jobMode"] = json!("MXTrain");
        }
        spec
    }

    /// Returns the spec of a TrainJob's runtime.
    pub(super) fn runtime_spec(&self, settings: &Settings<'_>) -> Value {
        let mut jobs = Vec::new();
        for role in self.roles {
            let template = self.template(role, settings);
            let spec = json!({"backoffLimit": settings.backoff_limit, "template": template});
            let mut job = json!({"name": role.name, "template": {"spec": spec}});
            if role.name == self.deciding {
                let labels = json!({"trainer.kubeflow.org/trainjob-ancestor-step": "trainer"});
                job["template"]["metadata"] = json!({"labels": labels});
                if self.roles[0].name == INITIALIZER {
                    job["dependsOn"] = json!([{"name": INITIALIZER, "status": "Complete"}]);
                }
            }
            jobs.push(job);
        }

        let nodes = self.roles.iter().find(|role| role.name == "node").expect("it has nodes");
        json!({
            "mlPolicy": {"numNodes": nodes.replicas, self.framework: {}},
            "template": {"spec": {"replicatedJobs": jobs}},
        })
    }
}
