//! Teams, the limits that belong to admins, the mapping of accounts, and the audit log.

mod audit;
mod leaving;

use std::os::unix::fs::PermissionsExt as _;

use muster_tests::{Instance, Job, Outcome, until};
use serde_json::{Value, json};

use crate::kubernetes::Clients;

/// Starts a cluster with four GPUs, and users whose tokens grant nothing.
fn cluster(users: &[&str]) -> Instance {
    let instance = Instance::up_with(&["--capacity", "nvidia.com/gpu=4"]);
    for user in users {
        let token = instance.muster(&["token", "create", "--user", user]).ok().stdout;
        let path = instance.data().join(user);
        std::fs::write(&path, token).expect("the file system is writable");
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600))
            .expect("the permissions can be set");
    }
    instance
}

/// Runs a command as a user, in the namespace `vision`.
fn as_user(instance: &Instance, user: &str, arguments: &[&str]) -> Outcome {
    let mut command = instance.command(arguments);
    command.env("MUSTER_TOKEN_FILE", instance.data().join(user)).env("MUSTER_NAMESPACE", "vision");
    Outcome::of(command.output().expect("muster runs"))
}

/// Waits until a role has been granted, which takes effect just after its commit.
fn wait_for_role(instance: &Instance, user: &str, role: &str) {
    until("the role takes effect", || {
        as_user(instance, user, &["whoami"]).stdout.contains(role).then_some(())
    });
}

fn write(instance: &Instance, manifest: &Value) -> String {
    let path = instance.data().join("manifest.json");
    std::fs::write(&path, manifest.to_string()).expect("the file system is writable");
    path.to_string_lossy().into_owned()
}

fn submit(instance: &Instance, user: &str, name: &str, gpus: u32) {
    let job = Job::shell(name, 0, "exec sleep 3000").each_template(|template| {
        template["spec"]["containers"][0]["resources"] =
            json!({"limits": {"nvidia.com/gpu": gpus}});
    });
    let file = job.write(instance.data());
    as_user(instance, user, &["apply", "-f", &file.to_string_lossy()]).ok();
}

fn wait_for_explanation(instance: &Instance, name: &str, text: &str) {
    until(&format!("the explanation of {name} has {text:?}"), || {
        instance.muster(&["explain", "-n", "vision", name]).stdout.contains(text).then_some(())
    });
}

fn wait_until_running(instance: &Instance, name: &str) {
    let job = format!("pytorchjob/{name}");
    instance.muster(&["wait", "-n", "vision", &job, "--for", "condition=Running"]).ok();
}

#[track_caller]
fn assert_fails(outcome: &Outcome, text: &str) {
    assert!(outcome.code != 0 && outcome.stderr.contains(text), "{text}: {outcome:?}");
}

#[test]
fn a_namesake_does_not_stand_in_for_a_job_that_the_user_cannot_see() {
    let instance = cluster(&["ada", "bob"]);
    instance.muster(&["team", "create", "vision", "--owner", "bob"]).ok();
    let rbac = "rbac.authorization.k8s.io";
    let version = format!("{rbac}/v1");
    let stopped = json!({"kubeflow-resource-stopped": "2026-01-01T00:00:00Z"});
    let pod = json!({"containers": [{"name": "lab", "image": "python"}]});
    let objects = json!({"apiVersion": "v1", "kind": "List", "items": [
        {"apiVersion": "kubeflow.org/v1", "kind": "Notebook",
         "metadata": {"name": "lab", "annotations": stopped}, "spec": {"template": {"spec": pod}}},
        {"apiVersion": version, "kind": "Role", "metadata": {"name": "notebooks"},
         "rules": [{"apiGroups": ["kubeflow.org"], "resources": ["notebooks"], "verbs": ["*"]}]},
        {"apiVersion": version, "kind": "RoleBinding", "metadata": {"name": "notebooks"},
         "roleRef": {"apiGroup": rbac, "kind": "Role", "name": "notebooks"},
         "subjects": [{"apiGroup": rbac, "kind": "User", "name": "ada"}]},
    ]});
    instance.muster(&["apply", "-n", "vision", "-f", &write(&instance, &objects)]).ok();
    until("the role takes effect", || {
        (as_user(&instance, "ada", &["get", "notebook/lab"]).code == 0).then_some(())
    });

    assert_fails(&as_user(&instance, "ada", &["suspend", "lab"]), "M1014");
    assert_fails(&as_user(&instance, "ada", &["delete", "lab", "--ignore-not-found"]), "M1014");
}

