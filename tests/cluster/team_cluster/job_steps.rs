//! A member runs TrainJobs and JobSets with steps on nodes that share no files.

use muster_tests::{Net, TeamCluster};
use serde_json::{Value, json};

use super::{apply, run};

/// Serves a model and a data set under the paths of Hugging Face's hub.
const HUB: &str = r#"cd /tmp
for kind in models datasets; do
    mkdir -p api/$kind/team/it/tree
    echo '[{"type": "file", "path": "content", "size": 5}]' > api/$kind/team/it/tree/main
done
mkdir -p team/it/resolve/main datasets/team/it/resolve/main
printf model > team/it/resolve/main/content
printf table > datasets/team/it/resolve/main/content
exec python -u -m http.server 8099"#;

/// A replicated job that runs a script on a node, with the claim `files` at /files.
fn step(name: &str, node: Option<&str>, after: Option<&str>, script: &str) -> Value {
    let container = json!({
        "name": name, "image": "busybox", "command": ["sh", "-ec", script],
        "volumeMounts": [{"name": "files", "mountPath": "/files"}],
    });
    let mut pod = json!({"spec": {"containers": [container]}});
    match node {
        Some(node) => pod["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": node}),
        None => pod["metadata"] = json!({"annotations": {"muster.dev/spread": "true"}}),
    }
    let after: Vec<Value> =
        after.iter().map(|name| json!({"name": name, "status": "Complete"})).collect();
    json!({"name": name, "dependsOn": after, "template": {"spec": {"template": pod}}})
}

fn set_spec(steps: &[Value]) -> Value {
    json!({
        "volumeClaimPolicies": [{"templates": [{"metadata": {"name": "files"}}]}],
        "replicatedJobs": steps,
    })
}

fn job_set(name: &str, spec: &Value) -> Value {
    json!({
        "apiVersion": "jobset.x-k8s.io/v1alpha2", "kind": "JobSet",
        "metadata": {"name": name}, "spec": spec,
    })
}

fn train_job(name: &str, spec: &Value) -> Value {
    json!({
        "apiVersion": "trainer.kubeflow.org/v1alpha1", "kind": "TrainJob",
        "metadata": {"name": name}, "spec": spec,
    })
}

/// Returns the name, phase and node of each pod of a job.
fn pods(cluster: &TeamCluster, job: &str) -> Vec<String> {
    let list = run(cluster, &format!("get pods -l jobset.sigs.k8s.io/jobset-name={job} -o json"));
    let describe = |pod: &Value| {
        let fields = [&pod["metadata"]["name"], &pod["status"]["phase"], &pod["spec"]["nodeName"]];
        fields.map(|field| field.as_str().unwrap_or_default()).join(" ")
    };
    let mut pods: Vec<String> =
        list.json()["items"].as_array().expect("a list").iter().map(describe).collect();
    pods.sort();
    pods
}

#[test]
#[ignore = "verify: needs root"]
fn the_steps_of_a_train_job_run_once_in_order_and_their_files_reach_every_node() {
    let Some(cluster) = TeamCluster::up() else { return };
    let training = r#"echo "read $(cat /files/rows)"
        if [ "$JOB_COMPLETION_INDEX" = 0 ]; then
            if mkdir /files/once; then exit 1; fi
            echo weights > /files/model
        fi"#;
    let spec = set_spec(&[
        step("prepare", Some("node-2"), None, "echo row >> /files/rows; echo prepared"),
        step("node", None, Some("prepare"), training),
        step("export", Some("node-2"), Some("node"), "echo exported $(cat /files/model)"),
    ]);
    let runtime = json!({
        "apiVersion": "trainer.kubeflow.org/v1alpha1", "kind": "TrainingRuntime",
        "metadata": {"name": "steps"}, "spec": {"template": {"spec": spec}},
    });
    apply(&cluster, &runtime);
    let reference = json!({"kind": "TrainingRuntime", "name": "steps"});
    let spec = json!({"runtimeRef": reference, "trainer": {"numNodes": 2}});
    apply(&cluster, &train_job("train", &spec));
    run(&cluster, "wait train --timeout 120s");

    let logs = run(&cluster, "logs train").stdout;
    let count = |line: &str| logs.matches(line).count();
    let counts = ["prepared\n", "read row\n", "exported weights\n"].map(count);
    assert_eq!(counts, [1, 2, 1], "{logs}");
    assert!(run(&cluster, "logs pod/train-prepare-0-0").stdout.ends_with("prepared\n"));

    let pods = pods(&cluster, "train");
    assert_eq!(pods.len(), 4, "{pods:?}");
    assert!(pods.iter().all(|pod| pod.contains(" Succeeded ")), "{pods:?}");
    assert!(pods.iter().any(|pod| pod.ends_with("node-1")), "{pods:?}");

    let job = run(&cluster, "get trainjob train -o json").json();
    let statuses = job["status"]["jobsStatus"].as_array().expect("a list");
    let statuses: Vec<Value> =
        statuses.iter().map(|status| json!([status["name"], status["succeeded"]])).collect();
    assert_eq!(json!(statuses), json!([["prepare", 1], ["node", 1], ["export", 1]]));
    assert_eq!(run(&cluster, "explain train -o json").json()["restarts"], 1);
}

