//! What a real kubelet restarts, and what the operator does about it.

use muster_tests::{Job, Kubernetes, Process};
use serde_json::{Value, json};

use super::{
    JOBS, PODS, condition, generation, is_running, kill_rank, pods_of, shell_job, uids,
    wait_for_condition, wait_for_log, wait_for_pods,
};

const SLEEP: &str = "sleep 3600";
const EVENTS: &str = "/api/v1/namespaces/default/events";

/// Fails at its first start in a pod, and then stays.
const FAIL_ONCE: &str =
    "[ -e /scratch/once ] || { touch /scratch/once; exit 1; }; echo again; sleep 3600";

pub(super) fn run_operator(cluster: &Kubernetes, flags: &[&str]) -> Process {
    cluster.apply_generated(&["crds"]);
    cluster.install_chart(&["replicas=0"]);
    cluster.run_operator("operator", None, flags)
}

pub(super) fn wait_for_event(cluster: &Kubernetes, job: &str, text: &str) {
    let events = format!("{EVENTS}?fieldSelector=involvedObject.name%3D{job}");
    cluster.wait_for(&events, |events| events.body.contains(text));
}

/// Gives all containers an `emptyDir` at `/scratch`.
fn with_scratch(job: Job) -> Job {
    job.each_template(|template| {
        template["spec"]["volumes"] = json!([{"name": "scratch", "emptyDir": {}}]);
        for container in template["spec"]["containers"].as_array_mut().expect("a list") {
            container["volumeMounts"] = json!([{"name": "scratch", "mountPath": "/scratch"}]);
        }
    })
}

fn with_second_container(job: Job, script: &str) -> Job {
    with_scratch(job.each_template(|template| {
        let containers = template["spec"]["containers"].as_array_mut().expect("a list");
        containers.push(
            json!({"name": "second", "image": Kubernetes::BUSYBOX, "command": ["sh", "-c", script]}),
        );
    }))
}

/// A job of one Worker.
fn single(name: &str, script: &str) -> Job {
    shell_job(name, script).without_master()
}

fn submit(cluster: &Kubernetes, job: Job) {
    cluster.post(JOBS, &job.manifest()).ok();
}

fn restart_count(pod: &Value) -> &Value {
    &pod["status"]["containerStatuses"][0]["restartCount"]
}

#[test]
#[ignore = "long: waits for the kubelet's delays between restarts"]
fn ranks_restart_alone_where_their_peers_can_do_without_them() {
    let Some(cluster) = Kubernetes::start() else { return };
    let _operator = run_operator(&cluster, &[]);
    scratch_checkpoints_survive(&cluster);
    a_failed_job_keeps_its_log(&cluster);
    upstreams_rule_keeps_all_pods(&cluster);
    an_elastic_job_goes_on(&cluster);
    only_the_launcher_is_retried(&cluster);
}

fn scratch_checkpoints_survive(cluster: &Kubernetes) {
    let script = "s=$(cat /scratch/step || echo 0); echo from step $s; sleep 2; \
        echo $((s+3)) >/scratch/step; [ $s -ge 6 ]";
    let job = with_scratch(single("scratch", script));
    submit(cluster, job.with("/spec/runPolicy/backoffLimit", 2.into()));
    wait_for_condition(cluster, &format!("{JOBS}/scratch"), "Succeeded");
    wait_for_log(cluster, "scratch-worker-0", "pytorch", "from step 6");
    wait_for_event(cluster, "scratch", "only this rank restarts");
}

fn a_failed_job_keeps_its_log(cluster: &Kubernetes) {
    let job = single("broken", "echo bad batch; sleep 2; exit 3");
    submit(cluster, job.with("/spec/runPolicy/backoffLimit", 1.into()));
    let job = wait_for_condition(cluster, &format!("{JOBS}/broken"), "Failed");
    let failed = condition(&job, "Failed").expect("it has failed").to_string();
    assert!(failed.contains("exit code 3") && failed.contains("bad batch"), "{failed}");
    wait_for_pods(cluster, "broken", 1, |pod| pod["status"]["phase"] == "Failed");
    wait_for_log(cluster, "broken-worker-0", "pytorch", "bad batch");
}

fn upstreams_rule_keeps_all_pods(cluster: &Kubernetes) {
    let annotations = json!({"muster.dev/restart-gang": "false"});
    submit(cluster, shell_job("kept", SLEEP).with("/metadata/annotations", annotations));
    let first = wait_for_pods(cluster, "kept", 2, is_running);
    kill_rank(cluster, "kept-worker-0");
    wait_for_event(cluster, "kept", "only this rank restarts");
    cluster.wait_for(&format!("{PODS}/kept-worker-0"), |pod| *restart_count(&pod.json()) == 1);
    assert_eq!(uids(&wait_for_pods(cluster, "kept", 2, is_running)), uids(&first));
}

