//! Trials whose weights end NaN or infinite.

use muster_model::finding::{Finding, FindingKind};
use muster_model::{Metric, Rank, ReplicaId, Sample};
use muster_state::{Body, Judgement, ReplicaReport, ReportReplicas, Reported};
use serde_json::{Value, json};

use super::{KEEPS_RUNNING, World, experiment};
use crate::node::Played;

/// Runs two trials, and returns the experiment's status. The first has the finding `NotFinite` and
/// reports `lowest` and then `last`. The second reports 0.5.
fn search(strategy: &str, is_about_weights: bool, [lowest, last]: [&str; 2]) -> Value {
    let mut manifest = experiment();
    let spec = &mut manifest["spec"];
    spec["objective"]["metricStrategies"] = json!([{"name": "loss", "value": strategy}]);
    spec["parallelTrialCount"] = 1.into();
    spec["maxTrialCount"] = 2.into();
    spec["maxFailedTrialCount"] = 1.into();
    let mut world = World::new(&manifest);
    for _ in 0..5 {
        world.member.settle();
        world.run(|_| (None, KEEPS_RUNNING));
    }

    let state = &world.member.state;
    let job = *state.tables().jobs.iter().next().unwrap().0;
    let id = ReplicaId { job, rank: Rank(0) };
    let replica = state.replica(id).unwrap().clone();
    let index = state.job(job).unwrap().gang.has_independent_replicas().then_some(id.rank);
    let finding = Finding {
        kind: FindingKind::NotFinite,
        summary: String::new(),
        evidence: Vec::new(),
        advice: String::new(),
        replica: None,
    };
    let judgement = Judgement {
        job,
        index,
        fence: state.fence_of(job, index).unwrap(),
        findings: vec![finding],
        has_not_finite_weights: is_about_weights,
        absent: Vec::new(),
        is_final: true,
        must_restart: false,
    };
    world.member.command(Body::Judge(Box::new(judgement))).into_result().unwrap();

    let mut loss = Metric::new("loss".to_owned(), world.member.now(), last.to_owned());
    loss.min = Some(Sample { value: lowest.into(), ..loss.latest.clone() });
    let status = muster_model::ExitStatus::Code(0);
    let exit = muster_model::Exit { status, after_stop: false, message: None };
    let reports = [Reported::Metrics(vec![loss]), Reported::Exited(exit)]
        .map(|change| ReplicaReport { id, fence: replica.fence, change });
    let reports = ReportReplicas { node: replica.node, reports: reports.into() };
    world.member.command(Body::ReportReplicas(reports)).into_result().unwrap();

    let values = vec![("loss".to_owned(), "0.5".to_owned())];
    world.node.finish(&mut world.member, |_| Played { values: values.clone(), exit_code: Some(0) });
    assert_eq!(world.last_condition().0, "ExperimentMaxTrialsReached");
    world.status()
}

#[test]
fn a_trial_whose_weights_are_not_finite_neither_wins_with_its_last_value_nor_fails() {
    for (strategy, is_about_weights, losses, best) in [
        ("latest", true, ["0", "0"], "0.5"),
        ("latest", true, ["0.1", "0.2"], "0.5"),
        ("min", true, ["0", "0.0"], "0.5"),
        ("min", true, ["0.1", "9"], "0.1"),
        // Only another loss than the objective is NaN.
        ("latest", false, ["0.1", "0.1"], "0.1"),
    ] {
        let status = search(strategy, is_about_weights, losses);
        let metric = &status["currentOptimalTrial"]["observation"]["metrics"][0];
        assert_eq!(metric["min"], best, "{strategy} {losses:?}");
        assert_eq!(status["trialsSucceeded"], 2);
        let is_named = status["firstFailure"].to_string().contains("weights ended NaN");
        assert_eq!(is_named, best == "0.5", "{status:#}");
    }
}
