//! Tests against a model of a cluster.

mod cluster;
mod lifecycle;
mod operator;
mod placing;
mod pods;
mod restarts;
mod simulation;
mod step_endings;
mod steps;

use serde_json::{Value, json};

/// A replica spec whose main container has this name.
fn replicas(count: u32, container: &str) -> Value {
    let template = json!({"spec": {"containers": [{"name": container, "image": "image"}]}});
    json!({"replicas": count, "template": template})
}

fn manifest(api_version: &str, kind: &str, name: &str, spec: Value) -> Value {
    let metadata = json!({"name": name, "namespace": "team", "uid": format!("uid-{name}")});
    json!({"apiVersion": api_version, "kind": kind, "metadata": metadata, "spec": spec})
}

/// A PyTorchJob with a Master and `workers` Workers.
fn pytorch(name: &str, workers: u32) -> Value {
    let specs = json!({"Master": replicas(1, "pytorch"), "Worker": replicas(workers, "pytorch")});
    manifest("kubeflow.org/v1", "PyTorchJob", name, json!({"pytorchReplicaSpecs": specs}))
}

/// An elastic PyTorchJob of three Workers, of which two are enough.
fn elastic(name: &str) -> Value {
    let spec = json!({
        "elasticPolicy": {"minReplicas": 2, "maxReplicas": 3, "rdzvBackend": "c10d"},
        "pytorchReplicaSpecs": {"Worker": replicas(3, "pytorch")},
    });
    manifest("kubeflow.org/v1", "PyTorchJob", name, spec)
}

/// A PyTorchJob of one rank.
fn single(name: &str) -> Value {
    let spec = json!({"pytorchReplicaSpecs": {"Master": replicas(1, "pytorch")}});
    manifest("kubeflow.org/v1", "PyTorchJob", name, spec)
}

fn mpi(version: &str, name: &str, workers: u32) -> Value {
    let specs = json!({"Launcher": replicas(1, "mpi"), "Worker": replicas(workers, "mpi")});
    manifest(&format!("kubeflow.org/{version}"), "MPIJob", name, json!({"mpiReplicaSpecs": specs}))
}
