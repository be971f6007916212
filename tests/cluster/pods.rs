//! Pod features of replicas: host names and probes.

use muster_tests::{Instance, Job, free_port, replica_processes, skip, until};
use serde_json::{Value, json};

#[test]
#[ignore = "verify: needs root"]
fn ranks_reach_each_other_by_name() {
    if !rustix::process::geteuid().is_root() {
        skip!(Machine, "names of ranks (need root, or user namespaces)");
        return;
    }

    let instance = Instance::up();
    let port = free_port();
    let script = format!(
        r#"
import os, socket, time
if os.environ["MUSTER_ROLE"] == "Master":
    peer, _ = socket.create_server(("", {port})).accept()
    print("met", peer.recv(100).decode(), "as", os.environ["PART"])
else:
    peer = None
    while peer is None:
        try:
            peer = socket.create_connection(("meet-master-0.default.svc.cluster.local", {port}))
        except ConnectionRefusedError:
            time.sleep(0.05)
    peer.send(socket.gethostbyname("meet-worker-0").encode())
"#
    );

    let part = "metadata.labels['training.kubeflow.org/job-role']";
    let part = json!([{"name": "PART", "valueFrom": {"fieldRef": {"fieldPath": part}}}]);
    let job = Job::new("meet", 1, &["python3", "-c", &script])
        .each_template(|template| template["spec"]["containers"][0]["env"] = part.clone());
    let outcome = instance.muster(&["run", &job.write(instance.data()).to_string_lossy()]);
    assert_eq!(outcome.code, 0, "{outcome:#?}");
    assert!(outcome.stdout.contains("[master-0] met 127.0.0.1 as master"), "{outcome:#?}");
    assert_eq!(replica_processes(instance.data()), Vec::<i32>::new());
}

/// Returns a replica's pod object.
fn pod(instance: &Instance, name: &str) -> Option<Value> {
    let found = instance.muster(&["get", "pod", name, "-o", "json"]);
    (found.code == 0).then(|| found.json())
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_pod_is_ready_when_its_probe_says_so_and_one_that_hangs_restarts_the_gang() {
    let instance = Instance::up();
    let folder = instance.data().to_string_lossy().into_owned();
    let probe = |test: &str| json!({"exec": {"command": ["sh", "-c", format!("test {test}")]}, "periodSeconds": 1, "timeoutSeconds": 60});
    let script = format!("while [ ! -e {folder}/done ]; do sleep 0.1; done");
    let job = Job::shell("probed", 1, &script).each_template(|template| {
        let container = &mut template["spec"]["containers"][0];
        container["readinessProbe"] = probe(&format!("-e {folder}/ready"));
        container["livenessProbe"] = probe("$MUSTER_GENERATION != 1");
        container["livenessProbe"]["failureThreshold"] = 2.into();
        container["livenessProbe"]["terminationGracePeriodSeconds"] = 1.into();
    });
    instance.submit(job).ok();

    until("the second generation runs", || {
        let job = instance.job("probed")?;
        (job["generation"] == 2 && job["phase"] == "Running").then_some(())
    });

    let is_ready = |ready: &str| {
        let pod = pod(&instance, "probed-worker-0")?;
        let conditions = pod["status"]["conditions"].as_array()?.clone();
        let found = conditions.into_iter().find(|condition| condition["type"] == "Ready")?;
        (pod["status"]["phase"] == "Running" && found["status"] == ready).then_some(())
    };
    until("a pod runs and is not ready", || is_ready("False"));
    std::fs::write(instance.data().join("ready"), "").expect("the directory is ours");
    until("it is ready", || is_ready("True"));
    std::fs::write(instance.data().join("done"), "").expect("the directory is ours");

    instance.wait_for_phase("probed", "Succeeded");
    let description = instance.muster(&["describe", "pytorchjob", "probed"]).ok().stdout;
    assert!(description.contains("its liveness probe failed 2 times in a row"), "{description}");
}
