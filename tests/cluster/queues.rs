//! Queues, their quotas and limits, and the priority classes that jobs name.

use std::fs;

use muster_tests::{Instance, Job, until};
use serde_json::{Value, json};

use crate::kubernetes::Clients;

const QUEUE_LABEL: &str = "/metadata/labels/kueue.x-k8s.io~1queue-name";

fn example(name: &str) -> String {
    format!("{}/../examples/queues/{name}.yaml", env!("CARGO_MANIFEST_DIR"))
}

fn write(instance: &Instance, text: &str) -> String {
    let file = instance.data().join("objects.yaml");
    fs::write(&file, text).expect("the data directory is writable");
    file.to_string_lossy().into_owned()
}

/// A job that holds this many cores until it is deleted.
fn holder(name: &str, cores: u32) -> Job {
    Job::shell(name, 0, "exec sleep 600").each_template(|template| {
        template["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": cores}});
    })
}

fn wait_for_cause(instance: &Instance, name: &str, cause: &str) {
    until(&format!("{name} waits because {cause}"), || {
        instance.muster(&["explain", name]).stdout.contains(cause).then_some(())
    });
}

fn queue(instance: &Instance, name: &str) -> Value {
    let rows = instance.muster(&["queue", "-o", "json"]).ok().json();
    let mut rows = rows.as_array().expect("a list").iter();
    rows.find(|row| row["name"] == name).expect("the queue is listed").clone()
}

#[test]
#[ignore = "verify: starts daemons"]
fn in_the_example_a_team_takes_back_what_it_lent_and_the_borrower_resumes() {
    // The node has room for both jobs, so only the quotas cause the preemption.
    let instance = Instance::up_with(&["--capacity", "cpu=8"]);
    let applied = instance.muster(&["apply", "-f", &example("teams")]).ok();
    assert!(!applied.stderr.contains("warning"), "{applied:?}");
    instance.muster(&["apply", "-f", &example("vision")]).ok();
    let logs = || instance.muster(&["logs", "-n", "vision", "long"]).stdout;
    until("the borrower runs", || logs().contains("step 1").then_some(()));
    let vision = queue(&instance, "vision");
    assert_eq!((&vision["running"], &vision["share"]), (&json!(1), &json!(0.5)), "{vision}");
    assert_eq!(vision["resources"][0]["borrowed"], 1.0);

    let speech = instance.muster(&["run", &example("speech")]).ok();
    assert!(speech.stdout.contains("the speech team has its core"), "{speech:?}");
    until("the borrower resumes", || logs().contains("resuming after step").then_some(()));
}

#[test]
fn a_queue_holds_jobs_back_says_why_and_can_be_deleted_under_them() {
    let instance = Instance::up_with(&["--capacity", "cpu=8"]);
    let in_queue = |job: Job, name: &str| job.with(QUEUE_LABEL, name.into());
    let early = instance.submit(in_queue(holder("early", 1), "team")).ok();
    assert!(early.stderr.contains("this cluster has no queues"), "{early:?}");
    instance.wait_for_phase("early", "Running");

    let create =
        ["queue", "create", "team", "-n", "default", "--cpus", "2", "--max-run-time", "1h"];
    instance.muster(&[&create[..], &["--max-waiting-jobs-per-user", "4"]].concat()).ok();
    instance.submit(holder("huge", 3)).ok();
    let typo = instance.submit(in_queue(holder("typo", 1), "taem")).ok();
    assert!(typo.stderr.contains("its queues are: default"), "{typo:?}");
    let deadline = "/spec/runPolicy/activeDeadlineSeconds";
    instance.submit(holder("endless", 1).with(deadline, 7200.into())).ok();
    instance.submit(holder("second", 1)).ok();
    instance.wait_for_phase("second", "Running");
    instance.submit(holder("third", 1)).ok();
    wait_for_cause(&instance, "huge", "can never hold more than 2");
    wait_for_cause(&instance, "typo", "queue \"taem\" does not exist");
    wait_for_cause(&instance, "endless", "above the maximum of 3600s");
    wait_for_cause(&instance, "third", "waiting for quota in queue team");
    instance.submit(holder("fourth", 1)).ok();
    let refused = instance.submit(holder("fifth", 1));
    assert!(refused.stderr.contains("limit of 4 waiting jobs in queue team"), "{refused:?}");
    let team = queue(&instance, "team");
    assert_eq!((&team["running"], &team["waiting"]), (&json!(2), &json!(4)), "{team}");

    let deleted = instance.muster(&["queue", "delete", "team"]).ok();
    assert!(deleted.stderr.contains("2 running and 4 waiting"), "{deleted:?}");
    instance.wait_for_phase("third", "Running");
    let second = instance.job("second").expect("the job exists");
    assert_eq!(second["phase"], "Running");
}

