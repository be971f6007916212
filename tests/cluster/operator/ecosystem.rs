//! The operator beside Kueue, gang schedulers and upstream's operator. None of them can be
//! installed here, so the tests write their objects as they would.

use muster_tests::{Job, Kubernetes, OPERATOR_NAMESPACE};
use serde_json::{Value, json};

use super::{
    JOBS, PODS, condition, generation, is_running, kill_rank, pods_of, shell_job, uids,
    wait_for_condition, wait_for_pods,
};

const SLEEP: &str = "sleep 3600";
const SERVICES: &str = "/api/v1/namespaces/default/services";

fn start() -> Option<Kubernetes> {
    let cluster = Kubernetes::start()?;
    cluster.load_operator_image();
    cluster.apply_generated(&["crds"]);
    Some(cluster)
}

fn gates(pod: &Value) -> Vec<&str> {
    let gates = pod["spec"]["schedulingGates"].as_array().into_iter().flatten();
    gates.filter_map(|gate| gate["name"].as_str()).collect()
}

fn name(object: &Value) -> &str {
    object["metadata"]["name"].as_str().expect("a name")
}

#[test]
#[ignore = "long: needs root and a Kubernetes cluster"]
fn kueue_and_gang_schedulers_decide_when_a_gang_starts() {
    let Some(cluster) = start() else { return };
    cluster.install_chart(&[]);
    kueue(&cluster);
    kueue_with_a_train_job(&cluster);
    gangs_take_turns(&cluster);

    for group in ["scheduling.volcano.sh/v1beta1", "scheduling.x-k8s.io/v1alpha1"] {
        define_pod_groups(&cluster, group);
    }
    volcano(&cluster);
    scheduler_plugins(&cluster);
}

fn kueue(cluster: &Kubernetes) {
    let remote = json!({"managedBy": "kueue.x-k8s.io/multikueue"});
    cluster.post(JOBS, &shell_job("remote", SLEEP).with("/spec/runPolicy", remote).manifest()).ok();
    let queued = shell_job("queued", SLEEP)
        .with("/metadata/labels", json!({"kueue.x-k8s.io/queue-name": "team"}))
        .with("/spec/runPolicy/suspend", true.into());
    cluster.post(JOBS, &queued.manifest()).ok();
    let path = format!("{JOBS}/queued");
    wait_for_condition(cluster, &path, "Suspended");
    assert!(cluster.list(PODS).is_empty());

    // Kueue admits the job to a flavor, and holds its pods until it has chosen their nodes.
    let admit = |flavor: &str| {
        let template = json!({"template": {
            "metadata": {"labels": {"kueue.x-k8s.io/podset": "main"}},
            "spec": {
                "nodeSelector": {"kubernetes.io/os": "linux"},
                "tolerations": [{"key": flavor, "operator": "Exists"}],
                "schedulingGates": [{"name": "kueue.x-k8s.io/topology"}],
            },
        }});
        let specs = json!({"Master": template, "Worker": template});
        let spec = json!({"runPolicy": {"suspend": false}, "pytorchReplicaSpecs": specs});
        cluster.patch(&path, &json!({"spec": spec})).ok();
        for pod in
            wait_for_pods(cluster, "queued", 2, |pod| gates(pod) == ["kueue.x-k8s.io/topology"])
        {
            let labels = &pod["metadata"]["labels"];
            assert_eq!(labels["kueue.x-k8s.io/podset"], "main");
            assert_eq!(labels["training.kubeflow.org/operator-name"], "pytorchjob-controller");
            assert_eq!(labels["training.kubeflow.org/replica-index"], "0");
            assert_eq!(pod["spec"]["nodeSelector"]["kubernetes.io/os"], "linux");
            assert_eq!(pod["spec"]["tolerations"][0]["key"], flavor);
            let ungated = json!({"spec": {"schedulingGates": null}});
            cluster.patch(&format!("{PODS}/{}", name(&pod)), &ungated).ok();
        }
        let job = wait_for_condition(cluster, &path, "Running");
        assert_eq!(job["status"]["replicaStatuses"]["Worker"]["active"], 1);
    };
    admit("spot");
    // It preempts the job, and frees the quota once no replica is active.
    cluster.patch(&path, &json!({"spec": {"runPolicy": {"suspend": true}}})).ok();
    cluster.wait_for(&path, |job| {
        let job = job.json();
        let statuses = job["status"]["replicaStatuses"].as_object().into_iter().flatten();
        let active: u64 = statuses.filter_map(|(_, status)| status["active"].as_u64()).sum();
        condition(&job, "Suspended").is_some()
            && condition(&job, "Running").is_none()
            && active == 0
    });
    wait_for_pods(cluster, "queued", 0, |_| true);
    admit("reserved");

    assert!(cluster.get(&format!("{JOBS}/remote")).ok()["status"].is_null());
    assert!(cluster.list(&pods_of("remote")).is_empty());
    cluster.delete(JOBS).ok();
}

