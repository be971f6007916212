//! Experiments from the first trial to the best one, on a node whose programs only report a loss.

mod controls;
mod divergence;

use std::collections::BTreeSet;

use muster_controllers::{Answer, Experiments, Manager, Trials};
use muster_kinds::{AdmitContext, Resource, Runtimes};
use muster_model::{JobPhase, Namespace, ObjectKey, Uid};
use muster_state::{Body, DeleteObject, Job, PutObject};
use serde_json::{Value, json};

use crate::member::{Member, key};
use crate::node::{Node, Played};

/// A cluster with one node.
struct World {
    member: Member,
    node: Node,
}

fn controllers() -> Vec<Box<dyn muster_controllers::Controller>> {
    vec![Box::new(Experiments::default()), Box::new(Trials)]
}

fn experiment() -> Value {
    json!({
        "apiVersion": "kubeflow.org/v1beta1", "kind": "Experiment",
        "metadata": {"name": "lr", "labels": {"team": "a"}},
        "spec": {
            "objective": {"type": "minimize", "objectiveMetricName": "loss", "additionalMetricNames": ["steps"]},
            "algorithm": {"algorithmName": "random"},
            "parallelTrialCount": 3, "maxTrialCount": 12, "maxFailedTrialCount": 3,
            "parameters": [{"name": "lr", "parameterType": "double", "feasibleSpace": {"min": "0.01", "max": "0.05"}}],
            "trialTemplate": {
                "primaryContainerName": "main",
                "trialParameters": [{"name": "rate", "reference": "lr"}],
                "trialSpec": {"apiVersion": "batch/v1", "kind": "Job", "spec": {"backoffLimit": 0, "template": {"spec": {
                    "restartPolicy": "Never",
                    "containers": [{"name": "main", "image": "python", "command": ["train", "${trialParameters.rate}"]}],
                }}}},
            },
        },
    })
}

/// Returns the spec of [`experiment`] with the defaults that admission adds.
pub(crate) fn admitted_spec() -> Value {
    let world = World::new(&experiment());
    let stored = world.member.state.tables().objects.get(&experiment_key());
    stored.and_then(|object| object.spec(&object.uid).ok()).expect("the experiment is stored")
}

/// Maps a learning rate to the loss that the program reports, if any, and its exit code.
type Program = fn(f64) -> (Option<String>, u8);
/// The exit code that stands for a program that keeps running.
const KEEPS_RUNNING: u8 = 255;

std::thread_local! {
    /// The rate of the trial that does not end.
    static SLOW_RATE: std::cell::Cell<f64> = const { std::cell::Cell::new(0.0) };
}

fn distance(rate: f64) -> (Option<String>, u8) {
    (Some((rate - 0.03).abs().to_string()), 0)
}

fn experiment_key() -> ObjectKey {
    key("experiments.kubeflow.org", "default", "lr")
}

impl World {
    fn new(experiment: &Value) -> Self {
        let mut member = Member::new(controllers());
        let node = Node::register(&mut member);
        let mut world = Self { member, node };
        world.put(experiment);
        world
    }

    fn put(&mut self, experiment: &Value) {
        let context = AdmitContext {
            serving_runtimes: Default::default(),
            pod_groups: [].into(),
            pod_defaults: Vec::new(),
            namespace: Namespace::default_namespace(),
            name_suffix: String::new(),
            runtimes: Runtimes::shipped(),
            services: ["algorithm/ours".to_owned()].into(),
        };
        let resource = Resource::of_manifest(experiment).expect("it is known");
        let accepted = resource.admit(experiment, &context).expect("it is right");
        let name = experiment["metadata"]["name"].as_str().expect("it has one");
        let key = ObjectKey { name: name.into(), ..experiment_key() };
        let put = PutObject {
            based_on: self.member.state.tables().objects.version(&key),
            ..PutObject::new(key, Uid(format!("of {name}")), accepted.manifest().to_string())
        };
        self.member.command(Body::PutObject(put)).into_result().expect("it is up to date");
    }

