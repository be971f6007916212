//! Tests against a model of a cluster.

mod cluster;
mod lifecycle;
mod operator;
mod pods;
mod simulation;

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

fn mpi(version: &str, name: &str, workers: u32) -> Value {
    let specs = json!({"Launcher": replicas(1, "mpi"), "Worker": replicas(workers, "mpi")});
    manifest(&format!("kubeflow.org/{version}"), "MPIJob", name, json!({"mpiReplicaSpecs": specs}))
}
