//! Objects other than jobs, managed with kubectl: namespaces and their contents.

use muster_tests::{Instance, Job, until};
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
fn what_an_object_owns_goes_with_it_unless_it_is_orphaned() {
    let Some(clients) = Clients::of(Instance::up()) else { return };
    let make = |owner: &str, owned: &str| {
        clients.run(&["create", "configmap", owner]).ok();
        clients.run(&["create", "configmap", owned]).ok();
        let uid = clients.json(&["get", "configmap", owner])["metadata"]["uid"].clone();
        let reference = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": owner, "uid": uid});
        let patch = json!({"metadata": {"ownerReferences": [reference]}}).to_string();
        clients.run(&["patch", "configmap", owned, "-p", &patch]).ok();
    };
    make("first", "goes");
    make("second", "stays");
    clients.run(&["delete", "configmap", "second", "--cascade=orphan"]).ok();
    clients.run(&["delete", "configmap", "first"]).ok();
    clients.run(&["wait", "--for=delete", "configmap/goes", "--timeout=60s"]).ok();
    let left = until("the reference is gone", || {
        let stays = clients.json(&["get", "configmap", "stays"]);
        let owners = stays["metadata"]["ownerReferences"].as_array().map_or(0, Vec::len);
        (owners == 0).then_some(stays)
    });
    assert!(left["metadata"]["deletionTimestamp"].is_null());
}

#[test]
#[ignore = "verify: needs kubectl and the SDKs"]
fn a_job_goes_with_its_last_owner() {
    let Some(clients) = Clients::of(Instance::up()) else { return };
    let own = |(version, kind): (&str, &str), owner: &str, job: &str| {
        let uid = clients.json(&["get", kind, owner])["metadata"]["uid"].clone();
        let owners = json!([{"apiVersion": version, "kind": kind, "name": owner, "uid": uid}]);
        let job = Job::shell(job, 0, "sleep 600").with("/metadata/ownerReferences", owners);
        clients.run(&["create", "-f", &clients.write(job)]).ok();
    };
    clients.run(&["create", "configmap", "first"]).ok();
    clients.run(&["create", "configmap", "second"]).ok();
    own(("v1", "ConfigMap"), "first", "trial");
    own(("kubeflow.org/v1", "PyTorchJob"), "trial", "part");
    own(("v1", "ConfigMap"), "second", "stays");
    clients.run(&["delete", "configmap", "second", "--cascade=orphan"]).ok();
    clients.run(&["delete", "configmap", "first"]).ok();
    let gone = ["wait", "--for=delete", "pytorchjob/trial", "pytorchjob/part", "--timeout=60s"];
    clients.run(&gone).ok();
    let left = clients.json(&["get", "pytorchjob", "stays"]);
    assert_eq!(left["metadata"]["ownerReferences"], json!([]));
    assert!(left["metadata"]["deletionTimestamp"].is_null());
    clients.run(&["delete", "pytorchjob", "stays"]).ok();
}

