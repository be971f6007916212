//! Experiments that are suspended, resumed or stopped, or whose budget is lowered.

use muster_controllers::Manager;
use muster_model::{JobPhase, Uid};
use muster_state::{Body, PutObject, Quota};
use serde_json::{Value, json};

use super::{KEEPS_RUNNING, World, controllers, distance, experiment, experiment_key};
use crate::member::key;

fn endless(_: f64) -> (Option<String>, u8) {
    (None, KEEPS_RUNNING)
}

impl World {
    /// Returns an experiment with three trials that have succeeded and three that run.
    fn in_second_round() -> Self {
        let mut world = Self::new(&experiment());
        world.member.settle();
        while world.node.ran.len() < 3 {
            world.run(distance);
            world.member.settle();
        }
        world.linger();
        assert_eq!(world.count("trialsRunning"), 3);
        world
    }

    /// Lets programs start and stop, but not finish.
    fn linger(&mut self) {
        for _ in 0..5 {
            self.member.clock_offset += 10_000;
            self.member.settle();
            self.run(endless);
        }
        self.member.clock_offset += 10_000;
        self.member.settle();
    }

    fn set(&mut self, field: &str, value: Value) {
        let mut spec: Value =
            self.member.state.tables().objects.get(&experiment_key()).unwrap().spec("it").unwrap();
        spec[field] = value;
        let put = self.put_of(&experiment_key(), &spec);
        self.member.command(Body::PutObject(put)).into_result().unwrap();
    }

    fn put_of(&self, key: &muster_model::ObjectKey, spec: &Value) -> PutObject {
        PutObject {
            key: key.clone(),
            based_on: self.member.state.tables().objects.version(key),
            uid: Uid(format!("of {}", key.name)),
            json: json!({"metadata": {"name": key.name}, "spec": spec}).to_string(),
            held: false,
            quota: None,
            owner: None,
        }
    }

    fn limit_replicas(&mut self, replicas: u64) {
        let quota = Some(Quota { replicas: Some(replicas), ..Quota::default() });
        let put = self.put_of(&key("resourcequotas", "default", "pods"), &json!({}));
        self.member.command(Body::PutObject(PutObject { quota, ..put })).into_result().unwrap();
    }

    fn count(&self, field: &str) -> u64 {
        self.status()[field].as_u64().unwrap_or(0)
    }

    fn jobs_in(&self, phase: JobPhase) -> Vec<String> {
        let state = &self.member.state;
        let jobs = state.tables().jobs.iter();
        let jobs = jobs.filter(|(id, _)| state.status(**id).unwrap().phase == phase);
        jobs.map(|(_, job)| job.key.name.to_string()).collect()
    }
}

#[test]
fn suspended_trials_free_their_room_and_continue_under_another_leader() {
    let mut world = World::in_second_round();
    let running = world.jobs_in(JobPhase::Running);
    world.set("suspend", true.into());
    world.linger();

    assert_eq!(world.last_condition().0, "ExperimentSuspended");
    assert_eq!(world.jobs_in(JobPhase::Suspended), running);
    assert!(!world.run(endless), "nothing is left on the node");
    assert_eq!(world.count("trials"), 6);
    let trial = world.member.status(&key("trials.kubeflow.org", "default", &running[0]));
    let trial: Value = serde_json::from_str(trial.unwrap()).unwrap();
    assert_eq!(trial["conditions"][2]["type"], "Suspended");

    world.member.manager = Manager::new(controllers());
    world.set("suspend", false.into());
    world.linger();
    assert_eq!(world.last_condition().0, "ExperimentRunning");
    assert_eq!(world.jobs_in(JobPhase::Running), running);

    world.finish(distance);
    assert_eq!(world.count("trialsSucceeded"), 12);
    assert!(!world.status().to_string().contains("Suspended"));
}

#[test]
fn an_experiment_is_not_suspended_while_a_trial_runs_that_cannot_be() {
    let mut manifest = experiment();
    let template = &mut manifest["spec"]["trialTemplate"];
    let pod = template["trialSpec"]["spec"]["template"]["spec"].take();
    template["trialSpec"] = json!({"apiVersion": "v1", "kind": "Pod", "spec": pod});
    for (field, kind) in [("successCondition", "Succeeded"), ("failureCondition", "Failed")] {
        let path = format!(r##"status.conditions.#(type=="{kind}")#|#(status=="True")#"##);
        template[field] = path.into();
    }
    let mut world = World::new(&manifest);
    world.linger();
    world.set("suspend", true.into());
    world.linger();

    assert_eq!(world.jobs_in(JobPhase::Running).len(), 3);
    let (reason, message) = world.last_condition();
    assert_eq!(reason, "ExperimentRunning");
    assert!(message.contains("cannot be suspended"), "{message}");

    world.run(distance);
    world.linger();
    assert_eq!(world.last_condition().0, "ExperimentSuspended");
    assert_eq!(world.count("trials"), 3);

    world.set("suspend", false.into());
    world.linger();
    assert_eq!(world.count("trials"), 6);
}

#[test]
fn trials_resume_as_far_as_a_quota_allows() {
    let mut world = World::in_second_round();
    world.set("suspend", true.into());
    world.linger();
    world.limit_replicas(2);
    world.set("suspend", false.into());
    world.linger();

    assert_eq!(world.jobs_in(JobPhase::Running).len(), 2);
    let (_, message) = world.last_condition();
    assert!(message.contains("waits") && message.contains("quota"), "{message}");

    world.limit_replicas(3);
    world.linger();
    world.finish(distance);
    assert_eq!(world.count("trialsSucceeded"), 12);
}

#[test]
fn a_stopped_experiment_keeps_its_results_and_the_job_of_its_best_trial() {
    for is_suspended in [false, true] {
        let mut world = World::in_second_round();
        let best = world.status()["currentOptimalTrial"].clone();
        world.set("suspend", is_suspended.into());
        world.linger();
        world.set("terminate", true.into());
        world.linger();

        let status = world.status();
        assert_eq!(world.last_condition().0, "ExperimentStopped");
        assert_eq!(status["conditions"][2]["type"], "Succeeded");
        assert_eq!(status["currentOptimalTrial"], best);
        assert_eq!(["trialsSucceeded", "trialsKilled"].map(|field| world.count(field)), [3, 3]);
        assert_eq!(json!(world.jobs()), json!([best["bestTrialName"]]));
    }
}

#[test]
fn a_job_that_ends_just_before_the_stop_counts() {
    let mut world = World::in_second_round();
    world.run(distance);
    world.set("terminate", true.into());
    world.linger();
    assert_eq!(["trialsSucceeded", "trials"].map(|field| world.count(field)), [6, 6]);
}

#[test]
fn an_experiment_that_is_stopped_without_a_result_has_failed() {
    let mut world = World::new(&experiment());
    world.linger();
    world.set("terminate", true.into());
    world.linger();
    assert_eq!(world.status()["conditions"][2]["type"], "Failed");
    assert!(world.jobs().is_empty());
}

#[test]
fn after_the_budget_is_lowered_the_running_trials_finish_and_no_others_start() {
    let mut world = World::in_second_round();
    world.set("maxTrialCount", 2.into());
    world.linger();
    assert_eq!(world.last_condition().0, "ExperimentRunning");

    world.finish(distance);
    assert_eq!(world.last_condition().0, "ExperimentMaxTrialsReached");
    assert_eq!(["trialsSucceeded", "trials"].map(|field| world.count(field)), [6, 6]);
}
