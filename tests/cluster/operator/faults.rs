//! Faults of the operator, the API server and the node. Each ends in a trained model.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use muster_tests::{
    Fault, FaultProxy, Image, Kubernetes, OPERATOR_NAMESPACE, Process, Request, script_path, until,
};
use serde_json::{Value, json};

use super::{
    JOBS, PODS, assert_one_generation, generation, is_running, kill_rank, pods_of,
    shared_directory, shell_job, uids, wait_for_condition, wait_for_log, wait_for_pods,
};

const IMAGE: &str = "python:3";
const FLAGS: [&str; 2] = ["--lease-seconds=6", "--node-timeout-seconds=2"];
const QUOTAS: &str = "/api/v1/namespaces/default/resourcequotas";
const ERROR_DURATION: Duration = Duration::from_secs(60);
const WATCH_CUT_INTERVAL: Duration = Duration::from_secs(5);

/// A cluster, and a proxy for the operators that run beside it.
struct Lab {
    proxy: FaultProxy,
    cluster: Kubernetes,
    /// A job trains once a file with its name exists here.
    signals: PathBuf,
}

impl Lab {
    fn start() -> Option<Self> {
        let cluster = Kubernetes::start()?;
        cluster.apply_generated(&["crds"]);
        cluster.install_chart(&["replicas=0"]);
        let image = Image::python(IMAGE, "");
        cluster.load_image(&image.with_file(script_path("fit_line.py")));
        let signals = shared_directory(&cluster, "signals");
        Some(Self { proxy: FaultProxy::start(&cluster), cluster, signals })
    }

    fn operator(&self, name: &str) -> Process {
        self.cluster.run_operator(name, Some(&self.proxy), &FLAGS)
    }

    /// Submits a job whose ranks wait for [`Lab::train`], so that it cannot end before the fault.
    fn submit(&self, name: &str) {
        let script = format!("exec python fit_line.py /signals/{name}");
        let job = shell_job(name, &script).image(IMAGE).each_template(|template| {
            let spec = &mut template["spec"];
            spec["volumes"] = json!([{"name": "signals", "hostPath": {"path": self.signals}}]);
            spec["containers"][0]["volumeMounts"] =
                json!([{"name": "signals", "mountPath": "/signals"}]);
        });
        self.cluster.post(JOBS, &job.manifest()).ok();
    }

    #[track_caller]
    fn wait_for_generation(&self, name: &str, wanted: u64) -> Vec<Value> {
        wait_for_pods(&self.cluster, name, 2, |pod| is_running(pod) && generation(pod) == wanted)
    }

    /// Lets a generation train to the end, and deletes the job.
    #[track_caller]
    fn train(&self, name: &str, generation: u64) {
        let pods = self.wait_for_generation(name, generation);
        fs::write(self.signals.join(name), "").expect("the file system is writable");
        wait_for_condition(&self.cluster, &format!("{JOBS}/{name}"), "Succeeded");
        let trained = "rank 0 of 2: y = 3.00 x + 1.00";
        wait_for_log(&self.cluster, &format!("{name}-master-0"), "pytorch", trained);
        assert_eq!(uids(&self.cluster.list(&pods_of(name))), uids(&pods));
        self.cluster.delete(&format!("{JOBS}/{name}")).ok();
        eprintln!("{name} has trained");
    }

    fn lease_holder(&self) -> Value {
        let leases = format!("/apis/coordination.k8s.io/v1/namespaces/{OPERATOR_NAMESPACE}/leases");
        self.cluster.get(&format!("{leases}/muster-operator")).json()["spec"]["holderIdentity"]
            .take()
    }
}

fn is_for_lease(request: &Request) -> bool {
    request.path.contains("/leases")
}

#[test]
#[ignore = "long: injects faults into a Kubernetes cluster"]
fn gangs_train_although_operators_are_killed_deposed_and_doubled() {
    let Some(lab) = Lab::start() else { return };
    let successor = killed_between_two_creations(&lab);
    lost_lease(&lab, successor);
    two_operators(&lab);
}

fn killed_between_two_creations(lab: &Lab) -> Process {
    let mut creations = 0;
    lab.proxy.inject(move |request| {
        let is_creation = request.method == "POST" && request.path == PODS;
        creations += usize::from(is_creation);
        (is_creation && creations > 1).then_some(Fault::Hold)
    });
    let mut operator = lab.operator("killed");
    lab.submit("halfway");
    let half = wait_for_pods(&lab.cluster, "halfway", 1, |_| true);
    operator.kill();
    assert!(half[0]["spec"]["schedulingGates"].is_array(), "half a gang may not start");
    lab.proxy.heal();
    let successor = lab.operator("successor");
    assert!(uids(&lab.wait_for_generation("halfway", 1)).is_superset(&uids(&half)));
    lab.train("halfway", 1);
    successor
}

fn lost_lease(lab: &Lab, _deposed: Process) {
    let first_holder = lab.lease_holder();
    let _standby = lab.cluster.run_operator("standby", None, &FLAGS);
    lab.submit("handed-over");
    lab.wait_for_generation("handed-over", 1);
    lab.proxy.inject(|request| is_for_lease(request).then_some(Fault::Hold));
    until("the standby holds the Lease", || (lab.lease_holder() != first_holder).then_some(()));

    let writes = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&writes);
    lab.proxy.inject(move |request| {
        let is_write = request.method != "GET" && !is_for_lease(request);
        counter.fetch_add(usize::from(is_write), Ordering::Relaxed);
        None
    });
    kill_rank(&lab.cluster, "handed-over-worker-0");
    lab.train("handed-over", 2);
    assert_eq!(writes.load(Ordering::Relaxed), 0, "the deposed operator has acted");
}

