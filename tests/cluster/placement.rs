//! Shared GPUs, topology, and the CPU that is kept for free GPUs, with real agents and declared
//! GPUs.

use muster_tests::{Instance, Job, Role, until};
use serde_json::{Value, json};

use crate::slots::submit;

const CAPACITY: &str = "nvidia.com/gpu=2,cpu=8";

fn start(name: &str) -> Instance {
    Instance::up_with(&["--node-name", name, "--capacity", CAPACITY])
}

fn join(instance: &Instance, name: &str) -> Instance {
    let mut other = Instance::new();
    other.flags = ["--node-name", name, "--capacity", CAPACITY].map(String::from).into();
    other.servers = Some(instance.server());
    other.token = Some(instance.data().join("token"));
    other.start(Role::Agent);
    other
}

/// Returns a job whose replicas print their GPUs and keep running.
fn job(name: &str, workers: u32, annotations: &Value, limits: &Value) -> Job {
    let script = "echo \"<$CUDA_VISIBLE_DEVICES:$MUSTER_GPU_FRACTION>\"; exec sleep 3000";
    Job::shell(name, workers, script).each_template(|template| {
        template["metadata"] = json!({"annotations": annotations});
        template["spec"]["containers"][0]["resources"] = json!({"limits": limits});
    })
}

fn printed_gpus(instance: &Instance, name: &str) -> String {
    until(&format!("{name} prints its GPUs"), || {
        let output = instance.muster(&["logs", name]).stdout;
        Some(output.split_once('<')?.1.split_once('>')?.0.to_owned())
    })
}

fn wait_for_reason(instance: &Instance, name: &str, reason: &str) -> String {
    let job = until(&format!("{name} waits: {reason}"), || {
        instance.job(name).filter(|job| job["waitReason"] == reason)
    });
    job["wait"].as_str().unwrap_or_default().to_owned()
}

#[test]
#[ignore = "verify: starts daemons"]
fn fractions_share_a_gpu_across_a_restart_of_the_agent() {
    let mut instance = Instance::new();
    instance.start(Role::Coordinator);
    instance.wait_until_ready();
    instance.flags = ["--capacity", CAPACITY].map(String::from).into();
    instance.start(Role::Agent);
    instance.wait_for_node();
    let fraction = |name, share: &str| job(name, 0, &json!({"gpu-fraction": share}), &json!({}));
    submit(&instance, job("whole", 0, &json!({}), &json!({"nvidia.com/gpu": 1})));
    assert_eq!(printed_gpus(&instance, "whole"), "0:");
    submit(&instance, fraction("half", "0.5"));
    assert_eq!(printed_gpus(&instance, "half"), "1:0.5");

    instance.stop(Role::Agent);
    instance.start(Role::Agent);
    submit(&instance, fraction("quarter", "0.25"));
    assert_eq!(printed_gpus(&instance, "quarter"), "1:0.25");
    let nodes = instance.muster(&["nodes"]).ok().stdout;
    assert!(nodes.contains(" 0.25/2 "), "{nodes}");

    submit(&instance, fraction("late", "0.5"));
    let wait = wait_for_reason(&instance, "late", "NoGpuShare");
    assert!(wait.contains("the largest free share is 0.25"), "{wait}");
    instance.muster(&["delete", "half"]).ok();
    assert_eq!(printed_gpus(&instance, "late"), "1:0.5");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_gang_waits_until_one_rack_has_room_for_it() {
    let instance = start("first");
    let _other = join(&instance, "second");
    let label =
        |node, rack| instance.muster(&["nodes", "label", "--overwrite", node, rack]).code == 0;
    until("both nodes are there", || {
        (label("first", "rack=a") && label("second", "rack=b")).then_some(())
    });
    let required = json!({"kueue.x-k8s.io/podset-required-topology": "rack"});
    submit(&instance, job("gang", 3, &required, &json!({"nvidia.com/gpu": 1})));
    let wait = wait_for_reason(&instance, "gang", "ImpossibleTopology");
    assert!(wait.contains("3 replicas within one rack; the largest, a, holds only 2"), "{wait}");
    assert!(label("second", "rack=a"));
    printed_gpus(&instance, "gang");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_job_without_gpus_leaves_cpu_for_the_free_ones() {
    let instance = start("first");
    let settings = json!({
        "apiVersion": "muster.dev/v1",
        "kind": "SchedulerConfig",
        "metadata": {"name": "default"},
        "spec": {"keepPerFreeGPU": {"cpu": 2}},
    });
    instance.apply("settings.json", &settings.to_string()).ok();
    submit(&instance, job("greedy", 0, &json!({}), &json!({"cpu": 8})));
    wait_for_reason(&instance, "greedy", "KeptForGpus");
    submit(&instance, job("training", 0, &json!({}), &json!({"cpu": 4, "nvidia.com/gpu": 2})));
    assert_eq!(printed_gpus(&instance, "training"), "0,1:");
}

#[test]
#[ignore = "verify: starts daemons"]
fn workers_that_avoid_each_other_share_a_node_only_if_there_is_no_other() {
    let instance = start("first");
    // Returns whether the Workers have different nodes, and whether the job was warned.
    let place = |name: &str| {
        let selector = json!({"matchLabels": {"training.kubeflow.org/replica-type": "worker"}});
        let term = json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": selector});
        let rule = json!({"requiredDuringSchedulingIgnoredDuringExecution": [term]});
        let mut manifest = Job::shell(name, 2, "exec sleep 3000").manifest();
        manifest["spec"]["pytorchReplicaSpecs"]["Worker"]["template"]["spec"]["affinity"] =
            json!({"podAntiAffinity": rule});
        let file = instance.data().join("job.json");
        std::fs::write(&file, manifest.to_string()).unwrap();
        instance.muster(&["apply", "-f", file.to_str().unwrap()]).ok();
        instance.wait_for_phase(name, "Running");

        let nodes = [0, 1].map(|index| {
            let pod = format!("{name}-worker-{index}");
            instance.muster(&["get", "pod", &pod, "-o", "json"]).ok().json()["spec"]["nodeName"]
                .take()
        });
        let description = instance.muster(&["describe", name, "-o", "json"]).ok().stdout;
        (nodes[0] != nodes[1], description.contains("\"SharedNode\""))
    };
    assert_eq!(place("together"), (false, true));

    let _other = join(&instance, "second");
    until("the second node is ready", || {
        let nodes = instance.muster(&["get", "nodes", "-o", "json"]).ok().json();
        (nodes["items"].as_array()?.len() == 2).then_some(())
    });
    assert_eq!(place("apart"), (true, false));
}