    fn status(&self) -> Value {
        let object =
            self.member.state.tables().objects.get(&experiment_key()).expect("it is there");
        serde_json::from_str(object.status.as_deref().expect("it has a status")).expect("in JSON")
    }

    /// Returns the reason and the message of the last condition.
    fn last_condition(&self) -> (String, String) {
        let status = self.status();
        let last = status["conditions"].as_array().and_then(|all| all.last()).expect("it has some");
        (last["reason"].as_str().unwrap().into(), last["message"].as_str().unwrap().into())
    }

    fn trials(&self) -> Vec<ObjectKey> {
        let all = self.member.state.tables().objects.iter();
        all.filter(|(key, _)| key.resource == "trials.kubeflow.org")
            .map(|(key, _)| key.clone())
            .collect()
    }

    fn jobs(&self) -> Vec<String> {
        self.member.state.tables().jobs.iter().map(|(_, job)| job.key.name.to_string()).collect()
    }

    /// Places the waiting jobs and advances each program by one phase.
    fn run(&mut self, program: Program) -> bool {
        self.node.advance(&mut self.member, |job| play(program, job))
    }

    /// Runs until nothing is left to do.
    fn finish(&mut self, program: Program) {
        self.node.finish(&mut self.member, |job| play(program, job));
    }
}

fn play(program: Program, job: &Job) -> Played {
    let (loss, code) = program(job.gang.roles[0].pod.containers[0].command[1].parse().unwrap());
    let values = loss.map(|loss| ("loss".into(), loss)).into_iter().collect();
    Played { values, exit_code: (code != KEEPS_RUNNING).then_some(code) }
}

#[test]
fn an_experiment_ends_with_its_best_trial() {
    let mut world = World::new(&experiment());
    world.member.settle();
    assert_eq!(world.trials().len(), 3);
    world.finish(distance);

    let status = world.status();
    assert_eq!(world.last_condition().0, "ExperimentMaxTrialsReached");
    assert_eq!((&status["trials"], &status["trialsSucceeded"]), (&json!(12), &json!(12)));
    assert_eq!(world.node.ran.len(), 12);

    let best = &status["currentOptimalTrial"];
    let metric = &best["observation"]["metrics"][0];
    let rate: f64 = best["parameterAssignments"][0]["value"].as_str().unwrap().parse().unwrap();
    assert_eq!(metric["min"], distance(rate).0.unwrap());
    assert_eq!(best["observation"]["metrics"][1]["latest"], "unavailable");
    assert_eq!(json!(world.jobs()), json!([best["bestTrialName"]]), "only the best keeps its job");

    let types: Vec<&str> = status["conditions"]
        .as_array()
        .unwrap()
        .iter()
        .map(|condition| condition["type"].as_str().unwrap())
        .collect();
    assert_eq!(types, ["Created", "Running", "Succeeded"]);

    let trial = world.member.state.tables().objects.get(&world.trials()[0]).unwrap();
    let object: Value = serde_json::from_str(&trial.json).unwrap();
    let labels = json!({"team": "a", "katib.kubeflow.org/experiment": "lr"});
    assert_eq!(object["metadata"]["labels"], labels);

    let suggestion = key("suggestions.kubeflow.org", "default", "lr");
    let suggestion = world.member.state.tables().objects.get(&suggestion).expect("it is there");
    assert!(suggestion.status.as_deref().unwrap().contains("\"suggestionCount\":12"));
}

#[test]
fn the_manager_keeps_nothing_of_a_finished_or_deleted_experiment() {
    let mut world = World::new(&experiment());
    world.finish(distance);
    assert_eq!(world.member.manager.tracked_objects(), 0);

    let mut world = World::new(&experiment());
    world.member.settle();
    assert_eq!(world.member.manager.tracked_objects(), 4, "the experiment and three trials");
    world.member.delete(&experiment_key());
    world.member.settle();
    assert_eq!(
        (world.member.manager.tracked_objects(), world.member.manager.wakes_at()),
        (0, None)
    );
}

