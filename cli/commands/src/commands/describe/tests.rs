use muster_client::api;
use serde_json::{Value, json};

use super::{print_conditions, print_job};
use crate::jobs::training;
use crate::output::capture;

const THREE_DAYS_MS: u64 = 3 * 86_400_000;

fn job() -> Value {
    let condition = |kind: &str, time: &str, message: &str| {
        json!({
            "type": kind, "status": "True", "reason": format!("PyTorchJob{kind}"),
            "message": message, "lastTransitionTime": time,
        })
    };
    json!({
        "metadata": {"name": "train", "creationTimestamp": "2026-01-31T08:00:00Z"},
        "status": {"conditions": [
            condition("Created", "2026-01-31T08:00:00Z", "PyTorchJob train is created."),
            condition("Running", "2026-01-31T08:00:05Z", ""),
        ]},
    })
}

fn summary() -> api::JobSummary {
    let now = jiff::Timestamp::now().as_millisecond().unsigned_abs();
    let role =
        api::RoleSummary { name: "Worker".into(), replicas: 2, running: 2, ..Default::default() };
    api::JobSummary {
        phase: "Running".into(),
        gang_phase: "Running".into(),
        attempt: 1,
        generation: 2,
        restarts: 1,
        roles: vec![role],
        created_ms: now - THREE_DAYS_MS,
        user: "ada".into(),
        queue: "vision".into(),
        priority: Some(10),
        ..Default::default()
    }
}

fn training_status() -> Value {
    json!({
        "folder": "/data/train", "checkpoints": [], "latest": "step-200", "requested": 0,
        "values": {"loss": "0.25"}, "goodput": 0.9, "productiveSeconds": 540, "heldSeconds": 600,
        "generations": [
            {
                "generation": 1, "seconds": 400, "startupSeconds": 4.5, "savedStep": 200,
                "lastStep": 230, "end": "rank 1 was killed",
            },
            {
                "generation": 2, "seconds": 200, "startupSeconds": 0.5, "resumedStep": 200,
                "lastStep": 310,
            },
        ],
    })
}

#[test]
fn the_description_of_a_job_matches_its_snapshot() {
    let replicas = [0, 1].map(|rank| api::ReplicaSummary {
        name: format!("train-worker-{rank}"),
        phase: "Running".into(),
        node: format!("node-{rank}"),
        ..Default::default()
    });
    let description = capture(|| {
        print_job(&job(), &summary(), &replicas).unwrap();
        training::show(training_status()).unwrap();
    });
    insta::assert_snapshot!("job", description);
}

#[test]
fn unreadable_conditions_are_an_error_and_not_an_empty_table() {
    let job = json!({"metadata": {"name": "train"}, "status": {"conditions": 7}});
    let error = print_conditions(&job).unwrap_err().to_string();
    assert!(error.starts_with("the status of train cannot be read"), "{error}");
}
