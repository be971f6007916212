//! Pipeline runs: the order of steps, failures, retries, caching, deadlines and deletion.

use muster_controllers::{Answer, Controller, Manager, Runs, run_progress};
use muster_kinds::ResourceStatus;
use muster_kinds::pipelines::{RUNS, RunState, RunStatus};
use muster_model::{
    Exit, ExitStatus, HostPathKind, ObjectKey, Rank, ReplicaId, StartFailure, Uid, VolumeSource,
};
use muster_pipelines::TaskState;
use muster_state::{Body, Job, PutObject, Quota, ReplicaReport, ReportReplicas, Reported};
use serde_json::{Value, json};

use crate::member::{Member, key};
use crate::node::{Node, Played};

/// Returns the spec of a run in which `second` takes the output of `first`, which takes the
/// parameter `word`.
pub(crate) fn two_steps() -> Value {
    let task = |input: Value| {
        json!({
            "componentRef": {"name": "echo"},
            "inputs": {"parameters": {"x": input}},
            "cachingOptions": {"enableCache": true},
        })
    };

    let text = json!({"parameterType": "STRING"});
    let container = json!({"image": "python", "command": ["echo", "{{$.inputs.parameters['x']}}"]});
    let pipeline = json!({
        "schemaVersion": "2.1.0",
        "pipelineInfo": {"name": "steps"},
        "deploymentSpec": {"executors": {"echo": {"container": container}}},
        "components": {"echo": {
            "executorLabel": "echo",
            "inputDefinitions": {"parameters": {"x": text}},
            "outputDefinitions": {
                "parameters": {"x": text},
                "artifacts": {"model": {"artifactType": {"schemaTitle": "system.Model"}}},
            },
        }},
        "root": {
            "inputDefinitions": {"parameters": {"word": text}},
            "dag": {"tasks": {
                "first": task(json!({"componentInputParameter": "word"})),
                "second": task(json!({"taskOutputParameter": {"producerTask": "first", "outputParameterKey": "x"}})),
            }},
        },
    });

    json!({"pipelineSpec": pipeline, "parameters": {"word": "a"}})
}

fn argument(job: &Job) -> &str {
    &job.gang.roles[0].pod.containers[0].command[1]
}

/// A step that succeeds and outputs its argument with a `+` appended.
pub(crate) fn echo(job: &Job) -> Played {
    Played { values: vec![("x".into(), format!("{}+", argument(job)))], exit_code: Some(0) }
}

fn second_fails(job: &Job) -> Played {
    if argument(job) == "a+" {
        Played { exit_code: Some(3), ..Played::default() }
    } else {
        echo(job)
    }
}

fn controllers() -> Vec<Box<dyn Controller>> {
    vec![Box::new(Runs::new("/artifacts".into()))]
}

fn run_key(name: &str) -> ObjectKey {
    key(RUNS, "default", name)
}

/// Returns a cluster in which the run `a` has created its first job.
fn start(spec: &Value) -> (Member, Node) {
    let mut member = Member::new(controllers());
    let node = Node::register(&mut member);
    member.apply(&run_key("a"), spec);
    member.settle();
    (member, node)
}

fn status(member: &Member, name: &str) -> RunStatus {
    RunStatus::read(name, member.status(&run_key(name))).unwrap()
}

/// Returns the arguments of the jobs that exist, oldest first.
fn arguments(member: &Member) -> Vec<&str> {
    member.state.tables().jobs.iter().map(|(_, job)| argument(job)).collect()
}

#[test]
fn a_step_starts_after_the_one_whose_output_it_takes() {
    let (mut member, mut node) = start(&two_steps());
    assert_eq!((status(&member, "a").state, arguments(&member)), (RunState::Running, vec!["a"]));
    node.finish(&mut member, echo);
    assert_eq!(
        (status(&member, "a").state, arguments(&member)),
        (RunState::Succeeded, vec!["a", "a+"])
    );
    assert_eq!(member.manager.tracked_objects(), 0, "a finished run needs no cache");
}

#[test]
fn the_pod_of_a_step_has_the_id_and_the_name_of_its_run() {
    let mut spec = two_steps();
    spec["displayName"] = "Nightly run".into();
    let (member, _) = start(&spec);
    let (_, job) = member.state.tables().jobs.iter().next().unwrap();
    let pod = &job.gang.roles[0].pod;
    assert_eq!(pod.labels["pipeline/runid"], "a");
    assert_eq!(pod.annotations["pipelines.kubeflow.org/run_name"], "Nightly run");
}

#[test]
fn no_step_runs_twice_when_the_leader_keeps_changing() {
    let (mut member, mut node) = start(&two_steps());
    while node.advance(&mut member, echo) {
        member.manager = Manager::new(controllers());
        member.settle();
    }
    assert_eq!((status(&member, "a").state, node.ran.len()), (RunState::Succeeded, 2));
}

