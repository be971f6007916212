//! Rejected requests, and the errors that a client receives.

use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use kube::api::{
    ApiResource, DeleteParams, DynamicObject, ListParams, Patch, PatchParams, PostParams,
    Preconditions, VersionMatch, WatchParams,
};
use kube::core::{GroupVersionKind, Status};
use kube::runtime::wait::{await_condition, conditions};
use kube::{Api, Error, Resource as _, ResourceExt as _};
use muster_tests::Job;
use serde_json::json;

use crate::{Cluster, with_timeout};

/// Returns the status of a request that must have failed.
fn refused<T: std::fmt::Debug>(answer: Result<T, Error>) -> Status {
    match answer {
        Err(Error::Api(status)) => *status,
        other => panic!("it was to be refused with a status: {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refusals_have_the_code_and_the_reason_that_clients_branch_on() {
    let cluster = Cluster::open().await;
    let jobs = cluster.jobs();
    let post = PostParams::default();

    let status = refused(jobs.get("nope").await);
    assert!(status.is_not_found() && status.code == 404, "{status:?}");
    assert_eq!(status.message, "pytorchjobs.kubeflow.org \"nope\" not found");
    assert!(jobs.get_opt("nope").await.expect("that is no error").is_none());
    let pods: Api<Pod> = Api::default_namespaced(cluster.client.clone());
    assert!(refused(pods.logs("nope", &Default::default()).await).is_not_found());
    let unknown = ApiResource::from_gvk(&GroupVersionKind::gvk("example.org", "v1", "Thing"));
    let things: Api<DynamicObject> = Api::default_namespaced_with(cluster.client.clone(), &unknown);
    assert_eq!(refused(things.list(&ListParams::default()).await).code, 404);

    let job = cluster.object(Job::shell("taken", 0, "sleep 600"));
    let created = jobs.create(&post, &job).await.expect("it is a good job");
    let status = refused(jobs.create(&post, &job).await);
    assert!(status.is_already_exists() && status.code == 409, "{status:?}");

    let labelled = Patch::Merge(json!({"metadata": {"labels": {"team": "red"}}}));
    jobs.patch("taken", &PatchParams::default(), &labelled).await.expect("it exists");
    let status = refused(jobs.replace("taken", &post, &created).await);
    assert!(status.is_conflict() && status.code == 409, "{status:?}");
    assert!(status.message.contains("the object has been modified"), "{status:?}");

    // A delete with a stale resource version must not delete the changed object.
    let preconditions = Preconditions { resource_version: created.resource_version(), uid: None };
    let stale = DeleteParams { preconditions: Some(preconditions), ..DeleteParams::default() };
    let status = refused(jobs.delete("taken", &stale).await);
    assert!(status.is_conflict() && status.message.contains("ResourceVersion"), "{status:?}");
    let now = jobs.get("taken").await.expect("it is still there");
    assert!(now.meta().deletion_timestamp.is_none());
    let running = await_condition(pods.clone(), "taken-master-0", conditions::is_pod_running());
    with_timeout("the replica runs", running).await.expect("it can be watched");
    let status = refused(pods.patch("taken-master-0", &PatchParams::default(), &labelled).await);
    assert_eq!((status.code, status.reason.as_str()), (405, "MethodNotAllowed"), "{status:?}");
    assert!(status.message.contains("a replica of PyTorchJob taken"), "{status:?}");

    let mut wrong = cluster.object(Job::shell("wrong", 0, "true"));
    let roles = &mut wrong.data["spec"]["pytorchReplicaSpecs"];
    roles["Master"]["replicas"] = (-1).into();
    roles["Boss"] = roles["Master"].clone();
    let status = refused(jobs.create(&post, &wrong).await);
    assert!(status.is_invalid() && status.code == 422, "{status:?}");
    let causes = status.details.expect("it says where").causes;
    for field in ["spec.pytorchReplicaSpecs.Master.replicas", "spec.pytorchReplicaSpecs.Boss"] {
        assert!(causes.iter().any(|cause| cause.field.starts_with(field)), "{field}: {causes:?}");
    }
    assert!(jobs.get_opt("wrong").await.expect("that is no error").is_none());

    // The job's status keeps changing, so the version just read may be stale again.
    let deleted = async {
        loop {
            let version = jobs.get("taken").await.expect("it is still there").resource_version();
            let preconditions = Preconditions { resource_version: version, uid: None };
            let as_read = DeleteParams { preconditions: Some(preconditions), ..stale.clone() };
            match jobs.delete("taken", &as_read).await {
                Ok(_) => break,
                Err(error) => assert!(refused::<()>(Err(error)).is_conflict()),
            }
        }
    };
    with_timeout("it is deleted as it was read", deleted).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_begins_neither_before_what_is_kept_nor_in_the_future() {
    let cluster = Cluster::open().await;
    let maps: Api<ConfigMap> = Api::default_namespaced(cluster.client.clone());
    let version = maps.list(&ListParams::default()).await.expect("it can be listed");
    let version = version.metadata.resource_version.expect("a list has one");
    let version: u64 = version.parse().expect("it is a number here");

    let future = (version + 1_000_000).to_string();
    // Disable retries, or the client would wait minutes for that version.
    let without_retries: Api<ConfigMap> =
        Api::default_namespaced(crate::client(&cluster.instance, false).await);
    let status = refused(without_retries.watch(&WatchParams::default(), &future).await.map(|_| ()));
    assert_eq!((status.code, status.reason.as_str()), (504, "Timeout"), "{status:?}");
    assert!(status.message.contains("Too large resource version"), "{status:?}");

    let status = refused(without_retries.list(&ListParams::default().at(&future)).await);
    assert_eq!((status.code, status.reason.as_str()), (504, "Timeout"), "{status:?}");
    let exactly = ListParams::default().at("1").matching(VersionMatch::Exact);
    assert_eq!(refused(maps.list(&exactly).await).code, 410);

    let mut events = Box::pin(maps.watch(&WatchParams::default(), "1").await.expect("it begins"));
    let first = futures_util::TryStreamExt::try_next(&mut events);
    let first = crate::with_timeout("it is told", first).await.expect("it is an event");
    let Some(kube::api::WatchEvent::Error(status)) = first else { panic!("{first:?}") };
    assert_eq!((status.code, status.reason.as_str()), (410, "Expired"), "{status:?}");

    // A watch can continue from a list's version.
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "new"}});
    let map: ConfigMap = serde_json::from_value(map).expect("it is one");
    let created = maps.create(&PostParams::default(), &map).await.expect("it is new");
    let events = maps.watch(&WatchParams::default(), &version.to_string()).await;
    let mut events = Box::pin(events.expect("it is kept"));
    let first = futures_util::TryStreamExt::try_next(&mut events);
    let first = crate::with_timeout("it is told", first).await.expect("it is an event");
    let Some(kube::api::WatchEvent::Added(seen)) = first else { panic!("{first:?}") };
    assert_eq!(seen.resource_version(), created.resource_version());
}
