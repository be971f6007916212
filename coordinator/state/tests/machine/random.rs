//! Random histories: any order of submissions, failures, losses, suspensions, deletions and work on
//! nodes keeps all invariants, and every job finishes once the faults stop. Each history runs at
//! the level of one version, which must be able to read everything that is written.

use muster_model::curves::{Axis, CurveReport, Point, ReportedCurve, Series};
use muster_model::{
    Ack, ArrayPolicy, CheckpointId, CleanPodPolicy, ExitStatus, JobPhase, Metric, MetricSteps,
    Millis, NodeId, ObjectKey, Progress, Rank, ReplicaId, ReplicaPhase, RestartPolicy, RunPolicy,
    Sample, Shards, TaintEffect, Tolerated, Toleration, Topology, TrainingReport, TrainingStep,
    Uid,
};
use muster_state::{Body, NodeTopology, PutObject, Reported, State};
use proptest::prelude::*;

use crate::world::{Shape, VERSION, World, key, previous_version};
use crate::{admission, cancellation, earlier_runs};

#[derive(Debug, Clone)]
enum Operation {
    Submit { name: u8, shape: Shape },
    Delete { name: u8 },
    KeepRun { name: u8 },
    Suspend { name: u8, suspend: bool },
    Scale { name: u8, desired: u32 },
    Throttle { name: u8, parallelism: u32 },
    Cancel { name: u8, rank: u32 },
    Extend { name: u8, seconds: u64 },
    Plan,
    Obey { node: u8, end: Option<(u8, ExitStatus)> },
    Lose { node: u8 },
    ComeBack { node: u8, forgetful: bool },
    RemoveNode { node: u8 },
    NewNode { cores: u64 },
    Advance { seconds: u64 },
    Cordon { node: u8, cordon: bool },
    Taint { node: u8, effect: TaintEffect, remove: bool },
    Label { node: u8, value: Option<bool> },
    Evict { name: u8, node: u8, grace: Option<u64> },
    Report { name: u8, step: u64 },
    Raise { name: u8 },
    RequestCheckpoint { name: u8 },
    Topology { node: u8 },
    Archive,
}

fn status() -> impl Strategy<Value = ExitStatus> {
    prop_oneof![
        3 => Just(ExitStatus::Code(0)),
        1 => Just(ExitStatus::Code(3)),
        1 => Just(ExitStatus::Code(130)),
        1 => Just(ExitStatus::Signal(9)),
        1 => Just(ExitStatus::Signal(11)),
        1 => Just(ExitStatus::OutOfMemory),
        1 => any::<bool>().prop_map(|permanent| ExitStatus::StartFailed { reason: "x".into(), permanent, cause: permanent.then(|| muster_model::StartFailure::HostPathMissing { volume: "v".into(), path: "/p".into() }) }),
    ]
}

fn shape() -> impl Strategy<Value = Shape> {
    let restart = prop_oneof![
        Just(RestartPolicy::Never),
        Just(RestartPolicy::OnFailure),
        Just(RestartPolicy::Always),
        Just(RestartPolicy::ExitCode)
    ];

    let clean = prop_oneof![
        Just(CleanPodPolicy::None),
        Just(CleanPodPolicy::Running),
        Just(CleanPodPolicy::All)
    ];

    let run_policy = (
        proptest::option::of(0u32..3),
        proptest::option::of((1u64..100).prop_map(Millis::from_secs)),
        proptest::option::of((0u64..100).prop_map(Millis::from_secs)),
        clean,
        proptest::bool::weighted(0.1),
    )
        .prop_map(
            |(backoff_limit, active_deadline, ttl_after_finished, clean_pod_policy, suspend)| {
                RunPolicy {
                    backoff_limit,
                    active_deadline,
                    ttl_after_finished,
                    clean_pod_policy,
                    suspend,
                }
            },
        );

    let gang = (0u32..2, 0u32..4, restart, run_policy);
    let options = (proptest::option::of(toleration()), proptest::bool::weighted(0.3));
    (gang, options).prop_map(|(gang, (toleration, is_urgent))| {
        let (masters, workers, restart, run_policy) = gang;
        Shape {
            masters,
            workers: workers.max(1 - masters),
            min_workers: (workers == 3).then_some(1),
            restart,
            run_policy,
            tolerations: toleration.into_iter().collect(),
            priority_class: is_urgent.then_some("urgent"),
            ..Shape::ddp(0)
        }
    })
}