#[test]
fn a_retry_runs_only_the_step_that_failed() {
    let mut spec = two_steps();
    let (mut member, mut node) = start(&spec);
    node.finish(&mut member, second_fails);
    let failed = status(&member, "a");
    assert_eq!(failed.state, RunState::Failed);
    assert!(failed.error.starts_with("second: ") && failed.error.contains("code 3"), "{failed:?}");

    spec["retries"] = 1.into();
    member.apply(&run_key("a"), &spec);
    node.finish(&mut member, echo);
    let retried = status(&member, "a");
    assert_eq!((retried.state, &*retried.error), (RunState::Succeeded, ""));
    assert_eq!(arguments(&member), ["a", "a+", "a+"]);
}

/// Returns the spec of [`two_steps`] with two ranks in each step.
fn two_ranks() -> Value {
    let settings = json!({"podMetadata": {"annotations": {"muster.dev/world-size": "2"}}});
    let platform = json!({"deploymentSpec": {"executors": {"echo": settings}}});
    let mut spec = two_steps();
    spec["platformSpec"] = json!({"platforms": {"kubernetes": platform}});
    spec
}

/// Lets a rank of the latest job exit by itself.
fn exit_rank(member: &mut Member, rank: u32, code: u8) {
    let (job, _) = member.state.tables().jobs.iter().next_back().unwrap();
    let id = ReplicaId { job: *job, rank: Rank(rank) };
    let replica = member.state.replica(id).unwrap();
    let exit = Exit { status: ExitStatus::Code(code), after_stop: false, message: None };
    let reports = vec![ReplicaReport { id, fence: replica.fence, change: Reported::Exited(exit) }];
    let body = Body::ReportReplicas(ReportReplicas { node: replica.node, reports });
    member.command(body).into_result().unwrap();
    member.settle();
}

#[test]
fn a_rank_that_fails_after_rank_0_has_succeeded_fails_its_step() {
    let mut spec = two_ranks();
    let mut member = Member::new(controllers());
    let mut node = Node::register(&mut member);
    member.apply(&run_key("a"), &spec);
    member.settle();
    for _ in 0..3 {
        node.advance(&mut member, |job| Played { exit_code: None, ..echo(job) });
    }

    exit_rank(&mut member, 0, 0);
    assert_eq!((status(&member, "a").state, arguments(&member)), (RunState::Running, vec!["a"]));
    exit_rank(&mut member, 1, 3);
    node.finish(&mut member, echo);
    let failed = status(&member, "a");
    assert_eq!(failed.state, RunState::Failed);
    assert!(failed.error.starts_with("first: ") && failed.error.contains("code 3"), "{failed:?}");

    spec["retries"] = 1.into();
    member.apply(&run_key("a"), &spec);
    node.finish(&mut member, echo);
    assert_eq!(status(&member, "a").state, RunState::Succeeded);
    assert_eq!(arguments(&member), ["a", "a", "a+"]);
}

/// Starts the latest job, and lets it fail on a broken GPU.
fn fail_with_gpu_fault(member: &mut Member, node: &mut Node) {
    for _ in 0..3 {
        node.advance(member, |_| Played::default());
    }
    let (job, _) = member.state.tables().jobs.iter().next_back().unwrap();
    let id = ReplicaId { job: *job, rank: Rank(0) };
    let replica = member.state.replica(id).unwrap();
    let exit = Exit { status: ExitStatus::Code(1), after_stop: false, message: None };
    let change = Reported::ExitedWithFault { exit, fault: "GPU 0 has reported XID 48".into() };
    let reports = vec![ReplicaReport { id, fence: replica.fence, change }];
    let body = Body::ReportReplicas(ReportReplicas { node: replica.node, reports });
    member.command(body).into_result().unwrap();
    member.settle();
}

#[test]
fn a_step_on_a_broken_gpu_restarts_without_a_retry_policy() {
    let (mut member, mut node) = start(&two_steps());
    fail_with_gpu_fault(&mut member, &mut node);
    node.finish(&mut member, echo);
    assert_eq!(status(&member, "a").state, RunState::Succeeded);
    assert_eq!(arguments(&member), ["a", "a+"]);
}

#[test]
fn a_step_whose_gpus_keep_breaking_is_retried_as_after_a_lost_node() {
    for (policy, expected) in
        [("POLICY_ON_ERROR", RunState::Succeeded), ("POLICY_ON_FAILURE", RunState::Failed)]
    {
        let mut spec = two_steps();
        spec["pipelineSpec"]["root"]["dag"]["tasks"]["first"]["retryPolicy"] =
            json!({"maxRetryCount": 1, "policy": policy});
        let (mut member, mut node) = start(&spec);
        for _ in 0..6 {
            fail_with_gpu_fault(&mut member, &mut node);
        }

        node.finish(&mut member, echo);
        let ended = status(&member, "a");
        assert_eq!(ended.state, expected, "{policy}: {ended:?}");
        assert_eq!(ended.error.contains("XID 48"), expected == RunState::Failed, "{ended:?}");
    }
}