#[test]
#[ignore = "long: restarts the coordinator, and needs root"]
fn an_initializer_needs_no_gpu_quota_and_is_not_repeated_by_a_new_leader() {
    let capacity = ["--capacity", "cpu=16,nvidia.com/gpu=2"];
    let Some(mut cluster) = TeamCluster::up_with(&[], &capacity) else { return };
    cluster.admin(&["team", "update", TeamCluster::TEAM, "--gpus", "2"]).ok();
    let spec = set_spec(&[
        step("prepare", None, None, "echo row >> /files/rows"),
        step("node", None, Some("prepare"), "echo read $(cat /files/rows)"),
    ]);
    let runtime = json!({
        "apiVersion": "trainer.kubeflow.org/v1alpha1", "kind": "TrainingRuntime",
        "metadata": {"name": "steps"}, "spec": {"template": {"spec": spec}},
    });
    apply(&cluster, &runtime);
    let trainer = json!({"numNodes": 2, "resourcesPerNode": {"limits": {"nvidia.com/gpu": 2}}});
    let reference = json!({"kind": "TrainingRuntime", "name": "steps"});
    let job = train_job("train", &json!({"runtimeRef": reference, "trainer": trainer}));
    apply(&cluster, &job);
    muster_tests::until("the training waits for quota", || {
        let status = &run(&cluster, "get trainjob train -o json").json()["status"];
        let waits = run(&cluster, "explain train").stdout.contains("nvidia.com/gpu");
        (status["jobsStatus"][0]["succeeded"] == 1 && waits).then_some(())
    });

    cluster.machines.kill(TeamCluster::COORDINATOR);
    cluster.machines.launch(TeamCluster::COORDINATOR);
    cluster.machines.wait_for_ready_nodes();
    apply(&cluster, &job);
    cluster.admin(&["team", "update", TeamCluster::TEAM, "--gpus", "4"]).ok();
    run(&cluster, "wait train --timeout 120s");
    let logs = run(&cluster, "logs train").stdout;
    assert_eq!(logs.matches("read row\n").count(), 2, "{logs}");
}

/// Starts a hub on a node, and returns a function that describes a download from it.
fn start_hub(cluster: &TeamCluster) -> impl Fn(&str) -> Value + use<> {
    let container = json!({"name": "hub", "image": "python", "command": ["sh", "-ec", HUB]});
    let hub = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "hub"},
        "spec": {"containers": [container], "nodeSelector": {"kubernetes.io/hostname": "node-1"}},
    });
    apply(cluster, &hub);
    cluster.wait_for_logs("hub", "Serving HTTP", 1);

    let endpoint = format!("http://{}:8099", Net::address(TeamCluster::NODES[0]));
    move |uri| json!({"storageUri": uri, "env": [{"name": "HF_ENDPOINT", "value": endpoint}]})
}

#[test]
#[ignore = "verify: needs root"]
fn a_built_in_runtime_downloads_a_model_and_a_data_set_once() {
    let Some(cluster) = TeamCluster::up() else { return };
    let source = start_hub(&cluster);
    let script = "echo read $(cat /workspace/model/content /workspace/dataset/content)";
    let spread = json!({"annotations": {"muster.dev/spread": "true"}});
    let spec = json!({
        "runtimeRef": {"name": "torch-distributed"},
        "initializer": {"model": source("hf://team/it"), "dataset": source("hf://team/it/data")},
        "trainer": {"numNodes": 2, "image": "busybox", "command": ["sh", "-ec", script]},
        "podTemplateOverrides": [{"targetJobs": [{"name": "node"}], "metadata": spread}],
    });
    apply(&cluster, &train_job("tune", &spec));
    run(&cluster, "wait tune --timeout 120s");

    let logs = run(&cluster, "logs tune").stdout;
    assert_eq!(logs.matches("read modeltable\n").count(), 2, "{logs}");
    assert!(logs.contains("Downloaded hf://team/it to /workspace/model"), "{logs}");
    let requests = cluster.wait_for_logs("hub", "/resolve/main/content", 2);
    assert_eq!(requests.matches("/resolve/main/content").count(), 2, "{requests}");
    let description = run(&cluster, "describe tune").stdout;
    assert!(!description.contains("Warning"), "{description}");
}