fn array() -> impl Strategy<Value = Shape> {
    let time_limit = proptest::option::of((1u64..100).prop_map(Millis::from_secs));
    let limits = (time_limit, proptest::option::of(0u32..2), proptest::option::of(0u32..3));
    (shape(), 2u32..6, 1u32..4, limits).prop_map(|(shape, masters, parallelism, limits)| {
        let (time_limit, backoff_limit, max_failed) = limits;
        Shape {
            masters,
            workers: 0,
            min_workers: None,
            restart: RestartPolicy::OnFailure,
            run_policy: RunPolicy { clean_pod_policy: CleanPodPolicy::None, ..shape.run_policy },
            parallelism: Some(parallelism),
            array: Some(ArrayPolicy { time_limit, backoff_limit, max_failed }),
            ..shape
        }
    })
}

fn effect() -> impl Strategy<Value = TaintEffect> {
    proptest::sample::select(TaintEffect::ALL.to_vec())
}

fn toleration() -> impl Strategy<Value = Toleration> {
    let duration = proptest::option::of((0u64..100).prop_map(Millis::from_secs));
    (proptest::option::of(effect()), duration).prop_map(|(effect, duration)| Toleration {
        key: None,
        value: Tolerated::Any,
        effect,
        duration,
    })
}

fn step() -> impl Strategy<Value = Operation> {
    prop_oneof![
        1 => (0u8..4, array()).prop_map(|(name, shape)| Operation::Submit { name, shape }),
        3 => (0u8..4, shape()).prop_map(|(name, shape)| Operation::Submit { name, shape }),
        1 => (0u8..4).prop_map(|name| Operation::Delete { name }),
        1 => (0u8..4, any::<bool>()).prop_map(|(name, suspend)| Operation::Suspend { name, suspend }),
        1 => (0u8..4, 1u32..6).prop_map(|(name, desired)| Operation::Scale { name, desired }),
        1 => (0u8..4, 1u32..6).prop_map(|(name, parallelism)| Operation::Throttle { name, parallelism }),
        2 => (0u8..4, 0u32..5).prop_map(|(name, rank)| Operation::Cancel { name, rank }),
        1 => (0u8..4, 1u64..200).prop_map(|(name, seconds)| Operation::Extend { name, seconds }),
        3 => (0u8..4).prop_map(|name| Operation::KeepRun { name }),
        4 => Just(Operation::Plan),
        2 => Just(Operation::Archive),
        16 => (0u8..4, proptest::option::weighted(0.4, (0u8..6, status())))
            .prop_map(|(node, end)| Operation::Obey { node, end }),
        1 => (0u8..4).prop_map(|node| Operation::Lose { node }),
        2 => (0u8..4, any::<bool>()).prop_map(|(node, forgetful)| Operation::ComeBack { node, forgetful }),
        1 => (0u8..4).prop_map(|node| Operation::RemoveNode { node }),
        1 => (1u64..4).prop_map(|cores| Operation::NewNode { cores }),
        2 => (0u64..70).prop_map(|seconds| Operation::Advance { seconds }),
        1 => (0u8..4, any::<bool>()).prop_map(|(node, cordon)| Operation::Cordon { node, cordon }),
        2 => (0u8..4, effect(), any::<bool>())
            .prop_map(|(node, effect, remove)| Operation::Taint { node, effect, remove }),
        1 => (0u8..4, any::<Option<bool>>()).prop_map(|(node, value)| Operation::Label { node, value }),
        2 => (0u8..4, 0u8..4, proptest::option::of(0u64..60))
            .prop_map(|(name, node, grace)| Operation::Evict { name, node, grace }),
        3 => (0u8..4, 1u64..5).prop_map(|(name, step)| Operation::Report { name, step }),
        1 => (0u8..4).prop_map(|name| Operation::Raise { name }),
        1 => (0u8..4).prop_map(|name| Operation::RequestCheckpoint { name }),
        1 => (0u8..4).prop_map(|node| Operation::Topology { node }),
    ]
}

