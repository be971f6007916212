//! What a job asks of the scheduler: arrays, dependencies, gates, time limits, and Kueue's way to
//! start jobs.

use std::fs;

use muster_tests::{Instance, Outcome, until};
use serde_json::{Value, json};

fn instance_with_gpus(gpus: u32) -> Instance {
    Instance::up_with(&["--capacity", &format!("nvidia.com/gpu={gpus}")])
}

/// Runs a shell script with `muster run`, in the instance's directory.
fn run(instance: &Instance, options: &str, script: &str) -> Outcome {
    let options: Vec<&str> = options.split(' ').collect();
    let arguments =
        [&["run", "--image", "busybox"], &options[..], &["--", "sh", "-c", script]].concat();
    let work = instance.data().join("work");
    fs::create_dir_all(&work).expect("the file system is writable");
    Outcome::of(instance.command(&arguments).current_dir(work).output().expect("muster runs"))
}

fn apply(instance: &Instance, manifest: &Value) -> Outcome {
    instance.apply("manifest.json", &manifest.to_string())
}

fn wait_for_detail(instance: &Instance, name: &str, text: &str) {
    until(&format!("{name} says {text:?}"), || {
        instance.job(name)?["detail"].as_str()?.contains(text).then_some(())
    });
}

#[test]
#[ignore = "verify: starts daemons"]
fn an_array_runs_each_index_once_and_only_the_failed_one_is_resumed() {
    let instance = instance_with_gpus(2);
    let script = "test $SLURM_ARRAY_TASK_COUNT,$SLURM_ARRAY_TASK_STEP = 4,5 || exit; \
                  test $SLURM_ARRAY_TASK_MIN,$SLURM_ARRAY_TASK_MAX = 3,20 || exit; \
                  test $SLURM_ARRAY_JOB_ID || exit; \
                  echo index $MUSTER_ARRAY_INDEX; test $SLURM_ARRAY_TASK_ID != 15 -o -e fixed";
    let outcome = run(&instance, "--name sweep --array 3,10-20:5%3 --exit-code", script);
    let mut lines: Vec<&str> = outcome.stdout.lines().collect();
    lines.sort_unstable();
    assert_eq!(
        lines,
        ["[index-10] index 10", "[index-15] index 15", "[index-20] index 20", "[index-3] index 3"],
        "{outcome:#?}"
    );
    assert!(
        outcome.code == 1 && outcome.stderr.contains("1 of 4 indexes failed. Index 15"),
        "{outcome:#?}"
    );
    let status = || {
        instance.muster(&["get", "jobs.batch", "sweep", "-o", "json"]).ok().json()["status"].take()
    };
    assert_eq!(
        (&status()["completedIndexes"], &status()["failedIndexes"]),
        (&json!("0,1,3"), &json!("2"))
    );

    fs::write(instance.data().join("work/fixed"), "").expect("the file system is writable");
    instance.muster(&["resume", "sweep"]).ok();
    let job = instance.wait_for_phase("sweep", "Succeeded");
    assert_eq!((&status()["completedIndexes"], &job["restarts"]), (&json!("0-3"), &json!(0)));
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_run_waits_for_another_and_says_which_gpus_it_takes() {
    let instance = instance_with_gpus(2);
    let first = run(&instance, "-d --name first", "until test -e go; do sleep 0.1; done").ok();
    assert!(first.stderr.contains("GPUs: all 2 of each node"), "{first:#?}");
    run(&instance, "-d --gpus 0 --name next --after first", "true").ok();
    run(&instance, "-d --gpus 0 --name rescue --after failure:first", "true").ok();
    wait_for_detail(&instance, "next", "waiting for job first to succeed");
    fs::write(instance.data().join("work/go"), "").expect("the file system is writable");
    instance.wait_for_phase("next", "Succeeded");
    wait_for_detail(&instance, "rescue", "but it has succeeded");

    let refused = run(&instance, "--after nobody --array 1-1000000", "true");
    assert!(
        refused.stderr.contains("no such job") && refused.stderr.contains("at most 100000"),
        "{refused:#?}"
    );
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_job_for_kueue_starts_when_its_gate_is_removed_and_can_be_suspended() {
    let instance = Instance::up();
    let container = json!({"name": "main", "image": "busybox", "command": ["sleep", "1000"]});
    let pod = json!({"restartPolicy": "Never", "containers": [container], "schedulingGates": [{"name": "approval"}]});
    let mut job = json!({
        "apiVersion": "batch/v1", "kind": "Job",
        "metadata": {"name": "job", "labels": {"kueue.x-k8s.io/queue-name": "team"}},
        "spec": {"suspend": true, "template": {"spec": pod}},
    });
    apply(&instance, &job).ok();
    wait_for_detail(&instance, "job", "schedulingGates are removed from the manifest: approval");
    job["spec"]["template"]["spec"]["schedulingGates"] = json!([]);
    apply(&instance, &job).ok();
    instance.wait_for_phase("job", "Running");

    instance.muster(&["suspend", "job"]).ok();
    wait_for_detail(&instance, "job", "until `muster resume job`");
    instance.muster(&["resume", "job"]).ok();
    job["metadata"]["labels"]["kueue.x-k8s.io/max-exec-time-seconds"] = "1".into();
    apply(&instance, &job).ok();
    wait_for_detail(&instance, "job", "longer than kueue.x-k8s.io/max-exec-time-seconds (1s)");
}
