use muster_model::Rank;
use serde_json::json;

use super::*;
use crate::replica_labels;
use crate::testing::{admit, admitted, context, warnings};

/// A replicated job of `jobs` Jobs with two pods each. Each dependency is `name:status`.
fn replicated(name: &str, jobs: u32, after: &[&str]) -> Value {
    let dependency = |text: &&str| {
        let (name, status) = text.split_once(':').unwrap();
        json!({"name": name, "status": status})
    };
    let pod =
        json!({"spec": {"containers": [{"name": "a", "image": "busybox", "command": ["a"]}]}});
    json!({
        "name": name,
        "replicas": jobs,
        "dependsOn": after.iter().map(dependency).collect::<Vec<_>>(),
        "template": {"spec": {"parallelism": 2, "completions": 2, "template": pod}},
    })
}

fn job_set(jobs: &[Value]) -> Value {
    json!({
        "apiVersion": "jobset.x-k8s.io/v1alpha2",
        "kind": "JobSet",
        "metadata": {"name": "set"},
        "spec": {"replicatedJobs": jobs},
    })
}

/// Lists the roles of each step, with a `!` after those that it waits for.
fn steps(manifest: &Value) -> Vec<String> {
    let gang = admitted(manifest).gang;
    let describe = |position| {
        let gang = gang.clone().at_step(position);
        let awaited = &gang.steps.as_ref().unwrap().rules.awaited;
        let roles = gang.roles.iter().enumerate().map(|(index, role)| {
            format!("{}{}", role.name, if awaited.contains(&RoleIndex(index)) { "!" } else { "" })
        });
        roles.collect::<Vec<_>>().join(" ")
    };
    (0..gang.gangs().count()).map(describe).collect()
}

fn refusal(manifest: &Value) -> String {
    admit(manifest, &context()).unwrap_err().to_string()
}

#[test]
fn jobs_without_an_order_between_them_are_one_gang() {
    let mut manifest = job_set(&[
        replicated("data", 1, &[]),
        replicated("model", 1, &[]),
        replicated("server", 1, &[]),
        replicated("train", 2, &["data:Complete", "model:Complete", "server:Ready"]),
        replicated("upload", 1, &["train:Complete"]),
        replicated("none", 0, &[]),
    ]);
    let expected = ["data-0! model-0!", "server-0! train-0! train-1!", "upload-0!"];
    assert_eq!(steps(&manifest), expected);
    assert_eq!(admitted(&manifest).gang.step(), 1);

    manifest["spec"]["successPolicy"] =
        json!({"operator": "All", "targetReplicatedJobs": ["upload"]});
    assert_eq!(steps(&manifest)[1], "server-0 train-0! train-1!");
}

#[test]
fn a_job_without_pods_passes_its_dependencies_on() {
    let manifest = job_set(&[
        replicated("first", 1, &[]),
        replicated("none", 0, &["first:Complete"]),
        replicated("last", 1, &["none:Complete"]),
    ]);
    assert_eq!(steps(&manifest), ["first-0!", "last-0!"]);
}

#[test]
fn the_rule_fail_job_set_takes_the_restarts_from_its_targets_only() {
    let mut manifest = job_set(&[replicated("leader", 1, &[]), replicated("workers", 1, &[])]);
    let rule = json!({"action": "FailJobSet", "targetReplicatedJobs": ["leader"]});
    manifest["spec"]["failurePolicy"] = json!({"maxRestarts": 3, "rules": [rule]});

    let gang = admitted(&manifest).gang;
    let policies: Vec<RestartPolicy> = gang.roles.iter().map(|role| role.restart).collect();
    assert_eq!(policies, [RestartPolicy::Never, RestartPolicy::OnFailure]);
    assert_eq!(gang.run_policy.backoff_limit, Some(3));
}