fn an_elastic_job_goes_on(cluster: &Kubernetes) {
    let job = single("elastic", SLEEP)
        .with("/spec/pytorchReplicaSpecs/Worker/replicas", 3.into())
        .with("/spec/elasticPolicy", json!({"minReplicas": 2, "maxReplicas": 3}))
        .with("/spec/runPolicy/backoffLimit", 0.into());
    submit(cluster, job);
    let first = wait_for_pods(cluster, "elastic", 3, is_running);
    cluster.delete(&format!("{PODS}/elastic-worker-2")).ok();
    let second = wait_for_pods(cluster, "elastic", 3, is_running);
    assert_eq!(uids(&second[..2]), uids(&first[..2]));
    assert_ne!(uids(&second), uids(&first));
    wait_for_event(cluster, "elastic", "PodReplaced");
}

fn only_the_launcher_is_retried(cluster: &Kubernetes) {
    let role = |script: &str| {
        let container =
            json!({"name": "mpi", "image": Kubernetes::BUSYBOX, "command": ["sh", "-c", script]});
        json!({"replicas": 1, "template": {"spec": {"containers": [container]}}})
    };
    let specs = json!({
        "Launcher": role("wget -qO- http://slow-worker-0:2222/hostname || exit 255"),
        "Worker": role("until [ -e /dev/shm/go ]; do sleep 1; done; exec httpd -f -p 2222 -h /etc"),
    });
    let job = json!({
        "apiVersion": "kubeflow.org/v2beta1", "kind": "MPIJob", "metadata": {"name": "slow"},
        "spec": {"mpiReplicaSpecs": specs},
    });
    let jobs = "/apis/kubeflow.org/v2beta1/namespaces/default/mpijobs";
    cluster.post(jobs, &job).ok();

    wait_for_event(cluster, "slow", "only this rank restarts");
    cluster.kubectl(&["exec", "slow-worker-0", "--", "touch", "/dev/shm/go"]).ok();
    wait_for_condition(cluster, &format!("{jobs}/slow"), "Succeeded");
    assert_eq!(generation(&cluster.get(&format!("{PODS}/slow-launcher")).ok()), 1);
}

#[test]
#[ignore = "long: needs root and a Kubernetes cluster"]
fn second_containers_restart_and_end_and_a_webhook_that_is_down_is_named() {
    let Some(cluster) = Kubernetes::start() else { return };
    let _operator = run_operator(&cluster, &[]);

    submit(&cluster, with_second_container(single("alone", SLEEP), FAIL_ONCE));
    wait_for_log(&cluster, "alone-worker-0", "second", "again");

    // This cluster has no restart policies for containers.
    let job = with_second_container(shell_job("together", SLEEP), FAIL_ONCE);
    submit(&cluster, job.with("/spec/runPolicy/backoffLimit", 1.into()));
    wait_for_event(&cluster, "together", "in its container second; the whole gang restarts");

    submit(&cluster, with_second_container(single("proxied", "echo trained"), SLEEP));
    wait_for_condition(&cluster, &format!("{JOBS}/proxied"), "Succeeded");
    wait_for_pods(&cluster, "proxied", 1, |pod| pod["status"]["phase"] == "Failed");
    wait_for_log(&cluster, "proxied-worker-0", "pytorch", "trained");

    a_webhook_is_down(&cluster);
}

fn a_webhook_is_down(cluster: &Kubernetes) {
    let webhooks = "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations";
    let webhook = json!({
        "name": "injector.example.com",
        "clientConfig": {"service": {"namespace": "default", "name": "absent"}},
        "rules": [
            {"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]},
        ],
        "admissionReviewVersions": ["v1"],
        "sideEffects": "None",
    });
    cluster.post(webhooks, &json!({"metadata": {"name": "mesh"}, "webhooks": [webhook]})).ok();
    let container = json!({"name": "probe", "image": Kubernetes::BUSYBOX});
    let probe = json!({"metadata": {"name": "probe"}, "spec": {"containers": [container]}});
    muster_tests::until("the API server calls the webhook", || {
        (cluster.post(&format!("{PODS}?dryRun=All"), &probe).code == 500).then_some(())
    });

    submit(cluster, shell_job("meshed", SLEEP));
    let path = format!("{JOBS}/meshed");
    cluster
        .wait_for(&path, |job| job.json()["status"].to_string().contains("injector.example.com"));
    wait_for_event(cluster, "meshed", "injector.example.com");
    cluster.delete(&format!("{webhooks}/mesh")).ok();
    let job = wait_for_condition(cluster, &path, "Running");
    assert!(!job["status"].to_string().contains("injector.example.com"), "{job:#}");
}

#[test]
#[ignore = "long: needs root and a Kubernetes cluster"]
fn a_second_container_restarts_without_its_gang_where_containers_have_restart_policies() {
    let Some(cluster) = Kubernetes::start_with_features(&["ContainerRestartRules"]) else { return };
    let _operator = run_operator(&cluster, &[]);
    submit(&cluster, with_second_container(shell_job("both", SLEEP), FAIL_ONCE));
    for pod in ["both-master-0", "both-worker-0"] {
        wait_for_log(&cluster, pod, "second", "again");
    }
    wait_for_event(&cluster, "both", "it restarts alone");
    for pod in cluster.list(&pods_of("both")) {
        assert!(generation(&pod) == 1 && *restart_count(&pod) == 0, "{pod:#}");
    }

    kill_rank(&cluster, "both-worker-0");
    wait_for_pods(&cluster, "both", 2, |pod| generation(pod) == 2);
}