#[test]
fn an_experiment_learns_from_earlier_ones() {
    let mut world = World::new(&experiment());
    world.finish(distance);
    let mut second = experiment();
    second["metadata"]["name"] = "second".into();
    second["metadata"]["annotations"] = json!({"muster.dev/learn-from": "lr"});
    second["spec"]["algorithm"]["algorithmName"] = "tpe".into();
    // All trials start at once, so the experiment has no results of its own.
    second["spec"]["parallelTrialCount"] = 12.into();
    world.put(&second);
    world.member.settle();
    let jobs = world.member.state.tables().jobs.iter();
    let rates =
        jobs.filter(|(_, job)| job.key.name.as_str().starts_with("second-")).map(|(_, job)| {
            job.gang.roles[0].pod.containers[0].command[1].parse::<f64>().expect("a number")
        });
    let rates: Vec<f64> = rates.collect();
    let near = rates.iter().filter(|rate| (*rate - 0.03).abs() < 0.01).count();
    // By chance half of them would be.
    assert!(rates.len() == 12 && near >= 9, "{rates:?}");
}

#[test]
fn a_goal_ends_it_at_once_and_what_is_no_number_is_never_the_best() {
    let mut manifest = experiment();
    manifest["spec"]["objective"]["goal"] = json!(0.02);
    let mut world = World::new(&manifest);
    world.finish(distance);
    assert_eq!(world.last_condition().0, "ExperimentGoalReached");
    assert!(world.trials().len() <= 3, "every rate is near enough");

    // Active trials keep running, unless the annotation says otherwise.
    for (stops, running, killed) in [("false", 1, 0), ("true", 0, 1)] {
        manifest["metadata"]["annotations"] = json!({"muster.dev/stop-at-goal": stops});
        let mut world = World::new(&manifest);
        world.member.settle();
        let slow = world.member.state.tables().jobs.iter().next().expect("it runs").1;
        let rate = &slow.gang.roles[0].pod.containers[0].command[1];
        SLOW_RATE.set(rate.parse().expect("a number"));
        for _ in 0..20 {
            world.run(
                |rate| if rate == SLOW_RATE.get() { (None, KEEPS_RUNNING) } else { distance(rate) },
            );
            world.member.settle();
        }
        let status = world.status();
        let count = |name: &str| status[name].as_u64().unwrap_or(0);
        assert_eq!((count("trialsRunning"), count("trialsKilled")), (running, killed), "{status}");
    }

    manifest["spec"]["maxFailedTrialCount"] = Value::Null;
    let mut world = World::new(&manifest);
    world.finish(|_| (Some("nan".into()), 0));
    let status = world.status();
    let (reason, message) = world.last_condition();
    assert_eq!(reason, "ExperimentFailed");
    assert!(message.ends_with("the last value of loss is nan"), "{message}");
    assert!(status["firstFailure"].is_string());
    assert_eq!((&status["trialMetricsUnavailable"], world.jobs().len()), (&json!(12), 12));
    assert_eq!(status["currentOptimalTrial"]["bestTrialName"], Value::Null);
}

#[test]
fn a_text_is_a_result() {
    let mut world = World::new(&experiment());
    world.finish(|_| (Some("Genotype(normal=[])".into()), 0));
    let status = world.status();
    assert_eq!((&status["trialsSucceeded"], world.jobs().len()), (&json!(12), 1));
    let metric = &status["currentOptimalTrial"]["observation"]["metrics"][0];
    assert_eq!(metric["latest"], "Genotype(normal=[])");
}

