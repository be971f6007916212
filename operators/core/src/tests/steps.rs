//! TrainJobs whose runtime has ordered jobs.

use muster_model::annotations::OPERATOR_STATE;
use serde_json::{Value, json};

use super::cluster::Cluster;
use super::manifest;
use super::operator::Operator;
use crate::{Action, Dependents, Grace, Job, Plan, Settings, items};

pub(super) const DATA: &str = "j-data-0-0";
pub(super) const NODES: [&str; 2] = ["j-node-0-0", "j-node-0-1"];
pub(super) const UPLOAD: &str = "j-upload-0-0";

/// A replicated job that may restart once. Each dependency is `name:status`.
pub(super) fn step(name: &str, after: &[&str]) -> Value {
    let dependency = |text: &&str| {
        let (name, status) = text.split_once(':').unwrap();
        json!({"name": name, "status": status})
    };
    let pod = json!({"serviceAccountName": name, "containers": [{"name": name, "image": "image"}]});
    json!({
        "name": name,
        "dependsOn": after.iter().map(dependency).collect::<Vec<_>>(),
        "template": {"spec": {"backoffLimit": 1, "template": {"spec": pod}}},
    })
}

pub(super) fn runtime(steps: &[Value]) -> Value {
    json!({
        "kind": "ClusterTrainingRuntime",
        "metadata": {"name": "own"},
        "spec": {"mlPolicy": {"torch": {}}, "template": {"spec": {"replicatedJobs": steps}}},
    })
}

pub(super) fn three_steps() -> Value {
    runtime(&[
        step("data", &[]),
        step("node", &["data:Complete"]),
        step("upload", &["node:Complete"]),
    ])
}

pub(super) fn job() -> Value {
    let resources = json!({"limits": {"nvidia.com/gpu": 8}});
    let trainer = json!({"numNodes": 2, "resourcesPerNode": resources});
    let spec = json!({"runtimeRef": {"name": "own"}, "trainer": trainer});
    manifest("trainer.kubeflow.org/v1alpha1", "TrainJob", "j", spec)
}

pub(super) fn operator_of(runtime: Value) -> Operator {
    let mut operator = Operator::default();
    operator.runtime = Some(runtime);
    operator
}

pub(super) fn started(runtime: Value) -> (Cluster, Operator) {
    let mut cluster = Cluster::new();
    let mut operator = operator_of(runtime);
    cluster.put_job(job());
    operator.run(&mut cluster);
    (cluster, operator)
}

#[test]
fn a_built_in_trainer_gets_torchtunes_recipe_and_a_rendezvous_on_its_first_pod() {
    let name = "torchtune-llama3.2-1b";
    let shipped = muster_kinds::Runtimes::shipped();
    let runtime = shipped.iter().find(|runtime| runtime["metadata"]["name"] == name).unwrap();
    let mut operator = operator_of(runtime.clone());
    let mut cluster = Cluster::new();
    let trainer = json!({"command": ["tune", "run"], "args": ["epochs=1"]});
    let spec = json!({"runtimeRef": {"name": name}, "trainer": trainer});
    cluster.put_job(manifest("trainer.kubeflow.org/v1alpha1", "TrainJob", "j", spec));
    operator.run(&mut cluster);
    let initializers = ["j-dataset-initializer-0-0", "j-model-initializer-0-0"];
    exit(&mut cluster, &mut operator, &initializers, 0);

    let container = &cluster.pods[NODES[0]]["spec"]["containers"][0];
    let words = items(&container["command"]).chain(items(&container["args"]));
    let mut command = words.filter_map(Value::as_str).collect::<Vec<_>>().join(" ");
    for variable in items(&container["env"]) {
        let reference = format!("$({})", variable["name"].as_str().unwrap());
        command = command.replace(&reference, variable["value"].as_str().unwrap_or_default());
    }
    assert_eq!(
        command,
        "tune run --rdzv_endpoint=j-node-0-0.j:29500 full_finetune_distributed --config \
         llama3_2/1B_full output_dir=/workspace/output \
         tokenizer.path=/workspace/model/original/tokenizer.model \
         checkpointer.checkpoint_dir=/workspace/model epochs=1"
    );
}