#[test]
#[ignore = "verify: needs kubectl and the SDKs"]
fn kubectl_applies_and_lists_the_objects_of_kueue() {
    let Some(clients) = Clients::of(Instance::up_with(&["--capacity", "cpu=8"])) else { return };
    let instance = &clients.instance;
    let objects = "
{apiVersion: kueue.x-k8s.io/v1beta1, kind: ClusterQueue, metadata: {name: old}, spec: {
  cohort: lab, namespaceSelector: {}, resourceGroups: [{coveredResources: [cpu], flavors: [
    {name: plain, resources: [{name: cpu, nominalQuota: 1}]}]}]}}
---
{apiVersion: kueue.x-k8s.io/v1beta1, kind: LocalQueue, metadata: {name: main}, spec: {clusterQueue: old}}
---
{apiVersion: kueue.x-k8s.io/v1beta2, kind: WorkloadPriorityClass, metadata: {name: top}, value: 2147483647}
---
{apiVersion: kueue.x-k8s.io/v1beta2, kind: Cohort, metadata: {name: lab}, spec: {parentName: campus}}
---
{apiVersion: kueue.x-k8s.io/v1beta2, kind: Topology, metadata: {name: hall}, spec: {levels: [{nodeLabel: rack}]}}
";
    let file = write(instance, &objects.replace("\n{", "\n {"));
    let applied = clients.run(&["apply", "-f", &file]).ok();
    assert!(applied.stderr.contains("ResourceFlavor plain does not exist"), "{applied:?}");
    let again = clients.run(&["apply", "-f", &file]).ok().stdout;
    assert_eq!(again.matches("unchanged").count(), 5, "{again}");
    let cycle = "apiVersion: kueue.x-k8s.io/v1beta2\nkind: Cohort\nmetadata: {name: campus}\nspec: \
        {parentName: lab}";
    clients.assert_refused(&["apply", "-f", &write(instance, cycle)], "campus -> lab -> campus");

    let job = holder("job", 1)
        .with(QUEUE_LABEL, "main".into())
        .with("/metadata/labels/kueue.x-k8s.io~1priority-class", "top".into());
    clients.run(&["apply", "-f", &clients.write(job)]).ok();
    let status = || clients.json(&["get", "cq", "old"])["status"].clone();
    assert_eq!(status()["conditions"][0]["reason"], "FlavorNotFound");
    assert_eq!(status()["pendingWorkloads"], 1);
    let flavor =
        "apiVersion: kueue.x-k8s.io/v1beta2\nkind: ResourceFlavor\nmetadata: {name: plain}";
    clients.run(&["apply", "-f", &write(instance, flavor)]).ok();
    clients.run(&["wait", "--for=condition=Admitted", "workloads", "--all", "--timeout=60s"]).ok();
    assert_eq!(status()["flavorsUsage"][0]["resources"][0]["total"], "1");
    let row = |resource: &str| {
        let table = clients.run(&["get", resource, "--no-headers"]).ok().stdout;
        table.split_whitespace().map(str::to_owned).collect::<Vec<_>>()
    };
    assert_eq!(row("clusterqueues"), ["old", "lab", "0"]);
    assert_eq!(row("localqueues"), ["main", "old", "0", "1"]);
    assert_eq!(row("workloads")[1..4], ["main", "old", "True"]);
    assert_eq!(clients.json(&["get", "pod", "job-master-0"])["spec"]["priority"], i32::MAX);

    clients
        .run(&[
            "patch",
            "lq",
            "main",
            "--type=merge",
            "-p",
            r#"{"spec":{"stopPolicy":"HoldAndDrain"}}"#,
        ])
        .ok();
    wait_for_cause(instance, "job", "LocalQueue main admits no jobs");
    clients.run(&["delete", "pytorchjob", "job"]).ok();
    assert!(row("workloads").is_empty());
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_trace_is_replayed_with_and_without_quotas() {
    let instance = Instance::up();
    let trace = instance.data().join("trace.csv");
    let rows = "Submit;Duration;GPUs;Team\r\n0;3600;8;vision\r\n0;3600;8;vision\r\n";
    fs::write(&trace, rows).expect("the data directory is writable");
    let trace = trace.to_string_lossy();
    let replay = |options: &[&str]| {
        instance.muster(&[&["queue", "replay", &trace, "--gpus", "16"], options].concat())
    };
    assert_eq!(replay(&["-o", "json"]).ok().json()["longestWaitHours"], 0.0);

    let create = ["queue", "create", "vision", "--gpus", "8", "--dry-run", "-o", "yaml"];
    let queues = write(&instance, &instance.muster(&create).ok().stdout);
    assert_eq!(replay(&["-o", "json", "-f", &queues]).ok().json()["longestWaitHours"], 1.0);

    let varied = replay(&["-o", "json", "-f", &queues, "--runs", "5"]).ok().json();
    let hours = |pointer: &str| varied.pointer(pointer).and_then(|hours| hours.as_f64());
    let means = ["/meanWaitHoursRange/0", "/meanWaitHours", "/meanWaitHoursRange/1"].map(hours);
    assert!(means.is_sorted() && means[0] < means[2] && varied["runs"] == 5, "{varied}");

    let limited = instance.muster(&[&create[..], &["--max-run-time", "1m"]].concat()).ok();
    let killed = replay(&["-f", &write(&instance, &limited.stdout)]).ok();
    assert!(killed.stderr.contains("a time limit killed 2 of 2 jobs"), "{killed:?}");
    assert!(killed.stdout.contains("KILLED"), "{killed:?}");

    let unknown = replay(&["--teams", "speech"]);
    assert!(unknown.code == 2 && unknown.stderr.contains("it has vision"), "{unknown:?}");
}