fn take(world: &mut World, step: Operation) {
    match step {
        Operation::Submit { name, shape } => {
            let _ = world.try_submit(&format!("job-{name}"), &shape);
        }
        Operation::Delete { name } => _ = world.delete(&format!("job-{name}")),
        Operation::KeepRun { name } => _ = earlier_runs::keep(world, &format!("job-{name}")),
        Operation::Suspend { name, suspend } => {
            let _ = world.suspend(&format!("job-{name}"), suspend);
        }
        Operation::Scale { name, desired } => {
            let _ = world.scale(&format!("job-{name}"), desired);
        }
        Operation::Throttle { name, parallelism } => {
            let _ = cancellation::throttle(world, &format!("job-{name}"), parallelism);
        }
        Operation::Cancel { name, rank } => {
            let _ = cancellation::cancel(world, &format!("job-{name}"), rank..rank + 1);
        }
        Operation::Extend { name, seconds } => {
            let _ = admission::extend(world, &format!("job-{name}"), seconds, false);
        }
        Operation::Archive => {
            let jobs = world.state.tables().jobs.iter().map(|(id, _)| *id).collect();
            world.command(Body::ArchiveJobs(jobs));
        }
        Operation::Plan => _ = world.plan(),
        Operation::Obey { node, end } => {
            if let Some(node) = pick(world, node) {
                world.obey(node, |id: ReplicaId| {
                    end.as_ref()
                        .filter(|(rank, _)| id.rank == Rank(u32::from(*rank)))
                        .map(|(_, s)| s.clone())
                });
            }
        }
        Operation::Lose { node } => {
            if let Some(node) = pick(world, node) {
                world.lose(node);
            }
        }
        Operation::ComeBack { node, forgetful } => {
            if let Some(node) = pick(world, node) {
                world.come_back(node, forgetful);
            }
        }
        Operation::RemoveNode { node } => {
            if let Some(node) = pick(world, node) {
                world.remove_node(node);
            }
        }
        Operation::NewNode { cores } => {
            let name = format!("late-{}", world.state.meta().next_node);
            world.register(&name, cores);
        }
        Operation::Advance { seconds } => world.advance(Millis::from_secs(seconds)),
        Operation::Cordon { node, cordon } => {
            if let Some(node) = pick(world, node) {
                let _ = world.cordon(node, cordon);
            }
        }
        Operation::Taint { node, effect, remove } => {
            if let Some(node) = pick(world, node) {
                let end = if remove { "-" } else { "" };
                let _ = world.taint(node, &[&format!("odd:{}{end}", effect.as_str())]);
            }
        }
        Operation::Label { node, value } => {
            if let Some(node) = pick(world, node) {
                let change = value.map_or("zone-".to_owned(), |value| format!("zone={value}"));
                let _ = world.label(node, &[&change]);
            }
        }
        Operation::Evict { name, node, grace } => {
            let job = world.state.job_id(&key(&format!("job-{name}")));
            if let (Some(job), Some(node)) = (job, pick(world, node)) {
                let _ = world.evict(job, node, grace.map(Millis::from_secs));
            }
        }
        Operation::Report { name, step } => {
            for id in running_replicas(world, name) {
                report_step(world, id, TrainingStep(step));
            }
        }
        Operation::Raise { name } => {
            if let Some(id) = running_replicas(world, name).pop() {
                world.raise(id, "ValueError");
            }
        }
        Operation::RequestCheckpoint { name } => {
            if let Some(job) = world.state.job_id(&key(&format!("job-{name}"))) {
                world.command(Body::RequestCheckpoint(job));
            }
        }
        Operation::Topology { node } => {
            if let Some(node) = pick(world, node) {
                let topology = Topology::default();
                world.command(Body::NodeTopology(NodeTopology { node, topology }));
            }
        }
    }
}

fn running_replicas(world: &World, name: u8) -> Vec<ReplicaId> {
    let job = world.state.job_id(&key(&format!("job-{name}")));
    let replicas = world.state.tables().replicas.iter();
    replicas
        .filter(|(id, replica)| {
            Some(id.job) == job
                && matches!(replica.phase, ReplicaPhase::Running { .. })
                && world.agents.contains_key(&replica.node)
        })
        .map(|(id, _)| *id)
        .collect()
}

