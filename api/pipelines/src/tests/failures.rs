//! What runs after a failure, a retry and a deadline.

use super::*;
use crate::DEADLINE_EXCEEDED;

fn after(name: &str, strategy: &str) -> Value {
    json!({"dependentTasks": [name], "triggerPolicy": {"strategy": strategy}})
}

fn regardless_of(name: &str) -> Value {
    after(name, "ALL_UPSTREAM_TASKS_COMPLETED")
}

fn success() -> Record {
    Record::Succeeded { files: [("x".into(), "old".into())].into() }
}

fn started(progress: &Progress) -> Vec<&str> {
    progress.start.iter().map(|step| &*step.path).collect()
}

#[test]
fn a_retry_repeats_the_steps_that_ran_despite_the_failure() {
    let mut rescue = task("say", regardless_of("gate"));
    rescue["cachingOptions"] = json!({"enableCache": true});
    let root = json!({"dag": {"tasks": {
        "gate": task("say", json!({})),
        "rescue": rescue,
        "report": task("inner", json!({"dependentTasks": ["rescue"]})),
        "unrelated": task("say", json!({})),
    }}});
    let inner = json!({"dag": {"tasks": {"say": task("say", json!({}))}}});
    let pipeline = pipeline(&root, &json!({"inner": inner}));
    let run = Run { retries: 1, ..new_run(json!({})) };
    let mut repeated = vec!["gate".to_owned()];
    loop {
        let latest = |path: &str| {
            let run_retries = u32::from(repeated.iter().any(|done| done == path));
            Some((Attempt { run_retries, step_retries: 0 }, success()))
        };
        let Some(step) = pipeline.progress(&run, &latest).start.pop() else { break };
        assert!(!step.uses_cache);
        repeated.push(step.path);
    }
    assert_eq!(repeated, ["gate", "rescue", "report/say"]);
}

#[test]
fn tasks_after_one_that_ignores_a_failure_run() {
    let root = json!({"dag": {"tasks": {
        "gate": task("fail", json!({})),
        "rescue": task("say", regardless_of("gate")),
        "report": task("say", json!({"inputs": output_of("rescue")})),
    }}});
    let (progress, rounds) = play(&pipeline(&root, &json!({})), json!({}));
    assert_eq!(rounds, [["gate"], ["rescue"], ["report"]]);
    assert_eq!(progress.state, TaskState::Failed);
}

#[test]
fn a_run_that_keeps_going_starts_the_other_iterations() {
    let root = json!({"dag": {"tasks": {"loop": looping(json!({"raw": "[1, 2]"}), 1, "body")}}});
    let pipeline = pipeline(&root, &json!({"body": body(task("fail", json!({})))}));
    let latest = |path: &str| {
        (path == "loop.0/inner").then(|| (Attempt::default(), failure(FailureCause::Program)))
    };
    assert_eq!(pipeline.progress(&new_run(json!({})), &latest).state, TaskState::Failed);
    let run = Run { keep_going: true, ..new_run(json!({})) };
    assert_eq!(started(&pipeline.progress(&run, &latest)), ["loop.1/inner"]);
}

#[test]
fn steps_take_over_the_retry_policy_of_their_pipeline_which_selects_the_failures() {
    let inner = json!({"inner": {"dag": {"tasks": {"a": task("fail", json!({}))}}}});
    for (policy, expected) in [
        ("POLICY_ALWAYS", [true, true]),
        ("POLICY_ON_FAILURE", [true, false]),
        ("POLICY_ON_ERROR", [false, true]),
    ] {
        let retried = task("inner", json!({"retryPolicy": {"maxRetryCount": 1, "policy": policy}}));
        let pipeline = pipeline(&json!({"dag": {"tasks": {"inner": retried}}}), &inner);
        let is_retried = [FailureCause::Program, FailureCause::Node].map(|cause| {
            let latest = |_: &str| Some((Attempt::default(), failure(cause)));
            !pipeline.progress(&new_run(json!({})), &latest).start.is_empty()
        });
        assert_eq!(is_retried, expected, "{policy}");
    }
}

#[test]
fn after_the_deadline_only_exit_tasks_run() {
    let root = json!({"dag": {"tasks": {
        "exit-handler-1": task("say", json!({"retryPolicy": {"maxRetryCount": 3}})),
        "exit": task("say", regardless_of("exit-handler-1")),
        "late": task("say", json!({})),
    }}});
    let pipeline = pipeline(&root, &json!({}));
    let run = Run { is_overdue: true, ..new_run(json!({})) };
    let with_body = |record: Record| {
        let latest =
            |path: &str| (path == "exit-handler-1").then(|| (Attempt::default(), record.clone()));
        pipeline.progress(&run, &latest)
    };
    let running = with_body(Record::Running);
    assert_eq!((running.stop.len(), running.start.len()), (1, 0));
    let stopped = with_body(failure(FailureCause::Program));
    assert_eq!((stopped.stop.len(), started(&stopped)), (0, vec!["exit"]));
    let late = stopped.tasks.iter().find(|task| task.path == "late").unwrap();
    assert_eq!(late.error.as_deref(), Some(DEADLINE_EXCEEDED));
}