#[test]
fn a_team_gets_its_namespace_roles_and_queue_and_loses_them_again() {
    let instance = cluster(&["ada", "bob"]);
    let admin = |arguments: &[&str]| instance.muster(arguments);
    admin(&["team", "create", "vision", "--owner", "ada", "--gpus", "1"]).ok();
    assert_fails(&admin(&["team", "create", "vision", "--owner", "bob"]), "exists");
    for object in ["serviceaccount/default-editor", "quota/kf-resource-quota", "localqueue/default"]
    {
        admin(&["get", "-n", "vision", object]).ok();
    }

    // The owner manages the members.
    wait_for_role(&instance, "ada", "admin");
    assert_fails(&as_user(&instance, "bob", &["get"]), "cannot");
    as_user(&instance, "ada", &["team", "add", "vision", "bob", "eve", "--role", "viewer"]).ok();
    as_user(&instance, "ada", &["team", "add", "vision", "bob"]).ok();
    let members = admin(&["team", "members", "vision", "-o", "json"]).ok().json();
    let expected = json!([
        {"kind": "User", "name": "ada", "roles": ["owner"]},
        {"kind": "User", "name": "bob", "roles": ["editor"]},
        {"kind": "User", "name": "eve", "roles": ["viewer"]},
    ]);
    assert_eq!(members["items"], expected);
    wait_for_role(&instance, "bob", "editor");
    assert_fails(&as_user(&instance, "bob", &["team", "add", "vision", "max"]), "admin");
    assert_fails(&as_user(&instance, "ada", &["team", "update", "vision", "--gpus", "4"]), "admin");

    // Jobs beyond the team's GPUs wait.
    submit(&instance, "bob", "first", 1);
    wait_until_running(&instance, "first");
    submit(&instance, "bob", "second", 1);
    wait_for_explanation(&instance, "second", "quota");
    admin(&["team", "update", "vision", "--gpus", "2"]).ok();
    wait_until_running(&instance, "second");

    assert_fails(&admin(&["team", "remove", "vision", "bob", "ada"]), "owns team");
    admin(&["team", "remove", "vision", "bob", "eve"]).ok();
    until("bob has no role", || (as_user(&instance, "bob", &["get"]).code != 0).then_some(()));
    let list = admin(&["team", "list"]).ok().stdout;
    let row: Vec<&str> = list.lines().nth(1).expect("a team").split_whitespace().collect();
    assert_eq!(row, ["vision", "ada", "2", "1", "Successful"]);

    admin(&["team", "delete", "vision"]).ok();
    assert_fails(&admin(&["get", "namespace", "vision"]), "not found");
    until("the queue is gone", || {
        (admin(&["get", "clusterqueue", "vision"]).code != 0).then_some(())
    });

    let older = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "older"}});
    admin(&["apply", "-f", &write(&instance, &older)]).ok();
    admin(&["team", "create", "older", "--owner", "ada"]).ok();
    assert!(admin(&["team", "delete", "older"]).ok().stderr.contains("stays"));
}

#[test]
#[ignore = "verify: starts daemons"]
fn members_get_gpus_within_the_quota_without_asking() {
    let instance = cluster(&["ada"]);
    instance.muster(&["team", "create", "vision", "--owner", "ada", "--gpus", "2"]).ok();
    wait_for_role(&instance, "ada", "admin");
    let run = |flags: &[&str]| {
        let program = ["--image", "busybox", "--", "sh", "-c", "echo gpus=$CUDA_VISIBLE_DEVICES."];
        as_user(&instance, "ada", &[&["run", "--rm"], flags, &program].concat()).ok()
    };
    let plain = run(&[]);
    assert!(plain.stderr.contains("GPUs: 1, the default of the queue"), "{plain:#?}");
    assert!(plain.stdout.contains("gpus=0."), "{plain:#?}");
    let two = run(&["--nproc-per-node", "2"]);
    assert!(two.stdout.contains("gpus=0,1."), "{two:#?}");
}