#[test]
fn a_trial_of_pbt_finds_the_job_of_its_parent_and_old_jobs_go() {
    let mut manifest = experiment();
    manifest["spec"]["maxTrialCount"] = json!(40);
    manifest["spec"]["algorithm"] = json!({"algorithmName": "pbt", "algorithmSettings": [
        {"name": "suggestion_trial_dir", "value": "/state"},
        {"name": "n_population", "value": "5"},
        {"name": "truncation_threshold", "value": "0.4"},
    ]});
    let mut world = World::new(&manifest);
    let mut children = BTreeSet::new();
    world.member.settle();
    while world.run(distance) {
        world.member.settle();
        let state = &world.member.state;
        for (id, job) in state.tables().jobs.iter() {
            let pod = &job.gang.roles[0].pod;
            assert_eq!(pod.trial_folder(), Some("/state"));
            let is_active = state.status(*id).is_some_and(|status| !status.phase.is_final());
            if let Some(parent) = pod.options().parent_job()
                && is_active
            {
                assert!(state.job_by_uid(&Uid(parent.into())).is_some(), "{}", job.key);
                children.insert(*id);
            }
        }
    }
    assert_eq!(children.len(), 35);
    assert!(world.jobs().len() <= 16, "{:?}", world.jobs());
}

#[test]
fn failures_are_counted_and_the_last_one_is_told() {
    let mut world = World::new(&experiment());
    world.finish(|_| (None, 3));
    let (reason, message) = world.last_condition();
    assert_eq!(reason, "ExperimentFailed");
    assert!(message.contains("max failed count has reached. The last: lr-"), "{message}");
    assert!(message.contains("Trial has failed"), "{message}");
    let failed = world.status()["trialsFailed"].as_u64().unwrap();
    assert!((3..=5).contains(&failed), "{failed}");
}

#[test]
fn a_budget_can_grow_and_shrink() {
    let mut manifest = experiment();
    manifest["spec"]["resumePolicy"] = json!("LongRunning");
    let mut world = World::new(&manifest);
    world.finish(distance);
    manifest["spec"]["maxTrialCount"] = json!(15);
    world.put(&manifest);
    world.finish(distance);
    let status = world.status();
    assert_eq!(status["trialsSucceeded"], 15);
    assert!(status["conditions"].to_string().contains("ExperimentRestarting"));
    assert_eq!(world.node.ran.iter().collect::<BTreeSet<_>>().len(), 15, "no trial ran twice");

    let mut manifest = experiment();
    let mut world = World::new(&manifest);
    world.member.settle();
    manifest["spec"]["parallelTrialCount"] = json!(1);
    world.put(&manifest);
    world.member.settle();
    assert_eq!((world.trials().len(), world.member.state.tables().jobs.len()), (1, 1));
    world.finish(distance);
    assert_eq!(world.status()["trialsSucceeded"], 12);
}

#[test]
fn a_trial_that_gets_nowhere_is_stopped_while_it_runs() {
    let mut manifest = experiment();
    manifest["spec"]["resumePolicy"] = json!("LongRunning");
    manifest["spec"]["maxFailedTrialCount"] = Value::Null;
    manifest["spec"]["maxTrialCount"] = json!(3);
    manifest["spec"]["earlyStopping"] = json!({
        "algorithmName": "medianstop",
        "algorithmSettings": [{"name": "start_step", "value": "1"}],
    });
    let mut world = World::new(&manifest);
    world.finish(distance);
    manifest["spec"]["maxTrialCount"] = json!(4);
    world.put(&manifest);
    world.finish(|_| (Some("9".into()), KEEPS_RUNNING));
    let status = world.status();
    assert_eq!((&status["trialsSucceeded"], &status["trialsEarlyStopped"]), (&json!(3), &json!(1)));
    assert_eq!(world.jobs().len(), 1);
    let trials = world.trials().into_iter();
    let states = trials.map(|key| world.member.state.tables().objects.get(&key).unwrap());
    let stopped = states.filter(|trial| trial.phase == "EarlyStopped");
    let [stopped] = &stopped.collect::<Vec<_>>()[..] else { panic!("one was stopped") };
    let status_text = stopped.status.as_deref().unwrap();
    assert!(
        status_text.contains("best value after 1 reports is 9; the median of 3 other trials"),
        "{status_text}"
    );
}

#[test]
fn trials_without_retain_keep_the_jobs_that_hold_last_copies() {
    let mut world = World::new(&experiment());
    world.member.has_last_copies = true;
    world.finish(distance);
    assert_eq!((&world.status()["trialsSucceeded"], world.jobs().len()), (&json!(12), 12));

    world.member.has_last_copies = false;
    world.member.settle();
    assert_eq!(world.jobs().len(), 1, "the best trial keeps its job");
}