/// Ends these pods, and lets the delay before a restart pass.
pub(super) fn exit(cluster: &mut Cluster, operator: &mut Operator, pods: &[&str], code: u8) {
    for pod in pods {
        cluster.exit(pod, code, "OSError: no such file");
    }
    operator.run(cluster);
    cluster.pass(15);
    operator.run(cluster);
}

pub(super) fn running(cluster: &Cluster) -> Vec<String> {
    cluster.pod_names().into_iter().filter(|pod| cluster.is_running(pod)).collect()
}

/// The counts of `jobsStatus` that are not zero.
fn counts(cluster: &Cluster) -> String {
    let mut counts = Vec::new();
    for job in items(&cluster.jobs["j"]["status"]["jobsStatus"]) {
        let fields = job.as_object().unwrap().iter().filter(|(_, count)| **count == 1);
        let fields: Vec<&str> = fields.map(|(field, _)| field.as_str()).collect();
        counts.push(format!("{}:{}", job["name"].as_str().unwrap(), fields.join("+")));
    }
    counts.join(" ")
}

fn uid(cluster: &Cluster, pod: &str) -> Value {
    cluster.pods[pod]["metadata"]["uid"].clone()
}

fn message(cluster: &Cluster) -> &str {
    cluster.state("j")["message"].as_str().unwrap()
}

#[test]
fn steps_run_once_in_order_with_their_own_templates() {
    let (mut cluster, mut operator) = started(three_steps());
    assert_eq!(cluster.pod_names(), [DATA]);
    assert_eq!(cluster.pods[DATA]["spec"]["serviceAccountName"], "data");
    assert_eq!(cluster.pods[DATA]["spec"]["containers"][0]["resources"], Value::Null);
    assert_eq!(counts(&cluster), "data:ready+active node: upload:");

    exit(&mut cluster, &mut operator, &[DATA], 0);
    assert_eq!(running(&cluster), NODES);
    assert_eq!(cluster.pods[NODES[0]]["spec"]["initContainers"], Value::Null);
    assert_eq!(counts(&cluster), "data:succeeded node:ready+active upload:");

    exit(&mut cluster, &mut operator, &NODES[..1], 0);
    assert_eq!(running(&cluster), NODES[1..]);
    exit(&mut cluster, &mut operator, &NODES[1..], 0);
    assert_eq!(running(&cluster), [UPLOAD]);
    assert_eq!(*cluster.state("j"), Value::Null);
    let is_deletion = |action: &Action| matches!(action, Action::DeleteObject { .. });
    assert!(!operator.log.iter().any(is_deletion), "the steps share one Service");

    exit(&mut cluster, &mut operator, &[UPLOAD], 0);
    assert_eq!(cluster.state("j")["type"], "Complete");
    assert_eq!(counts(&cluster), "data:succeeded node:succeeded upload:succeeded");
    assert_eq!(cluster.pod_names(), [DATA, NODES[0], NODES[1], UPLOAD]);
    let creations = operator.log.iter().filter(|action| matches!(action, Action::CreatePod(_)));
    assert_eq!(creations.count(), 4);
}

#[test]
fn a_finished_step_is_not_repeated_by_a_restart_a_suspension_or_a_lost_ledger() {
    let (mut cluster, mut operator) = started(three_steps());
    exit(&mut cluster, &mut operator, &[DATA], 0);
    cluster.delete_pod(DATA, Grace::Whole);

    exit(&mut cluster, &mut operator, &NODES[1..], 1);
    assert_eq!(cluster.pod_names(), NODES);
    assert_eq!(running(&cluster), NODES);

    cluster.edit_job("j", |job| job["spec"]["suspend"] = json!(true));
    operator.run(&mut cluster);
    assert!(cluster.pods.is_empty());
    assert_eq!(counts(&cluster), "data:succeeded node:suspended upload:suspended");
    cluster.edit_job("j", |job| job["spec"]["suspend"] = json!(false));
    operator.run(&mut cluster);
    assert_eq!(running(&cluster), NODES);
    assert_eq!(*cluster.state("j"), Value::Null);

    let before = uid(&cluster, NODES[0]);
    cluster.edit_job("j", |job| job["metadata"]["annotations"][OPERATOR_STATE] = Value::Null);
    operator.run(&mut cluster);
    assert_eq!(cluster.pod_names(), NODES);
    assert_eq!(uid(&cluster, NODES[0]), before);
}