#[test]
#[ignore = "verify: needs root"]
fn a_repeated_job_with_another_data_file_reads_only_that_file() {
    let Some(cluster) = TeamCluster::up() else { return };
    let script = "echo read $(cat /workspace/dataset/*)";
    let spread = json!({"annotations": {"muster.dev/spread": "true"}});
    for file in ["first.txt", "second.txt"] {
        cluster.write(file, file);
        let spec = json!({
            "runtimeRef": {"name": "torch-distributed"},
            "initializer": {"dataset": {"storageUri": format!("file://{file}")}},
            "trainer": {"numNodes": 2, "image": "busybox", "command": ["sh", "-ec", script]},
            "podTemplateOverrides": [{"targetJobs": [{"name": "node"}], "metadata": spread}],
        });
        cluster.write("tune.json", &train_job("tune", &spec).to_string());
        let outcome = run(&cluster, "run tune.json");
        assert_eq!(outcome.stdout.matches(&format!("read {file}\n")).count(), 2, "{outcome:?}");
    }
}

#[test]
#[ignore = "long: waits for six restarts, and needs root"]
fn a_download_that_keeps_failing_fails_the_job_with_its_cause() {
    let Some(cluster) = TeamCluster::up() else { return };
    let source = start_hub(&cluster);
    let spec = json!({
        "runtimeRef": {"name": "torch-distributed"},
        "initializer": {"model": source("hf://team/missing")},
        "trainer": {"image": "busybox", "command": ["true"]},
    });
    apply(&cluster, &train_job("typo", &spec));
    cluster.wait_for_phase("typo", "Failed");
    let conditions = run(&cluster, "get trainjob typo -o json").json()["status"].to_string();
    assert!(conditions.contains("model-initializer-0"), "{conditions}");
    assert!(conditions.contains("hf://team/missing"), "{conditions}");
}

#[test]
#[ignore = "long: restarts the coordinator, and needs root"]
fn a_job_set_goes_on_at_its_step_after_a_suspension_and_a_new_leader() {
    let Some(mut cluster) = TeamCluster::up() else { return };
    let work = r#"getent hosts "$COORDINATOR" > /dev/null
        echo "job $JOB pod $JOB_COMPLETION_INDEX attempt $ATTEMPT read $(cat /files/rows)"
        [ "$ATTEMPT" != 0 ] || sleep 1000"#;
    let mut workers = step("workers", None, Some("prepare"), work);
    let field = |name: &str, key: &str| {
        let path = format!("metadata.annotations['jobset.sigs.k8s.io/{key}']");
        json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}})
    };
    workers["replicas"] = json!(2);
    workers["template"]["spec"]["parallelism"] = json!(2);
    workers["template"]["spec"]["template"]["spec"]["containers"][0]["env"] = json!([
        field("JOB", "job-index"),
        field("ATTEMPT", "restart-attempt"),
        field("COORDINATOR", "coordinator"),
    ]);
    let mut spec = set_spec(&[step("prepare", None, None, "echo row >> /files/rows"), workers]);
    spec["network"] = json!({"subdomain": "net"});
    spec["coordinator"] = json!({"replicatedJob": "workers", "jobIndex": 1});
    apply(&cluster, &job_set("set", &spec));
    run(&cluster, "run --name next --after set --image busybox --detach -- true");
    cluster.wait_for_logs("set", "attempt 0 read row\n", 4);

    run(&cluster, "suspend set");
    cluster.machines.kill(TeamCluster::COORDINATOR);
    cluster.machines.launch(TeamCluster::COORDINATOR);
    cluster.machines.wait_for_ready_nodes();
    cluster.wait_for_phase("next", "Queued");
    run(&cluster, "resume set");
    run(&cluster, "wait jobset/set --for=condition=Completed --timeout 120s");
    run(&cluster, "wait next --timeout 120s");

    let logs = run(&cluster, "logs set").stdout;
    assert_eq!(logs.matches("attempt 1 read row\n").count(), 4, "{logs}");
    assert!(logs.contains("job 1 pod 1 "), "{logs}");
    let status = &run(&cluster, "get jobset set -o json").json()["status"];
    assert_eq!(status["replicatedJobsStatus"][1]["succeeded"], 2, "{status}");

    let refused = cluster.muster(&["delete", "pod", "set-prepare-0-0"]);
    assert!(refused.stderr.contains("delete or suspend the job instead"), "{refused:#?}");
    run(&cluster, "delete jobset set");
    muster_tests::until("the pods are gone", || pods(&cluster, "set").is_empty().then_some(()));
}