#[test]
fn a_missing_input_artifact_is_explained_in_terms_of_pipelines() {
    let mut spec = two_steps();
    let model =
        json!({"taskOutputArtifact": {"producerTask": "first", "outputArtifactKey": "model"}});
    spec["pipelineSpec"]["root"]["dag"]["tasks"]["second"]["inputs"]["artifacts"] =
        json!({"model": model});
    spec["pipelineSpec"]["components"]["echo"]["inputDefinitions"]["artifacts"] =
        json!({"model": {"artifactType": {"schemaTitle": "system.Model"}, "isOptional": true}});

    // The step's own folder is a hostPath volume, too.
    for (missing_kind, is_input) in
        [(HostPathKind::Any, true), (HostPathKind::DirectoryOrCreate, false)]
    {
        let (mut member, mut node) = start(&spec);
        while arguments(&member).len() < 2 {
            assert!(node.advance(&mut member, echo), "{:?}", status(&member, "a"));
            member.settle();
        }

        // This places the second step, which then fails to prepare.
        node.advance(&mut member, echo);
        let (_, job) = member.state.tables().jobs.iter().next_back().unwrap();
        let missing =
            job.gang.roles[0].pod.volumes.iter().find_map(|volume| match &volume.source {
                VolumeSource::HostPath { path, kind } if *kind == missing_kind => {
                    Some((volume.name.clone(), path.clone()))
                }
                _ => None,
            });

        let (volume, path) = missing.expect("the step has such a volume");
        let id = ReplicaId { job: job.id, rank: Rank(0) };
        let replica = member.state.replica(id).unwrap();
        let node_name = &member.state.node(replica.node).unwrap().name;
        let explanation = format!("its input \"model\" ({path}) is not on node {node_name}.");

        let cause = Some(StartFailure::HostPathMissing { volume, path });
        let failed =
            ExitStatus::StartFailed { reason: "any wording".into(), permanent: true, cause };
        let what = Reported::Exited(Exit { status: failed, after_stop: false, message: None });
        let reports = vec![ReplicaReport { id, fence: replica.fence, change: what }];
        member
            .command(Body::ReportReplicas(ReportReplicas { node: replica.node, reports }))
            .into_result()
            .unwrap();

        node.finish(&mut member, echo);
        let error = status(&member, "a").error;
        assert!(error.contains(if is_input { &*explanation } else { "any wording" }), "{error}");
    }
}

#[test]
fn cached_results_are_reused_only_while_their_files_exist() {
    let (mut member, mut node) = start(&two_steps());
    node.finish(&mut member, echo);

    member.reply = Answer::FilesExist(true);
    member.apply(&run_key("b"), &two_steps());
    node.finish(&mut member, echo);
    let cached = status(&member, "b");
    assert_eq!((cached.state, cached.cached.len(), node.ran.len()), (RunState::Succeeded, 2, 2));

    member.reply = Answer::FilesExist(false);
    member.apply(&run_key("c"), &two_steps());
    node.finish(&mut member, echo);
    let repeated = status(&member, "c");
    assert_eq!(
        (repeated.state, repeated.cached.len(), node.ran.len()),
        (RunState::Succeeded, 0, 4)
    );
}

#[test]
fn a_run_without_the_cache_renews_it_and_old_results_expire() {
    let (mut member, mut node) = start(&two_steps());
    member.reply = Answer::FilesExist(true);
    node.finish(&mut member, echo);
    let mut uncached = two_steps();
    uncached["pipelineSpec"]["root"]["dag"]["tasks"]["first"]["cachingOptions"] = json!({});
    member.apply(&run_key("b"), &uncached);
    node.finish(&mut member, |_| Played {
        values: vec![("x".into(), "new".into())],
        exit_code: Some(0),
    });
    member.clock_offset += 60_000;
    for (name, max_age, expected) in [("c", 100, Some("new")), ("d", 50, None)] {
        let mut spec = two_steps();
        spec["maxCacheAgeSeconds"] = max_age.into();
        member.apply(&run_key(name), &spec);
        node.finish(&mut member, echo);
        let cached = status(&member, name).cached;
        assert_eq!(cached.get("first").map(|result| &*result.files["x"]), expected);
    }
}