#[test]
fn a_diverged_trial_is_stopped_and_its_retained_job_stays() {
    let mut manifest = experiment();
    manifest["spec"]["trialTemplate"]["retain"] = json!(true);
    manifest["spec"]["earlyStopping"] = json!({"algorithmName": "asha"});
    let mut world = World::new(&manifest);
    world.finish(|_| (Some("nan".into()), KEEPS_RUNNING));
    assert_eq!((&world.status()["trialsEarlyStopped"], world.jobs().len()), (&json!(12), 12));
}

#[test]
fn a_service_is_asked_for_what_it_suggests_and_its_silence_is_told() {
    let mut manifest = experiment();
    manifest["spec"]["algorithm"]["algorithmName"] = json!("ours");
    manifest["spec"]["maxTrialCount"] = json!(3);
    let mut world = World::new(&manifest);

    let config = json!({"runtime": {"suggestions": [
        {"algorithmName": "random", "image": "none"}, {"algorithmName": "ours", "endpoint": "h:1"},
    ]}});
    let put = PutObject::new(
        key("configmaps", "kubeflow", "katib-config"),
        Uid("c".into()),
        json!({"data": {"katib-config.yaml": config.to_string()}}).to_string(),
    );
    world.member.command(Body::PutObject(put)).into_result().unwrap();

    world.member.reply = Answer::Unavailable("nobody listens".into());
    world.member.settle();
    assert!(
        world.last_condition().1.ends_with("and waits: nobody listens"),
        "{:?}",
        world.last_condition()
    );
    assert_eq!(world.status()["waitingFor"], "nobody listens");

    let proposal = |rate: &str| muster_controllers::Proposal {
        name: String::new(),
        assignments: [("lr".to_owned(), rate.to_owned())].into(),
        labels: [].into(),
    };

    let trials = ["0.01", "0.02", "0.03"].map(proposal).to_vec();
    let reply = muster_controllers::Reply::Suggested { trials, settings: Vec::new() };
    world.member.reply = Answer::Suggestions(reply);
    world.member.clock_offset += 10_000;
    world.finish(distance);

    let status = world.status();
    assert_eq!(
        (&status["trialsSucceeded"], &*world.last_condition().0),
        (&json!(3), "ExperimentMaxTrialsReached")
    );
    assert_eq!(status["currentOptimalTrial"]["parameterAssignments"][0]["value"], "0.03");
}

#[test]
fn a_leader_that_is_followed_by_another_loses_no_trial_and_runs_none_twice() {
    let mut manifest = experiment();
    manifest["spec"]["algorithm"]["algorithmName"] = json!("tpe");
    let mut calm = World::new(&manifest);
    calm.finish(distance);

    let mut world = World::new(&manifest);
    for step in 0_u32.. {
        // The leader dies after performing some of its tasks.
        let now = world.member.now();
        world.member.manager = Manager::new(controllers());
        world.member.manager.observe(&world.member.state);
        let tasks = world.member.manager.work(&world.member.state, now);
        let all = tasks.len();
        let some = tasks.len().div_ceil(2 + step as usize % 2);
        for task in tasks.into_iter().take(some) {
            if let muster_controllers::Task::Submit { body, .. } = task {
                let _ = world.member.command(*body);
            }
        }

        if !world.run(distance) && all == 0 {
            break;
        }
        assert!(step < 2_000, "it does not come to an end");
    }

    assert_eq!(world.status()["trialsSucceeded"], 12);
    assert_eq!(world.node.ran.len(), 12);
    assert_eq!(world.node.ran.iter().collect::<BTreeSet<_>>().len(), 12);
    let names = |world: &World| world.node.ran.iter().cloned().collect::<BTreeSet<_>>();
    assert_eq!(names(&world), names(&calm), "names do not depend on who leads");
}