#[test]
fn a_failing_initializer_is_retried_alone_and_then_fails_the_job() {
    let steps =
        [step("data", &[]), step("model", &[]), step("node", &["data:Complete", "model:Complete"])];
    let (mut cluster, mut operator) = started(runtime(&steps));
    let model = uid(&cluster, "j-model-0-0");

    exit(&mut cluster, &mut operator, &[DATA], 1);
    assert_eq!(running(&cluster), [DATA, "j-model-0-0"]);
    assert_eq!(uid(&cluster, "j-model-0-0"), model);

    exit(&mut cluster, &mut operator, &[DATA], 1);
    assert_eq!(cluster.state("j")["type"], "Failed");
    assert!(message(&cluster).starts_with("Step data has failed. Pod j-data-0-0"));
    assert!(message(&cluster).ends_with("OSError: no such file"));
    assert_eq!(counts(&cluster), "data:failed model: node:");
    assert_eq!(cluster.pod_names(), [DATA]);
}

#[test]
fn a_step_waits_for_readiness_and_a_server_is_stopped_at_the_end() {
    let mut runtime = runtime(&[step("node", &["data:Ready"]), step("data", &[])]);
    runtime["spec"]["template"]["spec"]["successPolicy"] =
        json!({"operator": "All", "targetReplicatedJobs": ["node"]});
    let mut cluster = Cluster::new();
    let mut operator = operator_of(runtime);
    cluster.put_job(job());
    operator.settle(&mut cluster);
    assert_eq!(cluster.pod_names(), [DATA]);

    operator.run(&mut cluster);
    assert_eq!(running(&cluster), [DATA, NODES[0], NODES[1]]);
    exit(&mut cluster, &mut operator, &NODES, 0);
    assert_eq!(cluster.state("j")["type"], "Complete");
    assert_eq!(cluster.pod_names(), NODES);
}

#[test]
fn the_nodes_of_mpi_are_stopped_when_the_launcher_has_finished_and_the_next_step_starts() {
    let mut launcher = step("launcher", &["node:Ready"]);
    launcher["template"]["metadata"]["labels"] =
        json!({"trainer.kubeflow.org/trainjob-ancestor-step": "trainer"});
    launcher["template"]["spec"]["template"]["spec"]["containers"][0]["name"] = json!("node");
    let mut runtime = runtime(&[
        step("data", &[]),
        step("node", &["data:Complete"]),
        launcher,
        step("upload", &["launcher:Complete"]),
    ]);
    runtime["spec"]["mlPolicy"] = json!({"mpi": {}});
    let (mut cluster, mut operator) = started(runtime);
    assert_eq!(cluster.pods[DATA]["spec"]["volumes"], Value::Null, "it gets no ssh key");

    exit(&mut cluster, &mut operator, &[DATA], 0);
    assert_eq!(running(&cluster), ["j-launcher-0-0", NODES[0], NODES[1]]);
    exit(&mut cluster, &mut operator, &["j-launcher-0-0"], 0);
    assert_eq!(running(&cluster), [UPLOAD]);
    exit(&mut cluster, &mut operator, &[UPLOAD], 0);
    assert_eq!(cluster.state("j")["type"], "Complete");
}