fn kueue_with_a_train_job(cluster: &Kubernetes) {
    let jobs = "/apis/trainer.kubeflow.org/v1alpha1/namespaces/default/trainjobs";
    let trainer = json!({"numNodes": 2, "image": Kubernetes::BUSYBOX, "command": ["true"]});
    let job = json!({
        "apiVersion": "trainer.kubeflow.org/v1alpha1", "kind": "TrainJob",
        "metadata": {"name": "patched", "labels": {"kueue.x-k8s.io/queue-name": "team"}},
        "spec": {"runtimeRef": {"name": "torch-distributed"}, "trainer": trainer, "suspend": true},
    });
    cluster.post(jobs, &job).ok();
    let path = format!("{jobs}/patched");
    wait_for_condition(cluster, &path, "Suspended");
    let pod = json!({"spec": {"nodeSelector": {"kubernetes.io/os": "linux"}}});
    let node = json!({"name": "node", "template": {"spec": {"template": pod}}});
    let patch = json!({
        "manager": "kueue.x-k8s.io/manager",
        "trainingRuntimeSpec": {"template": {"spec": {"replicatedJobs": [node]}}},
    });
    cluster.patch(&path, &json!({"spec": {"suspend": false, "runtimePatches": [patch]}})).ok();
    let job = wait_for_condition(cluster, &path, "Complete");
    assert_eq!(job["status"]["jobsStatus"][0]["succeeded"], 1, "{}", job["status"]);
    let pods =
        cluster.list(&format!("{PODS}?labelSelector=jobset.sigs.k8s.io/jobset-name%3Dpatched"));
    assert_eq!(pods.len(), 2);
    assert!(pods.iter().all(|pod| pod["spec"]["nodeSelector"]["kubernetes.io/os"] == "linux"));
}

/// Two gangs each need a whole node. Without a gang scheduler, neither may get half of it.
fn gangs_take_turns(cluster: &Kubernetes) {
    cluster.install_chart(&["extraArgs={--take-turns}"]);
    cluster.add_simulated_nodes(1);
    let names = ["left", "right"];
    for name in names {
        let job = Job::shell(name, 7, SLEEP).each_template(|template| {
            let spec = &mut template["spec"];
            spec["containers"][0]["resources"] = json!({"limits": {"nvidia.com/gpu": 1}});
            spec["tolerations"] = json!([{"key": Kubernetes::SIMULATED, "operator": "Exists"}]);
        });
        cluster.post(JOBS, &job.manifest()).ok();
    }
    let placed = format!("{PODS}?fieldSelector=spec.nodeName%3Dsimulated-0");
    cluster.wait_for(&placed, |pods| super::items(&pods.json()).len() == 8);
    let pods = cluster.list(&placed);
    let winner = names.into_iter().find(|job| pods.iter().all(|pod| name(pod).starts_with(job)));
    let winner = winner.unwrap_or_else(|| panic!("both gangs have pods on the node: {pods:#?}"));

    cluster.delete(&format!("{JOBS}/{winner}")).ok();
    cluster.delete(&format!("{}&gracePeriodSeconds=0", pods_of(winner))).ok();
    let other = names.into_iter().find(|job| *job != winner).expect("there are two");
    wait_for_pods(cluster, other, 8, |pod| pod["spec"]["nodeName"].is_string());
}

