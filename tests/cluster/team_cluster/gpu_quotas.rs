//! A team's quotas by GPU model, with declared GPUs.

use std::io::Write;
use std::process::Stdio;

use muster_tests::{Outcome, TeamCluster, until};
use serde_json::{Value, json};

const A100: &str = "NVIDIA-A100-SXM4-80GB";
const H100: &str = "NVIDIA-H100-80GB-HBM3";

/// Starts a cluster in which `node-1` has four A100, and `node-2` four H100.
fn cluster() -> Option<TeamCluster> {
    let cluster = TeamCluster::up_with(&[], &["--capacity", "cpu=16,nvidia.com/gpu=4"])?;
    admin(&cluster, &format!("nodes label node-1 nvidia.com/gpu.product={A100}")).ok();
    admin(&cluster, &format!("nodes label node-2 nvidia.com/gpu.product={H100}")).ok();
    Some(cluster)
}

fn admin(cluster: &TeamCluster, arguments: &str) -> Outcome {
    cluster.admin(&arguments.split(' ').collect::<Vec<_>>())
}

/// Runs `muster` as the member, without naming a namespace.
fn member(cluster: &TeamCluster, arguments: &str) -> Outcome {
    let mut command = cluster.command(&arguments.split(' ').collect::<Vec<_>>());
    Outcome::of(command.env_remove("MUSTER_NAMESPACE").output().expect("muster runs"))
}

fn admin_applies(cluster: &TeamCluster, object: &Value) -> Outcome {
    let file = "/var/lib/object.json";
    let path = cluster.path(TeamCluster::COORDINATOR, file);
    std::fs::write(path, object.to_string()).expect("root may");
    cluster.admin(&["apply", "-f", file])
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is missing in:\n{text}");
}

#[track_caller]
fn assert_refused(outcome: &Outcome, part: &str) {
    assert_ne!(outcome.code, 0, "{outcome:?}");
    assert_has(&outcome.stderr, part);
}

/// Returns the flavor and the size of each quota, as the member sees them.
fn quotas(cluster: &TeamCluster) -> Value {
    let rows = member(cluster, "queue -o json").ok().json();
    let resources = rows[0]["resources"].as_array().expect("the team has a queue");
    resources.iter().map(|row| json!([row["flavor"], row["nominal"]])).collect()
}