#[test]
fn an_operator_with_an_outdated_job_does_not_repeat_a_step() {
    let (mut cluster, mut operator) = started(three_steps());
    exit(&mut cluster, &mut operator, &[DATA], 0);
    cluster.delete_pod(DATA, Grace::Whole);
    let before = uid(&cluster, NODES[0]);

    for position in 0..cluster.history.len() {
        let mut outdated = operator_of(three_steps());
        outdated.catch_up(&cluster);
        outdated.watches.jobs = position;
        outdated.decide(&cluster, "j");
        while outdated.is_busy() {
            outdated.step(&mut cluster);
        }

        for pod in cluster.pod_names() {
            cluster.advance(&pod);
        }
        assert!(!cluster.pods.get(DATA).is_some_and(|pod| pod["spec"]["nodeName"].is_string()));
        operator.run(&mut cluster);
        assert_eq!(cluster.pod_names(), NODES, "with the job of state {position}");
    }
    assert_eq!(uid(&cluster, NODES[0]), before);
}

#[test]
fn the_deadline_of_a_job_covers_all_steps() {
    let (mut cluster, mut operator) = started(three_steps());
    cluster.edit_job("j", |job| job["spec"]["activeDeadlineSeconds"] = json!(20));
    exit(&mut cluster, &mut operator, &[DATA], 0);
    assert_eq!(running(&cluster), NODES);

    cluster.pass(5);
    operator.run(&mut cluster);
    assert_eq!(cluster.state("j")["reason"], "DeadlineExceeded");
    assert_eq!(cluster.pod_names(), [DATA]);
}

#[test]
fn a_job_is_ready_only_when_all_of_its_pods_are() {
    let (mut cluster, mut operator) = started(runtime(&[step("node", &[])]));
    assert_eq!(counts(&cluster), "node:ready+active");

    cluster.edit_pod(NODES[1], |pod| pod["status"]["conditions"] = json!([]));
    operator.settle(&mut cluster);
    assert_eq!(counts(&cluster), "node:active");
}

#[test]
fn a_job_that_restarts_after_one_of_its_pods_has_succeeded_has_not_succeeded() {
    let (mut cluster, mut operator) = started(runtime(&[step("node", &[])]));
    exit(&mut cluster, &mut operator, &[NODES[1]], 0);
    exit(&mut cluster, &mut operator, &[NODES[0]], 1);
    assert_eq!(running(&cluster), NODES);
    for job in cluster.history.iter().filter_map(|snapshot| snapshot.jobs.get("j")) {
        assert_ne!(job.stored_status()["jobsStatus"][0]["succeeded"], 1);
    }
}

