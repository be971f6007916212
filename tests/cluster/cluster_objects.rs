//! Objects other than jobs, managed with kubectl: namespaces and their contents.

use muster_tests::{Instance, Job};
use serde_json::json;

use crate::kubernetes::Clients;

#[test]
#[ignore = "verify: needs kubectl and the SDKs"]
fn a_namespace_is_made_labelled_and_deleted_with_everything_in_it() {
    let Some(clients) = Clients::of(Instance::up()) else { return };
    let created = clients.run(&["create", "namespace", "team"]).ok().stdout;
    assert_eq!(created, "namespace/team created\n");
    clients.assert_refused(&["create", "namespace", "team"], "already exists");
    clients.assert_refused(&["create", "namespace", "default"], "already exists");
    clients.assert_refused(&["delete", "namespace", "default"], "may not be deleted");
    clients.run(&["label", "namespace", "team", "cost=7"]).ok();
    clients.run(&["label", "namespace", "default", "cost=8"]).ok();
    let found = clients.run(&["get", "ns", "-l", "cost in (7,8)", "-o", "name"]).ok().stdout;
    assert_eq!(found, "namespace/default\nnamespace/team\n");

    let job = clients.write(Job::shell("runs", 1, "sleep 600"));
    clients.run(&["create", "-n", "team", "-f", &job]).ok();
    // This namespace is created implicitly.
    clients.run(&["create", "-n", "used", "-f", &job]).ok();
    clients.run(&["create", "-n", "team", "configmap", "held", "--from-literal=a=b"]).ok();
    let hold = r#"{"metadata":{"finalizers":["example.com/hold"]}}"#;
    clients.run(&["patch", "-n", "team", "configmap", "held", "-p", hold]).ok();
    clients
        .run(&["wait", "-n", "team", "--for=condition=Running", "pytorchjob/runs", "--timeout=60s"])
        .ok();
    clients.run(&["delete", "namespace", "team", "used", "--wait=false"]).ok();
    let refused = clients.run(&["create", "-n", "team", "configmap", "new"]);
    assert!(refused.stderr.contains("because it is being terminated"), "{refused:?}");
    clients.run(&["wait", "--for=delete", "namespace/used", "--timeout=60s"]).ok();
    clients.run(&["wait", "-n", "team", "--for=delete", "pytorchjob/runs", "--timeout=60s"]).ok();
    // A finalizer blocks the object's deletion, which blocks the namespace's.
    let team = clients.json(&["get", "namespace", "team"]);
    assert_eq!(team["status"]["phase"], "Terminating");
    let held = clients.json(&["get", "-n", "team", "configmap", "held"]);
    assert!(held["metadata"]["deletionTimestamp"].is_string(), "{held}");
    let release = r#"[{"op":"remove","path":"/metadata/finalizers"}]"#;
    clients.run(&["patch", "-n", "team", "configmap", "held", "--type=json", "-p", release]).ok();
    clients.run(&["wait", "--for=delete", "namespace/team", "--timeout=60s"]).ok();
    assert_eq!(clients.run(&["get", "ns", "-o", "name"]).ok().stdout, "namespace/default\n");
    clients.run(&["create", "namespace", "team"]).ok();
}

