//! Restarts of programs whose checkpoints Muster does not know.

use muster_model::annotations::{FOLDER, ORIGIN, RESTART_ARGS};
use muster_model::{
    Ack, CheckpointId, ConditionType, ExitStatus, JobId, JobOrigin, JobPhase, MergeOrder,
    MergeTask, Millis, Rank, ReplicaId, RestartPolicy, SetAside, Shards, TrainingReport,
    TrainingStep,
};
use muster_state::{Order, Reported};

use crate::world::{Shape, World};

const COMMAND_LINE: (&str, &str) = (ORIGIN, JobOrigin::COMMAND_LINE);

/// What an agent is told about a start.
#[derive(Debug, Default, PartialEq)]
struct Start {
    arguments: Vec<String>,
    set_aside: Option<SetAside>,
}

fn submit(shape: &Shape, annotations: &[(&str, &str)]) -> (World, ReplicaId) {
    let mut world = World::with_nodes(&[1]);
    let mut create = world.new_job("train", shape);
    for (key, value) in annotations {
        create.gang.roles[0].pod.annotations.insert((*key).to_owned(), (*value).to_owned());
    }
    let job = world.submit_job(create).unwrap();
    (world, ReplicaId { job, rank: Rank(0) })
}

fn single() -> Shape {
    Shape { restart: RestartPolicy::ExitCode, ..Shape::ddp(0) }
}

/// Lets a replica that is about to start do so, and returns how it started.
#[track_caller]
fn start(world: &mut World, id: ReplicaId) -> Start {
    world.plan();
    let (_, ordered) = world.state.order(id).unwrap();
    let Order::Prepare(spec) = ordered.order else { panic!("{ordered:?}") };
    world.settle();

    let mut pod = spec.role.pod;
    let set_aside = SetAside::take_from(&mut pod.annotations).unwrap();
    Start { arguments: pod.main_container().args.clone(), set_aside }
}

pub(crate) fn suspend_and_resume(world: &mut World) {
    world.suspend("train", true).unwrap();
    world.settle();
    world.advance(Millis(1000));
    world.suspend("train", false).unwrap();
}

fn report(world: &mut World, id: ReplicaId, report: TrainingReport) {
    let replica = world.state.replica(id).unwrap().clone();
    world.report(replica.node, id, replica.fence, Reported::Training(Box::new(report)));
}

/// Ends each of up to 30 generations after `seconds`, and returns how many ran if the job failed.
fn runs_until_failure(
    world: &mut World,
    id: ReplicaId,
    seconds: u64,
    end: impl Fn(&mut World, u64) -> ExitStatus,
) -> Option<u64> {
    for run in 1..=30 {
        world.settle();
        world.advance(Millis::from_secs(seconds));
        let status = end(world, run);
        world.end(id, status);
        if world.phase(id.job) == Some(JobPhase::Failed) {
            return Some(run);
        }
        world.advance(world.policy.restarts.backoff_cap);
    }
    None
}

fn restart_message(world: &World, job: JobId) -> String {
    world.message(job, ConditionType::Restarting)
}

#[test]
fn restart_arguments_apply_after_a_kill_a_suspension_and_a_drain() {
    let resuming = Start { arguments: vec!["--from".into(), "a b".into()], set_aside: None };
    let (mut world, id) = submit(&single(), &[(RESTART_ARGS, "--from 'a b'")]);
    assert_eq!(start(&mut world, id), Start::default());

    world.end(id, ExitStatus::Signal(9));
    assert!(!restart_message(&world, id.job).contains("knows no checkpoint"));
    assert_eq!(start(&mut world, id), resuming);

    suspend_and_resume(&mut world);
    assert_eq!(start(&mut world, id), resuming);

    let node = world.state.replica(id).unwrap().node;
    world.cordon(node, true).unwrap();
    world.evict(id.job, node, None).unwrap();
    world.settle();
    world.cordon(node, false).unwrap();
    assert_eq!(start(&mut world, id), resuming);
}

/// Returns the tasks of a gang on nodes with agents of these versions, at its first two starts.
fn merge_tasks() -> [Vec<Option<MergeTask>>; 2] {
    let mut world = World::with_nodes(&[1, 1]);

    let mut create = world.new_job("train", &Shape::ddp(1));
    for role in &mut create.gang.roles {
        role.pod.annotations.insert(FOLDER.to_owned(), format!("sha256:{}", "0".repeat(64)));
    }
    let job = world.submit_job(create).unwrap();

    [(); 2].map(|()| {
        world.plan();
        let mut tasks = Vec::new();
        for rank in [Rank(0), Rank(1)] {
            let (_, ordered) = world.state.order(ReplicaId { job, rank }).unwrap();
            let Order::Prepare(mut spec) = ordered.order else { panic!("{ordered:?}") };
            let order = MergeOrder::take_from(&mut spec.role.pod.annotations).unwrap();
            tasks.push(order.map(|order| order.task));
        }
        world.settle();
        suspend_and_resume(&mut world);
        tasks
    })
}