#[test]
#[ignore = "verify: needs root"]
fn a_member_sees_and_uses_quotas_by_model_that_change_only_as_named() {
    let Some(cluster) = cluster() else { return };
    let class = json!({
        "apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass",
        "metadata": {"name": "urgent"}, "value": 100,
    });
    admin_applies(&cluster, &class).ok();
    assert_refused(&admin(&cluster, "team update vision --gpus H100=2,B200=1"), A100);
    assert_refused(&admin(&cluster, "get clusterqueue vision"), "not found");
    admin(&cluster, "team update vision --gpus H100=2,A100=1 --max-run-time 2d").ok();
    let [a100, h100] = [A100, H100].map(str::to_lowercase);
    assert_eq!(quotas(&cluster), json!([[h100, 2.0], [a100, 1.0]]));

    let sleep = "--nproc-per-node 1 --image busybox -- sleep 600";
    assert_refused(&member(&cluster, &format!("run -d --gpu-model B200 {sleep}")), H100);
    member(&cluster, &format!("run -d --name train --gpus 2 --gpu-model h100 {sleep}")).ok();
    cluster.wait_for_phase("train", "Running");
    let gpus = member(&cluster, "queue gpus -o json").ok().json();
    assert_eq!((&gpus[0]["model"], &gpus[0]["free"]), (&json!(A100), &json!(4)), "{gpus}");
    assert_eq!((&gpus[1]["model"], &gpus[1]["free"]), (&json!(H100), &json!(2)), "{gpus}");
    let overview = member(&cluster, "queue").ok().stdout;
    assert!(overview.contains(H100) && overview.contains("urgent"), "{overview}");
    assert_has(&member(&cluster, "get priorityclasses").ok().stdout, "urgent");
    assert_refused(&member(&cluster, "delete priorityclass urgent"), "in the whole cluster");
    assert_refused(&member(&cluster, "nodes"), "`muster queue`");
    assert_refused(&member(&cluster, "queue -n default"), "in namespace default");
    assert_refused(&member(&cluster, "queue update vision --gpus H100=4"), "in the whole cluster");

    // Both commands change the same queue, and a quota below its use stops nothing.
    assert_refused(&admin(&cluster, "team update vision --gpus 8"), "--gpus MODEL=N");
    let lowered = admin(&cluster, "queue create vision --gpus H100=1").ok();
    assert_has(&lowered.stderr, "uses 2 of nvidia.com/gpu");
    assert_has(&lowered.stdout, "localqueue/default unchanged in namespace vision");
    member(&cluster, "run --rm --gpus 1 --gpu-model a100 --image busybox -- true").ok();
    assert_eq!(member(&cluster, "explain train -o json").ok().json()["phase"], "Running");
    let mut queue = admin(&cluster, "get clusterqueue vision -o json").ok().json();
    assert_eq!(queue["metadata"]["annotations"]["muster.dev/max-run-time"], "2d");
    assert!(queue["spec"]["cohortName"].is_null(), "{queue}");

    // An edit of the manifest is refused if the team's profile contradicts it, and otherwise stays.
    let quota =
        |flavor| format!("/spec/resourceGroups/0/flavors/{flavor}/resources/0/nominalQuota");
    *queue.pointer_mut(&quota(0)).expect("H100 has a quota") = "2".into();
    assert_refused(&admin_applies(&cluster, &queue), "muster team update vision --gpus");
    *queue.pointer_mut(&quota(1)).expect("A100 has a quota") = "0".into();
    admin_applies(&cluster, &queue).ok();
    // This command returns once the controller has seen the edit.
    admin(&cluster, "team update vision --owner boss").ok();
    assert_eq!(quotas(&cluster), json!([[h100, 2.0], [a100, 0.0]]));

    // The running job stays charged to the model that its queue loses.
    let removed = admin(&cluster, "queue update vision --gpus H100=none,A100=100").ok();
    assert_has(&removed.stderr, &format!("uses 2 of nvidia.com/gpu in the flavor {h100}"));
    assert_has(&removed.stderr, &format!("the cluster has only 4 {A100}"));
    let rows = member(&cluster, "queue -o json").ok().json();
    let used = |index: usize| &rows[0]["resources"][index]["used"];
    assert_eq!((used(0), used(1)), (&json!(0.0), &json!(2.0)), "{rows}");
    let late = member(&cluster, &format!("run -d --name late --gpus 1 --gpu-model h100 {sleep}"));
    assert_has(&late.ok().stderr, &format!("queue vision has no quota of {H100}"));
    until("the job names the model of its queue", || {
        let shown = member(&cluster, "explain late").ok().stdout;
        shown.contains(&format!("{A100}, which the job does not accept")).then_some(())
    });
}

#[test]
#[ignore = "verify: needs root"]
fn a_gang_is_warned_of_mixed_models_and_a_team_takes_its_gpus_back() {
    let Some(cluster) = cluster() else { return };
    admin(&cluster, "team update vision --gpus 8").ok();
    member(&cluster, "run -d --name mixed --nodes 2 --gpus 1 --image busybox -- true").ok();
    cluster.wait_for_phase("mixed", "Succeeded");
    assert_has(&member(&cluster, "describe mixed").ok().stdout, "different GPU models");

    let settings = json!({
        "apiVersion": "muster.dev/v1", "kind": "SchedulerConfig",
        "metadata": {"name": "default"}, "spec": {"minRunTime": "0s"},
    });
    admin_applies(&cluster, &settings).ok();
    admin(&cluster, "team update vision --gpus H100=4").ok();
    let container = json!({
        "name": "main", "image": "busybox", "command": ["sleep", "600"],
        "resources": {"limits": {"nvidia.com/gpu": 4}},
    });
    let pod = json!({
        "containers": [container], "restartPolicy": "OnFailure",
        "nodeSelector": {"nvidia.com/gpu.product": H100}, "terminationGracePeriodSeconds": 1,
    });
    let outsider = json!({
        "apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "outsider"},
        "spec": {"template": {"spec": pod}},
    });
    admin_applies(&cluster, &outsider).ok();
    until("a job outside all queues holds the H100", || {
        (member(&cluster, "queue gpus -o json").ok().json()[1]["free"] == 0).then_some(())
    });
    member(&cluster, "run -d --name own --gpus 1 --image busybox -- true").ok();
    cluster.wait_for_phase("own", "Succeeded");

    let mut typo = outsider;
    typo["metadata"]["name"] = "typo".into();
    typo["spec"]["template"]["spec"]["nodeSelector"]["nvidia.com/gpu.product"] = "H100".into();
    assert_has(&admin_applies(&cluster, &typo).ok().stderr, H100);
}