fn define_pod_groups(cluster: &Kubernetes, api_version: &str) {
    let (group, version) = api_version.split_once('/').expect("a group");
    let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let definition = json!({
        "metadata": {
            "name": format!("podgroups.{group}"),
            "annotations": {"api-approved.kubernetes.io": "unapproved, a test"},
        },
        "spec": {
            "group": group, "scope": "Namespaced", "names": {"kind": "PodGroup", "plural": "podgroups"},
            "versions": [{"name": version, "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}],
        },
    });
    cluster.post("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &definition).ok();
    cluster.wait_for_definitions();
}

/// Upgrades the chart for a scheduler, and submits a job with its name.
fn submit_for_scheduler(cluster: &Kubernetes, scheduler: &str) {
    cluster.install_chart(&[&format!("gangSchedulerName={scheduler}")]);
    let policy = json!({"queue": "research", "scheduleTimeoutSeconds": 30});
    let job = shell_job(scheduler, "true").with("/spec/runPolicy/schedulingPolicy", policy);
    let job = job.each_template(|template| {
        template["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "100m"}});
    });
    cluster.post(JOBS, &job.manifest()).ok();
}

/// Binds the pods of a job as its scheduler would, waits for its end, and returns the pods.
fn schedule(cluster: &Kubernetes, scheduler: &str, group: &str) -> Vec<Value> {
    let pods = wait_for_pods(cluster, scheduler, 2, |pod| gates(pod).is_empty());
    for pod in &pods {
        assert_eq!(pod["spec"]["schedulerName"], scheduler);
        let binding =
            json!({"metadata": {"name": name(pod)}, "target": {"name": Kubernetes::NODE}});
        cluster.post(&format!("{PODS}/{}/binding", name(pod)), &binding).ok();
    }
    wait_for_condition(cluster, &format!("{JOBS}/{scheduler}"), "Succeeded");
    cluster.wait_for(group, |group| group.code == 404);
    pods
}

fn volcano(cluster: &Kubernetes) {
    submit_for_scheduler(cluster, "volcano");
    let path = "/apis/scheduling.volcano.sh/v1beta1/namespaces/default/podgroups/volcano";
    let group = cluster.wait_for(path, |group| group.code == 200).json();
    assert_eq!(group["spec"]["minMember"], 2, "{group}");
    assert_eq!(group["spec"]["queue"], "research", "{group}");
    assert_eq!(group["spec"]["minResources"]["cpu"], "200m", "{group}");
    cluster.patch(path, &json!({"status": {"phase": "Inqueue"}})).ok();
    for pod in schedule(cluster, "volcano", path) {
        assert_eq!(pod["metadata"]["annotations"]["scheduling.k8s.io/group-name"], "volcano");
    }
}

fn scheduler_plugins(cluster: &Kubernetes) {
    submit_for_scheduler(cluster, "coscheduler");
    let path = "/apis/scheduling.x-k8s.io/v1alpha1/namespaces/default/podgroups/coscheduler";
    let group = cluster.wait_for(path, |group| group.code == 200).json();
    assert_eq!(group["spec"]["minMember"], 2, "{group}");
    assert_eq!(group["spec"]["scheduleTimeoutSeconds"], 30, "{group}");
    for pod in schedule(cluster, "coscheduler", path) {
        assert_eq!(pod["metadata"]["labels"]["scheduling.x-k8s.io/pod-group"], "coscheduler");
    }
}

/// Returns the name, labels and owner that upstream's operator gives a job's first replica of a
/// type.
fn upstream_metadata(job: &Value, role: &str) -> Value {
    let mut labels = json!({
        "training.kubeflow.org/operator-name": "pytorchjob-controller",
        "training.kubeflow.org/job-name": name(job),
        "training.kubeflow.org/replica-type": role,
        "training.kubeflow.org/replica-index": "0",
    });
    if role == "master" {
        labels["training.kubeflow.org/job-role"] = "master".into();
    }
    let owner = json!({
        "apiVersion": "kubeflow.org/v1", "kind": "PyTorchJob", "name": name(job),
        "uid": job["metadata"]["uid"], "controller": true, "blockOwnerDeletion": true,
    });
    json!({"name": format!("{}-{role}-0", name(job)), "labels": labels, "ownerReferences": [owner]})
}

/// Creates a running job with the pods, Services and status that upstream's operator gives it.
fn run_as_upstream(cluster: &Kubernetes, name: &str) -> Vec<Value> {
    let job = cluster.post(JOBS, &shell_job(name, SLEEP).manifest()).ok();
    for role in ["master", "worker"] {
        let metadata = upstream_metadata(&job, role);
        let mut spec = job["spec"]["pytorchReplicaSpecs"]["Master"]["template"]["spec"].clone();
        spec["restartPolicy"] = "OnFailure".into();
        cluster.post(PODS, &json!({"metadata": metadata, "spec": spec})).ok();
        let ports = json!([{"name": "pytorchjob-port", "port": 23456}]);
        let spec = json!({"clusterIP": "None", "selector": metadata["labels"], "ports": ports});
        cluster.post(SERVICES, &json!({"metadata": metadata, "spec": spec})).ok();
    }
    let time = &job["metadata"]["creationTimestamp"];
    let conditions = ["Created", "Running"].map(|kind| {
        json!({
            "type": kind, "status": "True", "reason": format!("PyTorchJob{kind}"),
            "lastTransitionTime": time, "lastUpdateTime": time,
        })
    });
    let counts = json!({"Master": {"active": 1}, "Worker": {"active": 1}});
    let status = json!({"conditions": conditions, "replicaStatuses": counts, "startTime": time});
    cluster.patch(&format!("{JOBS}/{name}/status"), &json!({"status": status})).ok();
    wait_for_pods(cluster, name, 2, is_running)
}

#[test]
#[ignore = "long: needs root and a Kubernetes cluster"]
fn running_jobs_are_taken_over_and_handed_back_without_a_restart() {
    let Some(cluster) = start() else { return };
    let adopted = run_as_upstream(&cluster, "adopted");
    run_as_upstream(&cluster, "failing");
    cluster.install_chart(&[]);
    let own = cluster.post(JOBS, &shell_job("own", SLEEP).manifest()).ok();
    wait_for_condition(&cluster, &format!("{JOBS}/own"), "Running");
    let own_pods = cluster.list(&pods_of("own"));

    // The kubelet restarts the container of an adopted pod alone. The operator restarts the gang.
    kill_rank(&cluster, "failing-worker-0");
    wait_for_pods(&cluster, "failing", 2, |pod| is_running(pod) && generation(pod) > 0);

    cluster
        .helm(&["uninstall", "muster-operator", "--wait", "--namespace", OPERATOR_NAMESPACE])
        .ok();
    for (name, before) in [("adopted", &adopted), ("own", &own_pods)] {
        let job = wait_for_condition(&cluster, &format!("{JOBS}/{name}"), "Running");
        assert!(job["metadata"]["finalizers"].is_null());
        let pods = cluster.list(&pods_of(name));
        assert_eq!(uids(&pods), uids(before));
        assert!(pods.iter().all(is_running));
        assert!(pods.iter().all(|pod| pod["status"]["containerStatuses"][0]["restartCount"] == 0));
    }
    // Upstream's operator finds pods and Services by their labels and their owner.
    for role in ["master", "worker"] {
        let expected = upstream_metadata(&own, role);
        for collection in [PODS, SERVICES] {
            let found = cluster.get(&format!("{collection}/own-{role}-0")).ok()["metadata"].take();
            assert_eq!(found["ownerReferences"], expected["ownerReferences"]);
            let labels = expected["labels"].as_object().into_iter().flatten();
            for (key, value) in
                labels.filter(|(key, _)| collection == PODS || !key.ends_with("job-role"))
            {
                assert_eq!(&found["labels"][key], value, "{key} in {collection}");
            }
        }
    }
}