#[test]
fn a_job_that_somebody_deletes_kills_its_trial_and_a_retained_one_stays() {
    let mut manifest = experiment();
    manifest["spec"]["trialTemplate"]["retain"] = json!(true);
    let mut world = World::new(&manifest);
    world.member.settle();
    let (id, _) = world.member.state.tables().jobs.iter().next().unwrap();
    let job = muster_state::Owned::Job(*id);
    world.member.command(Body::DeleteAll(vec![job])).into_result().unwrap();
    world.finish(distance);
    let status = world.status();
    assert_eq!((&status["trialsKilled"], &status["trialsSucceeded"]), (&json!(1), &json!(11)));
    let owned = world.member.state.tables().statuses.iter();
    assert_eq!(owned.filter(|(_, status)| status.phase == JobPhase::Succeeded).count(), 11);
    // Everything is deleted with the experiment.
    let delete =
        DeleteObject { key: experiment_key(), uid: None, unchanged_since: None, released: false };
    world.member.command(Body::DeleteObject(delete)).into_result().unwrap();
    world.finish(distance);
    let tables = world.member.state.tables();
    assert_eq!((tables.objects.len(), tables.jobs.len(), tables.metrics.len()), (0, 0, 0));
}

#[test]
fn the_experiment_says_why_its_trials_do_not_run() {
    let mut manifest = experiment();
    let template = manifest["spec"]["trialTemplate"].as_object_mut().unwrap();
    let job = template.remove("trialSpec").unwrap();
    template.insert(
        "configMap".into(),
        json!({"configMapName": "t", "configMapNamespace": "default", "templatePath": "job.yaml"}),
    );
    template.insert("successCondition".into(), json!("status.conditions.#(type==\"Complete\")"));
    template.insert("failureCondition".into(), json!("status.conditions.#(type==\"Failed\")"));

    let mut world = World::new(&manifest);
    world.member.settle();
    let (reason, message) = world.last_condition();
    assert_eq!((&*reason, world.trials().len()), ("ExperimentRunning", 0));
    assert!(message.contains("ConfigMap default/t does not exist"), "{message}");

    let put = |text: String, based_on| PutObject {
        key: key("configmaps", "default", "t"),
        based_on,
        uid: Uid("t".into()),
        json: json!({"metadata": {"name": "t"}, "data": {"job.yaml": text}}).to_string(),
        held: false,
        quota: None,
        owner: None,
    };

    let wrong =
        job.to_string().replace("\"restartPolicy\":\"Never\"", "\"restartPolicy\":\"Sometimes\"");
    world.member.command(Body::PutObject(put(wrong, None))).into_result().unwrap();
    world.member.clock_offset += 10_000;
    world.member.settle();
    assert!(
        world.last_condition().1.contains("spec.template.spec.restartPolicy"),
        "{:?}",
        world.last_condition()
    );

    let version = world.member.state.tables().objects.version(&key("configmaps", "default", "t"));
    let other_name = job.to_string().replace(".rate}", ".momentum}");
    world.member.command(Body::PutObject(put(other_name, version))).into_result().unwrap();
    world.member.clock_offset += 10_000;
    world.member.settle();
    assert!(world.last_condition().1.ends_with("momentum}, which is not in trialParameters"));

    let version = world.member.state.tables().objects.version(&key("configmaps", "default", "t"));
    world.member.command(Body::PutObject(put(job.to_string(), version))).into_result().unwrap();
    world.member.clock_offset += 10_000;
    world.finish(distance);
    assert_eq!(world.status()["trialsSucceeded"], 12);
}

#[test]
fn a_trial_waits_while_a_quota_is_full_and_the_experiment_tells() {
    let mut world = World::new(&experiment());
    let quota = PutObject {
        quota: Some(muster_state::Quota { replicas: Some(2), ..muster_state::Quota::default() }),
        ..PutObject::new(key("resourcequotas", "default", "q"), Uid("q".into()), "{}".into())
    };
    world.member.command(Body::PutObject(quota)).into_result().unwrap();
    world.member.settle();
    assert_eq!(world.member.state.tables().jobs.len(), 2);
    let (_, message) = world.last_condition();
    assert!(message.contains("requested: pods=1"), "{message}");
    for _ in 0..20 {
        world.finish(distance);
        world.member.clock_offset += 10_000;
    }
    assert_eq!(world.status()["trialsSucceeded"], 12);
}

