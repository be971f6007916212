//! Owners, usage and explanations, as two teams see them.

use std::os::unix::fs::PermissionsExt as _;

use muster_tests::{Instance, Job, Outcome, Role, until};
use serde_json::{Value, json};

/// A node with four GPUs, and the users bob and carol, who are editors of namespaces with their
/// names.
struct SharedCluster {
    instance: Instance,
}

impl SharedCluster {
    fn up() -> Self {
        let mut instance = Instance::new();
        instance.flags = ["--tls", "--capacity", "nvidia.com/gpu=4"].map(String::from).into();
        instance.use_tls();
        instance.start(Role::Up);
        instance.wait_until_ready();
        for user in ["bob", "carol"] {
            let grant = format!("editor:{user}");
            let token = instance.muster(&["token", "create", "--user", user, "--grant", &grant]);
            let path = instance.data().join(user);
            std::fs::write(&path, token.ok().stdout).expect("the file system is writable");
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600))
                .expect("the permissions can be set");
        }
        Self { instance }
    }

    fn as_user(&self, user: &str, arguments: &[&str]) -> Outcome {
        let mut command = self.instance.command(arguments);
        command.env("MUSTER_TOKEN_FILE", self.instance.data().join(user));
        Outcome::of(command.env("MUSTER_NAMESPACE", user).output().expect("muster runs"))
    }

    /// Submits a job that takes all GPUs and claims to belong to somebody else.
    fn submit(&self, user: &str, name: &str) {
        let job = Job::shell(name, 0, "exec sleep 3000").each_template(|template| {
            template["spec"]["containers"][0]["resources"] =
                json!({"limits": {"nvidia.com/gpu": 4}});
        });
        let job = job.with("/metadata/annotations", json!({"muster.dev/owner": "operator"}));
        let file = job.write(self.instance.data());
        self.as_user(user, &["apply", "-f", &file.to_string_lossy()]).ok();
    }

    fn explain(&self, user: &str, name: &str) -> Value {
        self.as_user(user, &["explain", name, "-o", "json"]).ok().json()
    }
}

fn column(report: Outcome, name: &str) -> Vec<Value> {
    let report = report.ok().json();
    report["items"].as_array().expect("a list").iter().map(|row| row[name].clone()).collect()
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_waiting_job_learns_its_place_but_no_name_of_another_team() {
    let cluster = SharedCluster::up();
    cluster.submit("bob", "first");
    until("it runs", || (cluster.explain("bob", "first")["phase"] == "Running").then_some(()));
    cluster.submit("bob", "second");
    cluster.submit("carol", "secret");

    let explained = until("carol, who has used nothing, is ahead", || {
        Some(cluster.explain("bob", "second")).filter(|explained| explained["position"] == 2)
    });
    assert_eq!((&explained["user"], &explained["ahead"]), (&json!("bob"), &json!([null])));

    for command in [
        &["explain", "second"][..],
        &["describe", "second"],
        &["get", "pods", "-o", "json"],
        &["get", "events"],
    ] {
        let text = cluster.as_user("bob", command).ok().stdout;
        assert!(text.contains("a job of another team") && !text.contains("secret"), "{text}");
    }

    let for_admin = cluster.instance.muster(&["explain", "-n", "bob", "second"]).ok().stdout;
    assert!(for_admin.contains("PyTorchJob carol/secret of carol"), "{for_admin}");
    let metrics = cluster.instance.get_http("/metrics").expect("it answers");
    for line in [
        "muster_scheduler_allocated_gpus{queue=\"\"} 4.0",
        "muster_scheduler_waiting_jobs{queue=\"\"} 2",
        "muster_scheduler_wait_seconds_count{queue=\"\"} 1",
    ] {
        assert!(metrics.lines().any(|found| found == line), "{line} in {metrics}");
    }
}

#[test]
#[ignore = "verify: starts daemons"]
fn usage_outlives_its_job_and_each_team_sees_its_own() {
    let cluster = SharedCluster::up();
    cluster.submit("bob", "first");
    until("it runs", || (cluster.explain("bob", "first")["phase"] == "Running").then_some(()));
    cluster.submit("carol", "second");
    cluster.as_user("bob", &["delete", "first"]).ok();
    until("it runs", || (cluster.explain("carol", "second")["phase"] == "Running").then_some(()));

    let records = || cluster.instance.muster(&["usage", "--records", "-o", "json"]);
    assert_eq!(column(records(), "user"), ["bob", "carol"]);
    assert_eq!(column(records(), "reason"), ["Deleted", "Running"]);
    assert_eq!(column(records(), "gpus"), [4, 4]);
    let by_team = ["usage", "--by", "team", "-o", "json"];
    assert_eq!(column(cluster.instance.muster(&by_team), "attempts"), [1, 1]);
    assert_eq!(column(cluster.as_user("carol", &by_team), "namespace"), ["carol"]);
    assert_eq!(cluster.as_user("carol", &["usage", "-n", "bob"]).code, 3);
    assert_eq!(cluster.instance.muster(&["usage", "--by", "day,week"]).code, 2);

    let trace = cluster.instance.data().join("trace.csv");
    let exported = cluster.instance.muster(&["usage", "--records", "-o", "csv"]).ok().stdout;
    std::fs::write(&trace, exported).expect("the file system is writable");
    let trace = trace.to_string_lossy();
    let replay = cluster.instance.muster(&["queue", "replay", &trace, "--gpus", "8", "-o", "json"]);
    assert_eq!(replay.ok().json()["jobs"], 2);
}
