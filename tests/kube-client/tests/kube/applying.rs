//! Server-side apply with conflicting field managers.

use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Patch, PatchParams};
use kube::{Api, Error, ResourceExt as _};
use muster_tests::Job;
use serde_json::{Value, json};

use crate::Cluster;

/// Returns the fields named in a conflict error.
fn conflicts<T: std::fmt::Debug>(answer: Result<T, Error>) -> Vec<String> {
    let Err(Error::Api(status)) = answer else { panic!("no conflict: {answer:?}") };
    assert!(status.is_conflict() && status.code == 409, "{status:?}");
    let causes = status.details.expect("it says which").causes;
    assert!(causes.iter().all(|cause| cause.reason == "FieldManagerConflict"), "{causes:?}");
    causes.into_iter().map(|cause| cause.field).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn managers_of_fields_hear_of_conflicts_and_can_take_fields_over() {
    let cluster = Cluster::open().await;
    let first = PatchParams::apply("one");
    let other = PatchParams::apply("other");

    let maps: Api<ConfigMap> = Api::default_namespaced(cluster.client.clone());
    let map =
        |data: Value| Patch::Apply(json!({"apiVersion": "v1", "kind": "ConfigMap", "data": data}));
    let created = maps.patch("shared", &first, &map(json!({"a": "1", "b": "1"}))).await;
    let created = created.expect("applying makes what is not there");
    let same = maps.patch("shared", &first, &map(json!({"a": "1", "b": "1"}))).await;
    assert_eq!(same.expect("it is the same").resource_version(), created.resource_version());
    let refused = maps.patch("shared", &other, &map(json!({"a": "2", "c": "2"}))).await;
    assert_eq!(conflicts(refused), [".data.a"]);
    let taken =
        maps.patch("shared", &other.clone().force(), &map(json!({"a": "2", "c": "2"}))).await;
    let data = taken.expect("it is forced").data.expect("it has some");
    assert_eq!(json!(data), json!({"a": "2", "b": "1", "c": "2"}));
    // Fields that the first manager omits are removed, unless the other manager has taken them
    // over.
    let rest = maps.patch("shared", &first, &map(json!({}))).await.expect("nobody is in the way");
    assert_eq!(json!(rest.data), json!({"a": "2", "c": "2"}));

    let jobs = cluster.jobs();
    let job = |team: &str| {
        let job = Job::shell("applied", 0, "sleep 600").with("/metadata/labels/team", team.into());
        Patch::Apply(cluster.object(job))
    };
    jobs.patch("applied", &first, &job("red")).await.expect("applying makes what is not there");
    let refused = jobs.patch("applied", &other, &job("blue")).await;
    assert_eq!(conflicts(refused), [".metadata.labels.team"]);
    let taken = jobs.patch("applied", &other.force(), &job("blue")).await.expect("it is forced");
    assert_eq!(taken.labels()["team"], "blue");
    let managers = taken.managed_fields().iter().filter_map(|entry| entry.manager.as_deref());
    assert_eq!(managers.collect::<Vec<_>>(), ["one", "other"]);
}