#[test]
#[ignore = "long: handles 100 MB of manifests"]
fn a_large_template_limits_the_parallel_trials() {
    let mut large = experiment();
    large["spec"]["parallelTrialCount"] = json!(1000);
    large["spec"]["maxTrialCount"] = json!(1000);
    let job = &mut large["spec"]["trialTemplate"]["trialSpec"];
    job["metadata"] = json!({"annotations": {"note": "x".repeat(250_000)}});
    let env = ["A", "B", "C"].map(|name| json!({"name": name, "value": "x".repeat(300_000)}));
    job["spec"]["template"]["spec"]["containers"][0]["env"] = json!(env);

    let mut world = World::new(&large);
    world.member.settle();
    assert_eq!(world.jobs().len(), 29);
    let (_, message) = world.last_condition();
    assert!(message.contains("29 parallel trials with a template of"), "{message}");
}

#[test]
#[ignore = "long: runs 470 trials"]
fn a_stored_experiment_over_the_limit_of_all_trials_fails_for_good_and_keeps_its_best_trial() {
    let mut large = experiment();
    large["spec"]["parallelTrialCount"] = json!(100);
    large["spec"]["maxTrialCount"] = json!(470);
    large["spec"]["resumePolicy"] = json!("LongRunning");
    let mut world = World::new(&large);
    world.member.settle();
    world.finish(distance);
    let best = world.status()["currentOptimalTrial"].clone();

    // Enlarging the template afterwards saves the memory of the trials.
    large["spec"]["maxTrialCount"] = json!(1000);
    let job = &mut large["spec"]["trialTemplate"]["trialSpec"];
    job["metadata"] = json!({"annotations": {"note": "x".repeat(250_000)}});
    let env = ["A", "B", "C"].map(|name| json!({"name": name, "value": "x".repeat(300_000)}));
    job["spec"]["template"]["spec"]["containers"][0]["env"] = json!(env);
    world.put(&large);
    world.member.settle();

    let (reason, message) = world.last_condition();
    assert_eq!(reason, "ExperimentFailed");
    assert!(message.contains("466 trials with a template of"), "{message}");
    assert_eq!(world.trials().len(), 470);
    assert_eq!(world.status()["currentOptimalTrial"], best);
}

#[test]
fn a_search_from_the_command_line_ends_early_only_if_its_trials_report_a_similar_name() {
    let silent: Program = |_| (None, 0);
    let diverging: Program = |_| (Some("nan".into()), 0);
    let failing: Program = |_| (None, 1);
    let of_command = json!({"muster.dev/origin": muster_model::JobOrigin::COMMAND_LINE});
    let training = Some(("error", 2));
    for (annotations, program, curve, trials, warns) in [
        (&of_command, silent, Some(("Loss", 1)), 3, false),
        // This may evaluate only promising models.
        (&of_command, silent, training, 12, true),
        (&of_command, silent, None, 12, false),
        (&of_command, diverging, training, 12, false),
        (&of_command, failing, training, 12, false),
        (&json!({}), silent, training, 12, false),
    ] {
        let mut manifest = experiment();
        let template = &mut manifest["spec"]["trialTemplate"]["trialSpec"]["spec"]["template"];
        template["metadata"]["annotations"] = annotations.clone();
        manifest["spec"]["maxFailedTrialCount"] = Value::Null;
        let mut world = World::new(&manifest);
        world.node.curve = curve;
        world.finish(program);
        assert_eq!(world.last_condition().0, "ExperimentFailed");
        assert_eq!(world.status()["trials"], trials, "{curve:?}");
        let warnings = world.status()["warnings"].to_string();
        assert_eq!(warnings.contains("none has reported loss"), warns, "{curve:?}: {warnings}");
    }
}