#[test]
fn the_node_of_rank_0_collects_the_copies_of_a_folder_at_a_restart() {
    let [first, second] = merge_tasks();
    assert_eq!(first, [Some(MergeTask::Record), Some(MergeTask::Record)]);
    let [Some(MergeTask::Collect { members, .. }), Some(MergeTask::Receive(source))] = &second[..]
    else {
        panic!("{second:?}")
    };
    assert!(members.len() == 1 && members[0] != *source, "{second:?}");
}

#[test]
fn a_program_that_never_ran_gets_no_restart_arguments() {
    let (mut world, id) = submit(&single(), &[(RESTART_ARGS, "--resume")]);
    world.plan();
    world.end(id, ExitStatus::Lost);

    assert_eq!(start(&mut world, id), Start::default());
}

#[test]
fn only_an_index_that_has_run_before_gets_restart_arguments() {
    let (mut world, first) = submit(&Shape::array(2, 1), &[(RESTART_ARGS, "--resume")]);
    assert_eq!(start(&mut world, first), Start::default());

    suspend_and_resume(&mut world);
    assert_eq!(start(&mut world, first).arguments, ["--resume"]);

    world.end(first, ExitStatus::Code(0));
    assert_eq!(start(&mut world, ReplicaId { rank: Rank(1), ..first }), Start::default());
}

#[test]
fn files_must_be_set_aside_unless_somebody_asked_for_the_start() {
    for annotations in [&[COMMAND_LINE][..], &[]] {
        let (mut world, id) = submit(&single(), annotations);
        assert_eq!(start(&mut world, id), Start::default());
        let since = world.now;

        world.advance(Millis(5000));
        world.end(id, ExitStatus::Signal(9));
        assert!(restart_message(&world, id.job).contains("Muster knows no checkpoint"));
        let order = SetAside { since, is_required: true, is_resumed: false };
        assert_eq!(start(&mut world, id).set_aside, Some(order));

        suspend_and_resume(&mut world);
        assert_eq!(start(&mut world, id).set_aside, Some(SetAside { is_required: false, ..order }));
    }
}

#[test]
fn nothing_is_set_aside_for_a_job_with_a_committed_checkpoint() {
    let (mut world, id) = submit(&single(), &[COMMAND_LINE]);
    start(&mut world, id);
    let generation = world.state.gang(id.job).unwrap().generation;
    let checkpoint = CheckpointId::new(generation, TrainingStep(1));
    let saved = Some(Ack { checkpoint, shards: Ok(Shards { count: 1, bytes: 1, digest: 1 }) });
    report(&mut world, id, TrainingReport { saved, ..TrainingReport::default() });

    world.end(id, ExitStatus::Signal(9));
    assert!(!restart_message(&world, id.job).contains("knows no checkpoint"));
    assert_eq!(start(&mut world, id), Start::default());
}

#[test]
fn kills_without_progress_are_limited() {
    let with_arguments = [COMMAND_LINE, (RESTART_ARGS, "")];
    for (annotations, seconds, status, expected) in [
        (&[][..], 5, ExitStatus::Signal(9), Some(10)),
        (&[], 60, ExitStatus::Signal(9), None),
        (&[], 5, ExitStatus::Lost, None),
        (&[COMMAND_LINE], 5, ExitStatus::Signal(9), Some(10)),
        (&[COMMAND_LINE], 60, ExitStatus::Signal(9), Some(20)),
        (&[COMMAND_LINE], 600, ExitStatus::Signal(9), None),
        (&with_arguments, 60, ExitStatus::Signal(9), None),
    ] {
        let (mut world, id) = submit(&single(), annotations);
        let runs = runs_until_failure(&mut world, id, seconds, |_, _| status.clone());

        assert_eq!(runs, expected, "{annotations:?}, {seconds} s, {status}");
        let message = world.message(id.job, ConditionType::Failed);
        assert_eq!(message.contains("without progress"), expected.is_some(), "{message}");
    }
}

#[test]
fn a_limit_of_its_own_replaces_the_limit_of_kills() {
    let mut shape = single();
    shape.run_policy.backoff_limit = Some(25);
    let (mut world, id) = submit(&shape, &[COMMAND_LINE]);

    assert_eq!(runs_until_failure(&mut world, id, 1, |_, _| ExitStatus::Signal(9)), Some(26));
}

#[test]
fn only_a_step_beyond_the_earlier_ones_is_progress() {
    for (steps_per_run, expected) in [(1, None), (0, Some(11))] {
        let (mut world, id) = submit(&single(), &[COMMAND_LINE]);
        let runs = runs_until_failure(&mut world, id, 1, |world, run| {
            let step = Some(TrainingStep(55 + run * steps_per_run));
            report(world, id, TrainingReport { step, ..TrainingReport::default() });
            ExitStatus::Signal(9)
        });

        assert_eq!(runs, expected);
    }
}