#[test]
fn an_initializer_that_runs_inside_the_nodes_has_an_entry_in_the_status() {
    let mut steps = [step("data", &[]), step("node", &["data:Complete"])];
    for step in &mut steps {
        let pod = &mut step["template"]["spec"]["template"]["spec"];
        pod["volumes"] = json!([{"name": "data", "emptyDir": {}}]);
        pod["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    }
    let (mut cluster, mut operator) = started(runtime(&steps));
    assert_eq!(running(&cluster), NODES);
    assert_eq!(cluster.jobs["j"]["status"]["jobsStatus"][0]["ready"], 1);

    cluster.capacity = 0;
    exit(&mut cluster, &mut operator, &[NODES[0]], 1);
    let entry = &cluster.jobs["j"]["status"]["jobsStatus"][1];
    assert_eq!((&entry["name"], &entry["succeeded"]), (&json!("data"), &json!(1)));
}

#[test]
fn a_refused_pod_of_a_step_is_named_in_a_condition_until_it_is_created() {
    let mut cluster = Cluster::new();
    let mut operator = operator_of(three_steps());
    cluster.quota = 0;
    cluster.put_job(job());
    operator.run(&mut cluster);
    assert_eq!(cluster.state("j")["type"], "Waiting");
    assert_eq!(message(&cluster), "exceeded quota");

    cluster.quota = 1;
    operator.run(&mut cluster);
    assert_eq!(running(&cluster), [DATA]);
    assert_eq!(*cluster.state("j"), Value::Null);
}

#[test]
fn a_job_waits_for_its_runtime_unless_it_has_other_errors() {
    let mut cluster = Cluster::new();
    let mut operator = Operator::default();
    cluster.put_job(job());
    operator.run(&mut cluster);
    assert_eq!(cluster.state("j")["reason"], "RuntimeNotFound");
    assert!(message(&cluster).starts_with("ClusterTrainingRuntime own does not exist."));

    operator.runtime = Some(runtime(&[step("node", &[])]));
    operator.run(&mut cluster);
    assert_eq!(running(&cluster), NODES);
    assert_eq!(*cluster.state("j"), Value::Null);

    let mut cluster = Cluster::new();
    cluster.put_job(job());
    cluster.edit_job("j", |job| job["spec"]["activeDeadlineSeconds"] = json!(0));
    Operator::default().run(&mut cluster);
    assert_eq!(cluster.state("j")["type"], "Failed");
}

#[test]
fn a_cycle_of_steps_fails_the_job() {
    let steps = [step("data", &["node:Complete"]), step("node", &["data:Complete"])];
    let (cluster, _) = started(runtime(&steps));
    assert_eq!(cluster.state("j")["type"], "Failed");
    assert!(message(&cluster).contains("cycle (data -> node -> data)"));
}

#[test]
fn a_job_that_runs_as_one_gang_keeps_its_pods_and_changes_to_steps_when_it_has_none() {
    let runtime = runtime(&[step("data", &[]), step("node", &["data:Complete"])]);
    let mut cluster = Cluster::new();
    let mut released = operator_of(runtime.clone());
    released.ignores_steps = true;
    cluster.put_job(job());
    released.run(&mut cluster);
    assert_eq!(cluster.pods[NODES[0]]["spec"]["initContainers"][0]["name"], "data");
    let before = uid(&cluster, NODES[0]);

    let mut operator = operator_of(runtime);
    operator.run(&mut cluster);
    assert_eq!(cluster.pod_names(), NODES);
    assert_eq!(uid(&cluster, NODES[0]), before);

    cluster.delete_pod(NODES[0], Grace::Whole);
    exit(&mut cluster, &mut operator, &[], 0);
    assert_eq!(cluster.pod_names(), [DATA]);
    exit(&mut cluster, &mut operator, &[DATA], 0);
    assert_eq!(running(&cluster), NODES);
    assert_eq!(cluster.pods[NODES[0]]["spec"]["initContainers"], Value::Null);
    let labels = &cluster.pods[NODES[0]]["metadata"]["labels"];
    assert_eq!(labels["jobset.sigs.k8s.io/restart-attempt"], "1");
}

#[test]
fn each_gang_has_its_own_pod_group() {
    let mut runtime = three_steps();
    runtime["spec"]["podGroupPolicy"] = json!({"coscheduling": {}});
    let (mut cluster, mut operator) = started(runtime);
    exit(&mut cluster, &mut operator, &[DATA], 0);

    let group =
        |pod: &str| &cluster.pods[pod]["metadata"]["labels"]["scheduling.x-k8s.io/pod-group"];
    assert_eq!([group(DATA), group(NODES[0])], ["j-data", "j"]);
    let mut deleted = operator.log.iter().filter_map(|action| match action {
        Action::DeleteObject { path } => path.rsplit('/').next(),
        _ => None,
    });
    assert!(deleted.clone().count() > 0 && deleted.all(|name| name == "j-data"));
}

#[test]
fn a_coordinator_that_names_no_pod_and_a_gpu_model_annotation_get_warnings() {
    let warnings = |node: Value, coordinator: Value| {
        let mut runtime = runtime(&[step("data", &[]), node]);
        runtime["spec"]["template"]["spec"]["coordinator"] = coordinator;
        let (cluster, _) = started(runtime.clone());
        let job = Job::clone(&cluster.current().jobs["j"]);
        Plan::new(&job, Some(runtime), &Settings::default()).unwrap().warnings.join("\n")
    };
    let mut node = step("node", &["data:Complete"]);

    let valid = warnings(node.clone(), json!({"replicatedJob": "node", "podIndex": 1}));
    assert!(!valid.contains("coordinator"), "{valid}");
    let misspelt = warnings(node.clone(), json!({"replicatedJob": "nodes"}));
    assert!(misspelt.contains("name one of the replicated jobs: data, node"), "{misspelt}");
    let beyond = warnings(node.clone(), json!({"replicatedJob": "node", "podIndex": 2}));
    assert!(beyond.contains("names pod 2 of node, which has 2"), "{beyond}");

    node["template"]["spec"]["template"]["metadata"]["annotations"]["muster.dev/gpu-model"] =
        "H100".into();
    let ignored = warnings(node, Value::Null);
    assert!(ignored.contains("gpu-model has no effect on Kubernetes"), "{ignored}");
}

#[test]
fn a_gpu_model_annotation_of_an_earlier_step_gets_a_warning() {
    let mut data = step("data", &[]);
    data["template"]["spec"]["template"]["metadata"]["annotations"]["muster.dev/gpu-model"] =
        "H100".into();
    let runtime = runtime(&[data, step("node", &["data:Complete"])]);
    let (cluster, _) = started(runtime.clone());
    let job = Job::clone(&cluster.current().jobs["j"]);

    let warnings = Plan::new(&job, Some(runtime), &Settings::default()).unwrap().warnings;
    assert!(warnings.join("\n").contains("gpu-model has no effect on Kubernetes"), "{warnings:?}");
}

#[test]
fn pods_have_the_metadata_subdomain_and_variables_of_a_job_set() {
    let mut node = step("node", &["data:Complete"]);
    node["template"]["spec"]["template"]["spec"]["initContainers"] =
        json!([{"name": "preflight", "image": "image"}, {"name": "other", "image": "image"}]);
    let mut runtime = runtime(&[step("data", &[]), node]);
    runtime["spec"]["mlPolicy"]["torch"]["envInjection"]["targets"] = json!([
        {"jobName": "node", "containerNames": ["preflight"]},
        {"jobName": "data", "containerNames": ["data"]},
    ]);
    runtime["spec"]["template"]["spec"]["network"] = json!({"subdomain": "ranks"});
    runtime["spec"]["template"]["spec"]["coordinator"] = json!({"replicatedJob": "node"});
    let (mut cluster, mut operator) = started(runtime.clone());
    exit(&mut cluster, &mut operator, &[DATA], 0);

    let pod = &cluster.pods[NODES[1]];
    assert_eq!(pod["spec"]["subdomain"], "ranks");
    assert_eq!(pod["metadata"]["labels"]["job-name"], "j-node-0");
    for (field, value) in [
        ("jobset-name", "j"),
        ("restart-attempt", "0"),
        ("coordinator", "j-node-0-0.ranks"),
        ("global-replicas", "2"),
        ("job-global-index", "1"),
    ] {
        let key = format!("jobset.sigs.k8s.io/{field}");
        assert_eq!(pod["metadata"]["labels"][&key], value);
        assert_eq!(pod["metadata"]["annotations"][&key], value);
    }

    let variable = |container: &Value, name: &str| {
        let found = items(&container["env"]).find(|variable| variable["name"] == name);
        found.map(|variable| variable["value"].as_str().unwrap().to_owned())
    };
    let init = &pod["spec"]["initContainers"];
    assert_eq!(variable(&init[0], "PET_NODE_RANK").unwrap(), "1");
    assert_eq!(variable(&init[1], "PET_NODE_RANK"), None);
    assert_eq!(variable(&init[1], "JOB_COMPLETION_INDEX").unwrap(), "1");
    let data = &cluster.pods[DATA]["spec"]["containers"][0];
    assert_eq!(variable(data, "PET_MASTER_ADDR").unwrap(), "j-node-0-0.ranks");

    let job = Job::clone(&cluster.current().jobs["j"]);
    let plan = Plan::new(&job, Some(runtime), &Settings::default()).unwrap();
    assert_eq!(plan.dependents(Dependents::All)[0].name, "ranks");
}