#[test]
fn pods_have_the_names_and_labels_of_upstream() {
    let mut manifest = job_set(&[replicated("driver", 1, &[]), replicated("workers", 2, &[])]);
    manifest["spec"]["replicatedJobs"][1]["groupName"] = json!("slices");
    manifest["spec"]["network"] = json!({"subdomain": "net"});
    manifest["spec"]["coordinator"] = json!({"replicatedJob": "driver", "podIndex": 1});
    let job = admitted(&manifest);
    assert_eq!(job.gang.replica_name(&job.key.name, Rank(5)).unwrap(), "set-workers-1-1");

    let labels = replica_labels(&job.key, &job.gang, Rank(5));
    let labels: Vec<String> = labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    assert_eq!(
        labels.join(" ").replace("jobset.sigs.k8s.io", ""),
        "batch.kubernetes.io/job-completion-index=1 batch.kubernetes.io/job-name=set-workers-1 \
         job-name=set-workers-1 /coordinator=set-driver-0-1.net /global-replicas=3 \
         /group-name=slices /group-replicas=2 /job-global-index=2 /job-group-index=1 /job-index=1 \
         /jobset-name=set /replicatedjob-name=workers /replicatedjob-replicas=2 /restart-attempt=0"
    );
}

#[test]
fn what_cannot_run_is_refused_by_name() {
    let cycle = [replicated("a", 1, &["b:Complete"]), replicated("b", 1, &["a:Complete"])];
    let long_server = [
        replicated("server", 1, &[]),
        replicated("a", 1, &["server:Ready"]),
        replicated("b", 1, &["server:Ready", "a:Complete"]),
    ];
    let mut in_turns = replicated("a", 1, &[]);
    in_turns["template"]["spec"]["completions"] = json!(3);

    for (jobs, expected) in [
        (&cycle[..], "in a cycle (a -> b -> a)"),
        (&long_server, "server would have to keep running from one step into the next"),
        (&[in_turns], "raise parallelism to completions"),
        (&[replicated("a", 513, &[])], "at most 512 Jobs"),
        (&[replicated("A", 1, &[])], "use lower-case letters"),
        (&[], "describe at least one job"),
    ] {
        let message = refusal(&job_set(jobs));
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn a_second_container_is_refused_unless_it_is_a_native_sidecar() {
    let mut job = replicated("prepare", 1, &[]);
    let mut second = json!({"name": "b", "image": "busybox", "command": ["b"]});
    let mut with_two = job.clone();
    let containers = &mut with_two["template"]["spec"]["template"]["spec"]["containers"];
    containers.as_array_mut().unwrap().push(second.clone());
    let message = refusal(&job_set(&[with_two]));
    assert!(message.contains("prepare has several containers"), "{message}");

    second["restartPolicy"] = json!("Always");
    job["template"]["spec"]["template"]["spec"]["initContainers"] = json!([second]);
    assert_eq!(steps(&job_set(&[job])), ["prepare-0!"]);
}

#[test]
fn a_job_that_starts_later_than_its_dependencies_require_causes_a_warning() {
    let delays = |dependencies: &[&str]| {
        let mut found = warnings(&job_set(&[
            replicated("server", 1, &[]),
            replicated("prepare", 1, dependencies),
            replicated("train", 1, &["prepare:Complete"]),
        ]));
        found.retain(|warning| warning.contains("starts only after"));
        found
    };
    let found = delays(&[]);
    assert_eq!(found.len(), 1, "{found:?}");
    assert!(found[0].contains("server starts only after prepare has ended"), "{found:?}");
    assert_eq!(delays(&["server:Ready"]), [""; 0]);
}

#[test]
fn retries_that_repeat_completed_jobs_cause_a_warning() {
    let mut manifest = job_set(&[replicated("a", 1, &[]), replicated("b", 1, &[])]);
    manifest["spec"]["replicatedJobs"][0]["template"]["spec"]["backoffLimit"] = json!(0);
    let found = warnings(&manifest);
    assert!(found[0].contains("a pod of b fails, all 2 Jobs of its step run again"), "{found:?}");

    // A restart of the JobSet repeats all Jobs upstream too.
    manifest["spec"]["replicatedJobs"][1]["template"]["spec"]["backoffLimit"] = json!(0);
    manifest["spec"]["failurePolicy"] = json!({"maxRestarts": 3});
    assert_eq!(warnings(&manifest), [""; 0]);
}