#[test]
#[ignore = "verify: needs kubectl and the SDKs"]
fn configurations_that_the_server_applies_know_whose_each_field_is() {
    let Some(clients) = Clients::of(Instance::up()) else { return };
    let write = |name: &str, object: serde_json::Value| {
        let path = clients.instance.data().join(name);
        std::fs::write(&path, object.to_string()).expect("the data directory is writable");
        path.to_string_lossy().into_owned()
    };
    let map = |data: serde_json::Value| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "map"}, "data": data});
    let both = write("both.json", map(json!({"a": "1", "b": "2"})));
    let only_a = write("one.json", map(json!({"a": "1"})));
    let other = write("other.json", map(json!({"a": "3"})));
    let apply = ["apply", "--server-side", "-f"];
    clients.run(&[&apply[..], &[&both]].concat()).ok();
    let version =
        || clients.json(&["get", "configmap", "map"])["metadata"]["resourceVersion"].clone();
    let before = version();
    clients.run(&[&apply[..], &[&both]].concat()).ok();
    assert_eq!(version(), before, "what changes nothing keeps the version");
    clients.run(&["diff", "--server-side", "-f", &both]).ok();
    assert_eq!(clients.run(&["diff", "--server-side", "-f", &only_a]).code, 1);
    clients.run(&[&apply[..], &[&only_a]].concat()).ok();
    assert_eq!(clients.json(&["get", "configmap", "map"])["data"], json!({"a": "1"}));

    clients.run(&["patch", "configmap", "map", "-p", r#"{"data":{"a":"2"}}"#]).ok();
    let conflict = "conflict with \"kubectl-patch\" using v1: .data.a";
    clients.assert_refused(&[&apply[..], &[&other]].concat(), conflict);
    clients.run(&[&apply[..], &[&other, "--force-conflicts"]].concat()).ok();
    assert_eq!(clients.json(&["get", "configmap", "map"])["data"], json!({"a": "3"}));

    let edited = clients
        .kubectl(&["edit", "configmap", "map"])
        .env("KUBE_EDITOR", "sed -i s/\\\"3\\\"/\\\"4\\\"/")
        .output()
        .expect("kubectl is installed");
    assert!(edited.status.success(), "{edited:?}");
    assert_eq!(clients.json(&["get", "configmap", "map"])["data"], json!({"a": "4"}));

    // An object can switch from client-side to server-side apply.
    let job = clients.write(
        Job::shell("turns", 1, "true").with("/metadata/labels", json!({"a": "1", "b": "2"})),
    );
    clients.run(&["apply", "-f", &job]).ok();
    clients.run(&[&apply[..], &[&job]].concat()).ok();
    let managers = clients.run(&[
        "get",
        "pytorchjob",
        "turns",
        "--show-managed-fields",
        "-o",
        "jsonpath={.metadata.managedFields[*].manager}",
    ]);
    assert!(!managers.ok().stdout.contains("client-side"));
    clients.write(Job::shell("turns", 1, "true").with("/metadata/labels", json!({"a": "1"})));
    clients.run(&[&apply[..], &[&job]].concat()).ok();
    assert_eq!(
        clients.json(&["get", "pytorchjob", "turns"])["metadata"]["labels"],
        json!({"a": "1"})
    );
}

#[test]
#[ignore = "verify: needs kubectl and the SDKs"]
fn kubectl_creates_and_shows_roles_tokens_quotas_and_classes() {
    let Some(clients) = Clients::of(Instance::up()) else { return };
    let run = |line: &str| clients.run(&line.split(' ').collect::<Vec<_>>()).ok().stdout;
    run("create serviceaccount bot");
    run("create role reads --verb=get,list --resource=pods,pods/log");
    run("create rolebinding bots --clusterrole=edit --serviceaccount=default:bot");
    assert!(run("get rolebindings").contains("ClusterRole/edit"));
    let config = clients.with_token(run("create token bot --duration=10m").trim());
    clients.run_with(&config, &["auth", "can-i", "get", "pods"]).ok();

    run("create quota few --hard=pods=2");
    let shown = run("describe quota few");
    let pods = shown.lines().find(|line| line.starts_with("pods")).expect("it is limited");
    assert_eq!(pods.split_whitespace().collect::<Vec<_>>(), ["pods", "0", "2"]);
    run("create priorityclass high --value=1000 --description=d");
    assert!(run("get priorityclasses").contains("1000"));
}

#[test]
#[ignore = "verify: needs kubectl and the SDKs"]
fn nodes_are_tainted_and_drained_with_kubectl_and_kinds_are_explained() {
    let Some(clients) = Clients::of(Instance::up()) else { return };
    let explained = clients.run(&["explain", "pytorchjob.spec.runPolicy"]).ok().stdout;
    assert!(explained.contains("backoffLimit\t<integer>"), "{explained}");
    let explained =
        clients.run(&["explain", "pytorchjob.spec.runPolicy.schedulingPolicy.minAvailable"]);
    assert!(explained.ok().stdout.contains("places the whole gang"));
    assert!(clients.run(&["explain", "rolebinding.roleRef"]).ok().stdout.contains("apiGroup"));
    clients.assert_refused(&["top", "nodes"], "Metrics API not available");

    let name = clients.json(&["get", "nodes"])["items"][0]["metadata"]["name"].clone();
    let name = name.as_str().expect("a node has a name");
    clients.run(&["taint", "nodes", name, "kept=for:NoSchedule", "other:NoSchedule"]).ok();
    clients.run(&["taint", "nodes", name, "other:NoSchedule-"]).ok();
    let taints = clients.json(&["get", "node", name])["spec"]["taints"].clone();
    assert_eq!(taints, json!([{"key": "kept", "effect": "NoSchedule", "value": "for"}]));
    clients.run(&["taint", "nodes", name, "kept-"]).ok();

    let restarts = Job::shell("moves", 1, "sleep 600")
        .with("/spec/pytorchReplicaSpecs/Master/restartPolicy", "OnFailure".into())
        .with("/spec/pytorchReplicaSpecs/Worker/restartPolicy", "OnFailure".into());
    let job = clients.write(restarts);
    clients.run(&["create", "-f", &job]).ok();
    clients.run(&["wait", "--for=condition=Running", "pytorchjob/moves", "--timeout=60s"]).ok();
    clients.assert_refused(&["scale", "pytorchjob/moves", "--replicas=3"], "elasticPolicy");
    let drained = clients.run(&["drain", name, "--timeout=60s"]).ok();
    assert!(drained.stdout.contains("drained"), "{drained:?}");
    let pod = clients.json(&["get", "pod", "moves-worker-0"]);
    assert_eq!(pod["status"]["phase"], "Pending");
    clients.run(&["uncordon", name]).ok();
    clients
        .run(&[
            "wait",
            "--for=jsonpath={.status.phase}=Running",
            "pod/moves-worker-0",
            "--timeout=60s",
        ])
        .ok();
    clients.run(&["delete", "pytorchjob", "moves"]).ok();
}

#[test]
#[ignore = "verify: needs kubectl and the SDKs"]
fn kubectl_is_not_left_waiting() {
    let Some(clients) = Clients::of(Instance::up()) else { return };
    let run = |line: &str| clients.run(&line.split(' ').collect::<Vec<_>>()).ok().stdout;
    let large = Job::shell("large", 0, "true").each_template(|template| {
        template["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": 5000}});
    });
    clients.run(&["create", "-f", &clients.write(large)]).ok();
    muster_tests::until("an event says why the pod waits", || {
        let description = run("describe pod large-master-0");
        (description.contains("FailedScheduling") && description.contains("5000 cpu")).then_some(())
    });
    // An unscheduled job is suspended, awaited by a user who may only see this job.
    run("create role one --verb=get,list,watch --resource=pytorchjobs --resource-name=large");
    run("create rolebinding one --role=one --user=ada");
    run(r#"patch pytorchjob large --type=merge -p {"spec":{"runPolicy":{"suspend":true}}}"#);
    run("wait --for=condition=Suspended pytorchjob/large --timeout=60s --as=ada");

    let deaf = [
        "run",
        "deaf",
        "--image=busybox",
        r#"--overrides={"spec":{"terminationGracePeriodSeconds":600}}"#,
    ];
    clients
        .run(
            &[&deaf[..], &["--command", "--", "sh", "-c", "trap '' TERM; echo begun; sleep 600"]]
                .concat(),
        )
        .ok();
    clients.instance.wait_for_logs("deaf", "begun", 1);
    run("delete pod deaf --now --timeout=60s");

    run("run bare --image=busybox --restart=Never --command -- true");
    run("create job short --image=busybox -- true");
    for condition in ["--for=condition=complete", "--for=condition=Succeeded"] {
        clients.instance.muster(&["wait", "job/short", "pod/bare", condition]).ok();
    }
}

#[test]
#[ignore = "verify: needs kubectl and the SDKs"]
fn planning_a_window_again_removes_the_selector_that_kubectl_has_added() {
    let Some(clients) = Clients::of(Instance::up()) else { return };
    let plan = ["nodes", "maintenance", "friday", "--start", "+1d", "--duration", "1h"];
    clients.instance.muster(&plan).ok();
    let nodes = clients.json(&["get", "nodes"]);
    let name = nodes["items"][0]["metadata"]["name"].as_str().unwrap();
    clients.instance.muster(&["nodes", "label", name, "rack=1"]).ok();
    let patch = r#"{"spec": {"nodeSelector": {"rack": "1"}}}"#;
    clients.run(&["patch", "maintenancewindow", "friday", "--type=merge", "-p", patch]).ok();

    clients.instance.muster(&plan).ok();
    let window = clients.json(&["get", "maintenancewindow", "friday"]);
    assert_eq!(window["spec"]["nodeSelector"], json!({}));
}