#[test]
#[ignore = "verify: needs kubectl and the SDKs"]
fn roles_and_bindings_decide_what_accounts_and_users_may_do() {
    let Some(clients) = Clients::of(Instance::up()) else { return };
    clients.run(&["create", "namespace", "team"]).ok();
    clients.run(&["create", "serviceaccount", "bot", "-n", "team"]).ok();
    let bot = "system:serviceaccount:team:bot";
    let can = |user: &str, what: &[&str]| {
        let asks = [&["auth", "can-i", "-n", "team", "--as", user][..], what].concat();
        clients.run(&asks).stdout.trim() == "yes"
    };
    assert!(!can(bot, &["get", "pods"]));
    let reads = ["--verb=get,list", "--resource=pods,pods/log"];
    clients.run(&[&["create", "role", "reads", "-n", "team"][..], &reads].concat()).ok();
    clients
        .run(&[
            "create",
            "rolebinding",
            "bots",
            "-n",
            "team",
            "--role=reads",
            "--serviceaccount=team:bot",
        ])
        .ok();
    clients
        .run(&["create", "rolebinding", "ada", "-n", "team", "--clusterrole=edit", "--user=ada"])
        .ok();
    assert!(can(bot, &["get", "pods"]) && can(bot, &["get", "pods", "--subresource=log"]));
    assert!(!can(bot, &["delete", "pods"]) && !can(bot, &["get", "configmaps"]));
    assert!(can("ada", &["create", "pytorchjobs"]) && !can("ada", &["create", "rolebindings"]));
    clients
        .run(&["create", "rolebinding", "staff", "-n", "team", "--role=reads", "--group=staff"])
        .ok();
    assert!(can("bob", &["get", "pods", "--as-group=guests", "--as-group=staff"]));
    assert!(!can("bob", &["get", "pods", "--as-group=guests"]));
    assert!(!can("bob", &["delete", "pods", "--as-group=staff"]));
    let for_another =
        clients.run(&["create", "token", "bot", "-n", "team", "--audience=vault"]).ok();
    assert!(for_another.stderr.contains("spec.audiences: ignored"));
    assert_eq!(clients.run(&["auth", "can-i", "*", "*"]).ok().stdout.trim(), "yes");
    let review = clients.instance.data().join("review.json");
    let asks = json!({
        "apiVersion": "authorization.k8s.io/v1", "kind": "SubjectAccessReview",
        "spec": {"user": "ada", "resourceAttributes": {"namespace": "team", "verb": "delete", "resource": "pods"}},
    });
    std::fs::write(&review, asks.to_string()).expect("the data directory is writable");
    let review = review.to_string_lossy().into_owned();
    assert_eq!(clients.json(&["create", "-f", &review])["status"]["allowed"], true);
    let table = clients.run(&["get", "rolebindings", "-n", "team"]).ok().stdout;
    assert!(table.contains("ClusterRole/edit"), "{table}");
    clients.assert_refused(
        &["create", "clusterrole", "edit", "--verb=get", "--resource=pods"],
        "already exists",
    );

    let token =
        clients.run(&["create", "token", "bot", "-n", "team", "--duration=10m"]).ok().stdout;
    // The client certificate in a member's own kubeconfig would take precedence over the token.
    let config = clients.with_token(token.trim());
    let as_bot =
        |arguments: &[&str]| clients.run_with(&config, &[&["-n", "team"][..], arguments].concat());
    assert!(as_bot(&["auth", "whoami"]).ok().stdout.contains(bot));
    as_bot(&["get", "pods"]).ok();
    let refused = as_bot(&["create", "configmap", "x"]);
    let expected = format!(
        "User \"{bot}\" cannot create resource \"configmaps\" in API group \"\" in the namespace \
         \"team\""
    );
    assert!(refused.stderr.contains(&expected), "{refused:?}");
    assert!(as_bot(&["create", "-f", &review]).stderr.contains("cannot create resource"));
    assert!(as_bot(&["get", "pods", "--as=ada"]).stderr.contains("cannot impersonate"));
    let raised = as_bot(&["get", "pods", "--as", bot, "--as-group=system:masters"]);
    assert!(raised.stderr.contains("cannot impersonate"), "{raised:?}");
    clients.run(&["delete", "rolebinding", "bots", "-n", "team"]).ok();
    assert_ne!(as_bot(&["get", "pods"]).code, 0);
    clients.run(&["delete", "serviceaccount", "bot", "-n", "team"]).ok();
    assert!(as_bot(&["get", "pods"]).stderr.contains("must be logged in"));
}

#[test]
#[ignore = "verify: needs kubectl and the SDKs"]
fn a_quota_limits_what_the_jobs_of_a_namespace_ask_for() {
    let Some(clients) = Clients::of(Instance::up()) else { return };
    clients.run(&["create", "quota", "few", "--hard=pods=2,count/pytorchjobs.kubeflow.org=2"]).ok();
    clients.assert_refused(&["create", "quota", "other", "--hard=services=2"], "can be limited");
    let job = |name: &str| clients.write(Job::shell(name, 1, "sleep 600"));
    clients.run(&["create", "-f", &job("first")]).ok();
    clients.assert_refused(
        &["create", "-f", &job("second")],
        "exceeded quota: few, requested: pods=2, used: pods=2",
    );
    // The quota also applies to the gRPC API.
    let refused = clients.instance.muster(&["apply", "-f", &job("second")]);
    assert!(refused.code != 0 && refused.stderr.contains("exceeded quota"), "{refused:?}");
    let shown = clients.run(&["describe", "quota", "few"]).ok().stdout;
    let pods = shown.lines().find(|line| line.starts_with("pods")).expect("it is limited");
    assert_eq!(pods.split_whitespace().collect::<Vec<_>>(), ["pods", "2", "2"]);
    // A suspended job counts towards the job quota, but not towards the pod quota.
    let suspend = |held: bool| format!(r#"{{"spec":{{"runPolicy":{{"suspend":{held}}}}}}}"#);
    let patch =
        |held| clients.run(&["patch", "pytorchjob", "first", "--type=merge", "-p", &suspend(held)]);
    patch(true).ok();
    clients.run(&["create", "-f", &job("second")]).ok();
    assert!(patch(false).stderr.contains("exceeded quota"));
    clients.assert_refused(&["create", "-f", &job("third")], "PyTorchJob=1, used: PyTorchJob=2");

    clients.run(&["create", "priorityclass", "high", "--value=1000", "--description=d"]).ok();
    assert!(clients.run(&["get", "priorityclasses"]).ok().stdout.contains("1000"));
    clients.run(&["delete", "pytorchjobs", "--all"]).ok();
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