#[test]
#[ignore = "verify: needs root"]
fn the_coordinator_matches_the_models_of_manifests_and_of_nodes_that_get_them_later() {
    let Some(cluster) = cluster() else { return };
    let apply = |name: &str, model: &str| {
        let container = json!({
            "name": "main", "image": "busybox", "command": ["true"],
            "resources": {"limits": {"nvidia.com/gpu": 1}},
        });
        let template = json!({
            "metadata": {"annotations": {"muster.dev/gpu-model": model}},
            "spec": {"containers": [container], "restartPolicy": "Never"},
        });
        let job = json!({
            "apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": name},
            "spec": {"template": template},
        });
        let mut command = cluster.command(&["apply", "-f", "-"]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("muster runs");
        let mut input = child.stdin.take().expect("it is piped");
        input.write_all(job.to_string().as_bytes()).expect("muster reads it");
        drop(input);
        Outcome::of(child.wait_with_output().expect("muster ends")).ok().stderr
    };
    let node_of = |name: &str| {
        cluster.wait_for_phase(name, "Succeeded");
        let pods = member(&cluster, &format!("get pods -l job-name={name} -o json")).ok().json();
        pods["items"][0]["spec"]["nodeName"].clone()
    };

    apply("hopper", "h100");
    assert_eq!(node_of("hopper"), "node-2");
    let manifest = member(&cluster, "run --dry-run --gpu-model h100 --image busybox -- true").ok();
    assert_has(&manifest.stdout, "muster.dev/gpu-model");

    let warning = apply("later", "B200");
    assert_has(&warning, &format!("no node has the GPU model B200; nodes have {A100}, {H100}"));
    until("the job names the model that it waits for", || {
        let shown = member(&cluster, "explain later").ok().stdout;
        shown.contains("without the GPU model B200").then_some(())
    });
    admin(&cluster, "nodes label node-1 nvidia.com/gpu.product=NVIDIA-B200 --overwrite").ok();
    assert_eq!(node_of("later"), "node-1");
}

#[test]
#[ignore = "verify: needs root"]
fn a_team_with_only_amd_gpus_lists_them_and_gets_one_by_default() {
    let capacity = ["--capacity", "cpu=16,amd.com/gpu=4"];
    let Some(cluster) = TeamCluster::up_with(&[], &capacity) else { return };
    admin(&cluster, "nodes label node-1 amd.com/gpu.product-name=AMD_MI300X").ok();
    admin(&cluster, "team update vision --gpus MI300X=3").ok();

    let teams = admin(&cluster, "team list").ok().stdout;
    let row = teams.lines().find(|line| line.starts_with("vision")).expect("the team is listed");
    assert_eq!(row.split_whitespace().nth(2), Some("3"), "{teams}");
    let queue = member(&cluster, "get localqueue default -o json").ok().json();
    assert_eq!(queue["metadata"]["annotations"]["muster.dev/default-gpus"], "1");
}

#[test]
#[ignore = "long: needs root"]
fn a_member_is_warned_if_no_node_has_a_gpu() {
    let Some(cluster) = TeamCluster::up() else { return };
    cluster
        .admin(&["team", "create", "speech", "--owner", TeamCluster::MEMBER, "--gpus", "8"])
        .ok();
    let submit = |flags: &[&str]| {
        let program = ["--image", "busybox", "--", "true"];
        cluster.muster(&[&["run", "-n", "speech", "--dry-run"], flags, &program].concat())
    };

    let plain = until("the team has its queue", || {
        let outcome = submit(&[]);
        outcome.stderr.contains("the default of the queue").then_some(outcome)
    });
    assert!(plain.stderr.contains("warning: no ready node has a GPU"), "{plain:?}");
    let on_cores = submit(&["--gpus", "0"]).ok();
    assert!(!on_cores.stderr.contains("no ready node has a GPU"), "{on_cores:?}");
}