/// Reports what a program sends after a training step: progress, metrics and a saved checkpoint.
fn report_step(world: &mut World, id: ReplicaId, step: TrainingStep) {
    let Some(replica) = world.state.replica(id).cloned() else { return };
    let latest = Sample { number: step.0, at: world.now, value: "0.5".into() };
    let curve = vec![latest.clone()];
    let steps = Some(MetricSteps { axis: Axis::Step, points: vec![Point::new(step.0, 0.5)] });
    let loss =
        Metric { name: "loss".into(), latest, min: None, max: None, curve, stride: 1, steps };
    let checkpoint = CheckpointId::new(replica.fence.generation, step);
    let saved = Some(Ack { checkpoint, shards: Ok(Shards { count: 1, bytes: 1, digest: 1 }) });
    let training = TrainingReport { step: Some(step), saved, ..TrainingReport::default() };
    let settings = Some([("step".to_owned(), step.0.into())].into());
    let software = muster_model::run_record::Software { settings, ..Default::default() };
    let numbered = Series { points: vec![Point::new(1, f64::NAN)], is_thinned: false };
    let curves = [("loss".into(), ReportedCurve { numbered, ..ReportedCurve::default() })].into();
    for report in [
        Reported::Progress(Progress { at: world.now, json: "{}".into() }),
        Reported::Software(Box::new(software)),
        Reported::Metrics(vec![loss]),
        Reported::Curves(CurveReport { curves, ..CurveReport::default() }),
        Reported::Training(Box::new(training)),
    ] {
        world.report(replica.node, id, replica.fence, report);
    }
}

fn pick(world: &World, number: u8) -> Option<NodeId> {
    world.agents.keys().nth(usize::from(number) % world.agents.len().max(1)).copied()
}

fn add_priority_class(world: &mut World) {
    let resource = "priorityclasses.scheduling.k8s.io".into();
    let put = PutObject::new(
        ObjectKey { resource, namespace: String::new(), name: "urgent".into() },
        Uid("urgent".into()),
        r#"{"metadata": {"name": "urgent"}, "value": 100}"#.into(),
    );
    world.command(Body::PutObject(put)).into_result().expect("the class is new");
}

/// Ends all faults: every node is back, there is room for everything, and every program succeeds.
fn heal(world: &mut World) {
    let nodes: Vec<NodeId> = world.agents.keys().copied().collect();
    for node in nodes {
        world.come_back(node, false);
    }
    world.register("roomy", 64);
    for _ in 0..40 {
        world.plan();
        let nodes: Vec<NodeId> = world.agents.keys().copied().collect();
        for node in nodes {
            while world.obey(node, |_| Some(ExitStatus::Code(0))) {}
        }
        world.advance(Millis::from_secs(70));
    }
}

fn reserved_millicores(state: &State) -> u64 {
    let nodes = (0..state.meta().next_node.0).map(NodeId);
    nodes.map(|node| state.reserved(node).get(&muster_model::ResourceName::cpu())).sum()
}

fn unfinished(state: &State) -> Vec<(u64, JobPhase)> {
    let statuses = state.tables().statuses.iter();
    statuses
        .filter(|(_, status)| !status.phase.is_final() && status.phase != JobPhase::Suspended)
        .map(|(id, status)| (id.0, status.phase))
        .collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 144, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "verify: takes more than a few seconds"]
    fn any_history_keeps_the_invariants_and_every_job_ends(
        version in proptest::sample::select(vec![previous_version(), VERSION.to_owned()]),
        steps in proptest::collection::vec(step(), 1..80)
    ) {
        let mut world = World::of_version(&[2, 3], &version);
        add_priority_class(&mut world);
        world.policy.usage.max_records = 2;
        let mut cpu_millis = 0;
        for step in steps {
            let before = world.now;
            let millicores = reserved_millicores(&world.state);
            take(&mut world, step);
            cpu_millis += millicores * world.now.since(before).0 / 1000;
        }
        let counted = crate::usage::total(&world.state, world.now);
        prop_assert_eq!(counted.map_or(0, |sum| sum.cpu_millis), cpu_millis);
        heal(&mut world);
        prop_assert_eq!(unfinished(&world.state), []);
        for (id, _) in world.state.tables().nodes.iter() {
            prop_assert!(world.state.reserved(*id).is_empty(), "node {} still reserves", id);
        }
        prop_assert!(world.agents.values().all(|agent| agent.replicas.is_empty()));
    }
}