#[test]
#[ignore = "verify: needs kubectl and the SDKs"]
fn a_teammate_cannot_use_a_personal_account_and_isolation_can_be_required() {
    let Some(clients) = Clients::of(cluster(&["ada", "bob"])) else { return };
    let instance = &clients.instance;
    let admin = |arguments: &[&str]| instance.muster(arguments);
    admin(&["team", "create", "vision", "--owner", "ada"]).ok();
    admin(&["team", "add", "vision", "bob"]).ok();
    wait_for_role(instance, "bob", "editor");
    assert_fails(&admin(&["account", "map", "bob", "--to", "root"]), "cannot be mapped to root");
    assert_fails(&admin(&["account", "map", "bob", "--uid", "0"]), "cannot be mapped to root");
    assert_fails(&admin(&["account", "map", "bob", "--to", "no-such-account"]), "--uid");
    admin(&["account", "map", "bob", "--uid", "1002"]).ok();
    assert!(admin(&["account", "list"]).ok().stdout.contains("1002"));

    admin(&["account", "require-isolation", "vision"]).ok();
    let nodes = admin(&["nodes"]).ok().stdout;
    assert!(nodes.contains("ISOLATES") && nodes.trim_end().ends_with("no"), "{nodes}");
    submit(instance, "bob", "personal", 0);
    wait_for_explanation(instance, "personal", "isolation of users");
    admin(&["account", "require-isolation", "--off"]).ok();
    wait_until_running(instance, "personal");

    let exec = ["exec", "personal", "--", "true"];
    as_user(instance, "bob", &exec).ok();
    let refusal = "the Unix account of bob";
    assert_fails(&as_user(instance, "ada", &exec), refusal);
    let copy = instance.data().join("copy");
    assert_fails(
        &as_user(instance, "ada", &["cp", "personal:file", &copy.to_string_lossy()]),
        refusal,
    );
    let exec = ["--as", "ada", "-n", "vision", "exec", "personal-master-0", "--", "true"];
    clients.assert_refused(&exec, refusal);
    as_user(instance, "ada", &["suspend", "personal"]).ok();
}

#[test]
#[ignore = "verify: starts daemons"]
fn without_a_quota_a_member_gets_a_gpu_for_each_process_as_an_admin_does() {
    let instance = cluster(&["ada"]);
    instance.muster(&["team", "create", "vision", "--owner", "ada"]).ok();
    wait_for_role(&instance, "ada", "admin");
    let gpus = |outcome: Outcome| {
        let job = outcome.ok().json();
        let pod = &job["spec"]["pytorchReplicaSpecs"]["Worker"]["template"]["spec"];
        pod["containers"][0]["resources"]["limits"]["nvidia.com/gpu"].to_string().replace('"', "")
    };
    let run = |flags: &'static str| -> Vec<&str> {
        let parts = ["run -n vision --dry-run -o json", flags, "--image busybox -- true"];
        parts.into_iter().flat_map(str::split_whitespace).collect()
    };

    for (flags, expected) in [
        ("--nproc-per-node 4", "4"),
        ("--nproc-per-node 2", "2"),
        ("--nproc-per-node gpu", "4"),
        ("--nproc-per-node 8 --gpus 0", "null"),
    ] {
        assert_eq!(gpus(as_user(&instance, "ada", &run(flags))), expected, "{flags}");
        assert_eq!(gpus(instance.muster(&run(flags))), expected, "{flags}");
    }
    assert_eq!(as_user(&instance, "ada", &run("--nproc-per-node 8")).code, 2);
    assert_eq!(instance.muster(&run("--nproc-per-node 8")).code, 2);
    let elsewhere = run("--nproc-per-node 2 --node-selector pool=cpu");
    assert_eq!(gpus(as_user(&instance, "ada", &elsewhere)), "null");

    // A script that is meant for the cores must not start once for each GPU.
    let plain = as_user(&instance, "ada", &run(""));
    assert!(plain.stderr.contains("--nproc-per-node gpu"), "{plain:?}");
    assert_eq!(gpus(plain), "null");
}