#[test]
fn artifacts_and_cached_results_follow_a_moved_root() {
    let (mut member, mut node) = start(&two_steps());
    member.reply = Answer::FilesExist(true);
    node.finish(&mut member, echo);
    let moved = Runs::new("/moved".into()).with_former_roots(vec!["/artifacts".into()]);
    member.manager = Manager::new(vec![Box::new(moved)]);
    member.apply(&run_key("b"), &two_steps());
    node.finish(&mut member, echo);
    assert_eq!(status(&member, "b").cached.len(), 2);
    for name in ["a", "b"] {
        let tasks = run_progress(&member.state, &run_key(name)).unwrap().unwrap().progress.tasks;
        assert!(tasks[0].outputs.artifacts["model"][0].uri.starts_with("/moved/"), "{name}");
    }
}

#[test]
fn terminating_a_run_ends_its_active_job_and_keeps_it() {
    let mut spec = two_steps();
    let (mut member, mut node) = start(&spec);
    spec["terminate"] = true.into();
    member.apply(&run_key("a"), &spec);
    node.finish(&mut member, echo);
    assert_eq!(status(&member, "a").state, RunState::Canceled);
    assert!(arguments(&member) == ["a"] && node.ran.is_empty());
    let tasks = run_progress(&member.state, &run_key("a")).unwrap().unwrap().progress.tasks;
    assert_eq!(tasks[0].state, TaskState::Canceled);
}

fn with_deadline() -> Value {
    let mut spec = two_steps();
    spec["platformSpec"] =
        json!({"platforms": {"kubernetes": {"pipelineConfig": {"activeDeadlineSeconds": 60}}}});
    spec
}

#[test]
fn a_run_fails_at_its_deadline() {
    let (mut member, _) = start(&with_deadline());
    member.clock_offset += 59_000;
    member.settle();
    assert_eq!(status(&member, "a").state, RunState::Running);
    member.clock_offset += 1_000;
    member.settle();
    let status = status(&member, "a");
    assert!(
        status.state == RunState::Failed && status.error.contains("activeDeadlineSeconds"),
        "{status:?}"
    );
    assert_eq!(arguments(&member), ["a"], "the job stays, with its log");
}

#[test]
fn a_step_that_cannot_be_a_job_fails_the_run() {
    let mut spec = two_steps();
    spec["pipelineRoot"] = "relative/path".into();
    let (member, _) = start(&spec);
    let status = status(&member, "a");
    assert_eq!(status.state, RunState::Failed);
    assert!(status.error.starts_with("first: the pipeline root \"relative/path\""), "{status:?}");
}

#[test]
fn a_run_reports_a_full_quota_and_continues_without_it() {
    let mut member = Member::new(controllers());
    let mut node = Node::register(&mut member);
    let quota = key("resourcequotas", "default", "quota");
    let put = PutObject {
        quota: Some(Quota { replicas: Some(0), ..Quota::default() }),
        ..PutObject::new(quota.clone(), Uid("quota".into()), "{}".into())
    };
    member.command(Body::PutObject(put)).into_result().expect("the quota is new");
    member.apply(&run_key("a"), &two_steps());
    node.finish(&mut member, echo);
    let waiting = status(&member, "a");
    assert!(waiting.error.contains("requested: pods=1") && node.ran.is_empty(), "{waiting:?}");

    member.delete(&quota);
    member.clock_offset += 10_000;
    node.finish(&mut member, echo);
    assert_eq!(status(&member, "a").state, RunState::Succeeded);
}

#[test]
fn the_manager_keeps_nothing_of_a_run_that_is_deleted_while_it_runs() {
    let (mut member, _) = start(&with_deadline());
    assert_eq!(member.manager.tracked_objects(), 1);
    assert!(member.manager.wakes_at().is_some());
    member.delete(&run_key("a"));
    member.settle();
    assert_eq!((member.manager.tracked_objects(), member.manager.wakes_at()), (0, None));
    assert!(arguments(&member).is_empty() && member.object_names().is_empty());
}

#[test]
#[ignore = "long: handles 100 MB of manifests"]
fn large_steps_wait_until_others_have_ended() {
    let mut spec = two_steps();
    let pipeline = &mut spec["pipelineSpec"];
    let env = ('A'..='J').map(|name| json!({"name": name, "value": "x".repeat(110_000)}));
    pipeline["deploymentSpec"]["executors"]["echo"]["container"]["env"] = env.collect();
    let tasks = &mut pipeline["root"]["dag"]["tasks"];
    tasks["first"]["cachingOptions"]["enableCache"] = json!(false);
    for number in 0..32 {
        tasks[format!("copy-{number}")] = tasks["first"].clone();
    }

    let (mut member, mut node) = start(&spec);
    assert_eq!(arguments(&member).len(), 31);
    node.finish(&mut member, echo);
    assert_eq!(arguments(&member).len(), 34);
    assert_eq!(status(&member, "a").state, RunState::Succeeded);
}