fn two_operators(lab: &Lab) {
    let _operators = ["one", "other"]
        .map(|name| lab.cluster.run_operator(name, None, &["--leader-elect=false"]));
    lab.submit("doubled");
    lab.wait_for_generation("doubled", 1);
    kill_rank(&lab.cluster, "doubled-master-0");
    lab.train("doubled", 2);
}

#[test]
#[ignore = "long: injects faults into a Kubernetes cluster"]
fn gangs_train_through_errors_quotas_deleted_pods_and_a_lost_node() {
    let Some(mut lab) = Lab::start() else { return };
    let _operator = lab.operator("operator");
    quota_for_half_a_gang(&lab);
    foreign_pod_then_deleted_pod(&lab);
    foreign_service(&lab);
    minute_of_errors(&lab);
    lost_node(&mut lab);
}

fn quota_for_half_a_gang(lab: &Lab) {
    let quota = json!({"metadata": {"name": "pods"}, "spec": {"hard": {"pods": "1"}}});
    lab.cluster.post(QUOTAS, &quota).ok();
    let path = format!("{QUOTAS}/pods");
    lab.cluster.wait_for(&path, |quota| quota.json()["status"]["used"].is_object());
    lab.submit("limited");
    let events = "/api/v1/namespaces/default/events?fieldSelector=involvedObject.name%3Dlimited";
    lab.cluster.wait_for(events, |events| events.body.contains("exceeded quota"));
    for pod in lab.cluster.list(&pods_of("limited")) {
        assert!(pod["spec"]["schedulingGates"].is_array(), "half a gang may not start: {pod}");
    }
    lab.cluster.delete(&path).ok();
    lab.train("limited", 1);
}

fn foreign_pod_then_deleted_pod(lab: &Lab) {
    let container = json!({"name": "other", "image": Kubernetes::BUSYBOX});
    let spec = json!({"containers": [container], "terminationGracePeriodSeconds": 1});
    let foreign = json!({"metadata": {"name": "meddled-worker-0"}, "spec": spec});
    let foreign = lab.cluster.post(PODS, &foreign).ok();
    lab.submit("meddled");
    let events = "/api/v1/namespaces/default/events?fieldSelector=involvedObject.name%3Dmeddled,type%3DWarning";
    lab.cluster.wait_for(events, |events| events.body.contains("meddled-worker-0"));
    let path = format!("{PODS}/meddled-worker-0");
    let metadata = lab.cluster.get(&path).ok()["metadata"].take();
    for field in ["uid", "labels", "annotations", "ownerReferences", "deletionTimestamp"] {
        assert_eq!(metadata[field], foreign["metadata"][field], "{field}");
    }
    lab.cluster.delete(&path).ok();

    lab.wait_for_generation("meddled", 1);
    lab.cluster.delete(&path).ok();
    lab.train("meddled", 2);
}

fn foreign_service(lab: &Lab) {
    let services = "/api/v1/namespaces/default/services";
    let spec = json!({"selector": {"app": "other"}, "ports": [{"port": 80}]});
    lab.cluster.post(services, &json!({"metadata": {"name": "named-master-0"}, "spec": spec})).ok();
    lab.submit("named");
    let job = format!("{JOBS}/named");
    lab.cluster.wait_for(&job, |job| job.body.contains("Service named-master-0 exists"));
    assert_eq!(lab.cluster.list(&pods_of("named")).len(), 0);
    lab.cluster.delete(&format!("{services}/named-master-0")).ok();
    lab.train("named", 1);
}

fn minute_of_errors(lab: &Lab) {
    let mut for_watches =
        [Some(Fault::Expire), None, Some(Fault::Refuse(500)), None, Some(Fault::Refuse(429))]
            .into_iter()
            .cycle();

    let mut for_others = [
        Some(Fault::Refuse(429)),
        None,
        Some(Fault::LoseAnswer),
        None,
        None,
        Some(Fault::Refuse(500)),
        None,
    ]
    .into_iter()
    .cycle();
    lab.proxy.inject(move |request| {
        if request.is_watch { for_watches.next().flatten() } else { for_others.next().flatten() }
    });

    lab.submit("stormy");
    let started = Instant::now();
    let mut is_killed = false;
    while started.elapsed() < ERROR_DURATION {
        lab.proxy.cut_watches();
        std::thread::park_timeout(WATCH_CUT_INTERVAL);
        let pods = lab.cluster.list(&pods_of("stormy"));
        assert_one_generation(&pods);
        if !is_killed && pods.len() == 2 && pods.iter().all(is_running) {
            kill_rank(&lab.cluster, "stormy-worker-0");
            is_killed = true;
        }
    }

    lab.proxy.heal();
    lab.train("stormy", 1 + u64::from(is_killed));
}

fn lost_node(lab: &mut Lab) {
    lab.submit("stranded");
    let first = lab.wait_for_generation("stranded", 1);
    lab.cluster.stop_node();
    // Nobody knows whether the ranks still run, so their pods stay, and the job says why.
    let is_terminating = |pod: &Value| pod["metadata"]["deletionTimestamp"].is_string();
    wait_for_pods(&lab.cluster, "stranded", 2, is_terminating);
    let advice = format!("kubectl taint node {}", Kubernetes::NODE);
    lab.cluster.wait_for(&format!("{JOBS}/stranded"), |job| job.body.contains(&advice));
    assert_eq!(uids(&lab.cluster.list(&pods_of("stranded"))), uids(&first));

    lab.cluster.delete(&format!("/api/v1/nodes/{}", Kubernetes::NODE)).ok();
    wait_for_pods(&lab.cluster, "stranded", 2, |pod| generation(pod) == 2);
    lab.cluster.start_node();
    lab.train("stranded", 2);
}
