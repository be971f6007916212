//! Creating, watching, suspending, resuming and deleting jobs.

use futures_util::{AsyncBufReadExt as _, TryStreamExt as _};
use k8s_openapi::api::core::v1::Pod;
use kube::api::{DeleteParams, ListParams, LogParams, Patch, PatchParams, PostParams};
use kube::runtime::wait::{await_condition, conditions};
use kube::runtime::watcher;
use kube::{Api, ResourceExt as _};
use muster_tests::Job;
use serde_json::json;

use crate::follower::Follower;
use crate::{Cluster, has_condition, pytorch_jobs, with_timeout};

fn phase(pod: &Pod) -> Option<&str> {
    pod.status.as_ref()?.phase.as_deref()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_is_driven_to_its_end_with_its_log_and_watchers_see_what_a_list_shows() {
    let cluster = Cluster::open().await;
    let jobs = cluster.jobs();
    let pods = Api::<Pod>::default_namespaced(cluster.client.clone());
    let mut jobs_seen = Follower::new(jobs.clone(), pytorch_jobs(), watcher::Config::default());
    // With a streaming list, the existing objects arrive as watch events.
    let streaming = watcher::Config::default().streaming_lists();
    let mut pods_seen = Follower::new(pods.clone(), (), streaming);

    let go = cluster.instance.data().join("go");
    let script =
        format!("echo first; until [ -e {} ]; do sleep 0.05; done; echo last", go.display());
    let job = cluster.object(Job::shell("drive", 1, &script));
    let created = jobs.create(&PostParams::default(), &job).await.expect("it is a good job");
    assert!(created.uid().is_some() && created.resource_version().is_some(), "{created:?}");

    let running = await_condition(pods.clone(), "drive-master-0", conditions::is_pod_running());
    with_timeout("the master runs", running).await.expect("it can be watched");
    let follow = LogParams { follow: true, ..LogParams::default() };
    let log = pods.log_stream("drive-master-0", &follow).await.expect("it has a log");
    let mut lines = log.lines();
    let first = with_timeout("the log begins", lines.try_next()).await.expect("it goes on");
    assert_eq!(first.as_deref(), Some("first"));
    // The open log stream delivers new output.
    std::fs::write(go, "").expect("the data directory is writable");
    let rest: Vec<String> =
        with_timeout("the log ends", lines.try_collect()).await.expect("it ends well");
    assert_eq!(rest, ["last"]);

    let done = await_condition(jobs.clone(), "drive", has_condition("Succeeded"));
    let done = with_timeout("the job succeeds", done).await.expect("it can be watched");
    assert!(done.expect("it exists").data["status"]["completionTime"].is_string());

    let succeeded = |pods: &[std::sync::Arc<Pod>]| {
        pods.len() == 2 && pods.iter().all(|pod| phase(pod) == Some("Succeeded"))
    };
    pods_seen.until("both pods have succeeded", succeeded).await;
    pods_seen.wait_until_equal_to_list().await;
    jobs_seen.wait_until_equal_to_list().await;
    // A single watch delivered everything, without a relist.
    jobs_seen.wait_for_event("InitDone").await;
    pods_seen.wait_for_event("InitDone").await;
    for events in [&jobs_seen.events, &pods_seen.events] {
        assert_eq!(events.iter().filter(|event| *event == "Init").count(), 1, "{events:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watchers_follow_a_job_that_is_suspended_resumed_and_deleted() {
    let cluster = Cluster::open().await;
    let jobs = cluster.jobs();
    let pods = Api::<Pod>::default_namespaced(cluster.client.clone());
    let mut jobs_seen = Follower::new(jobs.clone(), pytorch_jobs(), watcher::Config::default());
    let selected = watcher::Config::default().labels("training.kubeflow.org/job-name=held");
    let mut pods_seen = Follower::new(pods.clone(), (), selected);
    for name in ["held", "other"] {
        let job = cluster.object(Job::shell(name, 1, "sleep 600"));
        jobs.create(&PostParams::default(), &job).await.expect("it is a good job");
    }
    let run = |pods: &[std::sync::Arc<Pod>]| {
        pods.len() == 2 && pods.iter().all(|pod| phase(pod) == Some("Running"))
    };
    pods_seen.until("both pods run", run).await;

    let suspend =
        |suspend: bool| Patch::Merge(json!({"spec": {"runPolicy": {"suspend": suspend}}}));
    let patched = jobs.patch("held", &PatchParams::default(), &suspend(true)).await;
    assert_eq!(patched.expect("it runs").data["spec"]["runPolicy"]["suspend"], true);
    pods_seen.until("the pods are gone", <[_]>::is_empty).await;
    let held = await_condition(jobs.clone(), "held", has_condition("Suspended"));
    with_timeout("it is suspended", held).await.expect("it can be watched");

    jobs.patch("held", &PatchParams::default(), &suspend(false)).await.expect("it is held");
    pods_seen.until("both pods run again", run).await;
    jobs_seen.wait_until_equal_to_list().await;

    let uid = jobs.get("held").await.expect("it exists").uid().expect("it has one");
    jobs.delete("held", &DeleteParams::foreground()).await.expect("it exists");
    let gone = await_condition(jobs.clone(), "held", conditions::is_deleted(&uid));
    with_timeout("it is gone", gone).await.expect("it can be watched");
    pods_seen.until("its pods are gone with it", <[_]>::is_empty).await;
    pods_seen.wait_for_event("Delete(held-worker-0)").await;
    // The selector excluded the other job's pods.
    assert!(
        !pods_seen.events.iter().any(|event| event.contains("other")),
        "{:?}",
        pods_seen.events
    );
    jobs_seen.wait_until_equal_to_list().await;
    jobs_seen.wait_for_event("Delete(held)").await;

    jobs.delete_collection(&DeleteParams::default(), &ListParams::default())
        .await
        .expect("it is ours");
    jobs_seen.until("no job is left", <[_]>::is_empty).await;
}
