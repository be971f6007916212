//! Work follows its claims, and claims are moved, lost and deleted, with the real scheduler.

use std::collections::BTreeSet;

use muster_model::data::{ClaimMerge, ClaimProblem, DataKind, DataRefusal};
use muster_model::{
    Action, Admission, Demand, ExitStatus, GangPhase, JobId, MergeTask, Namespace, NodeId,
    ObjectKey, Placement, Reason, Uid, Volume, VolumeMount, VolumeSource, Wait,
};
use muster_state::{
    Accepted, Apply, Body, DataCommand, DataKey, DataPhase, FoundData, Inventory, Order, Place,
    PutObject, RecordsByPlace,
};
use proptest::prelude::*;

use crate::world::{Shape, World};

const CLAIM: &str = "results";

/// A world whose nodes have these numbers of cores, and have not listed their data yet.
fn unlisted_world(cores: &[u64]) -> (World, Vec<NodeId>) {
    let world = World::with_scheduler(cores);
    let nodes: Vec<NodeId> = world.agents.keys().copied().collect();
    (world, nodes)
}

pub(crate) fn listed_world(cores: &[u64]) -> (World, Vec<NodeId>) {
    let (mut world, nodes) = unlisted_world(cores);
    for node in &nodes {
        list(&mut world, *node, None);
    }
    (world, nodes)
}

fn data(world: &mut World, command: DataCommand) -> Result<Accepted, Reason> {
    world.command(Body::Data(Box::new(command))).into_result()
}

/// Records an inventory in which the claim has this size, if the node has it.
pub(crate) fn list(world: &mut World, node: NodeId, bytes: Option<u64>) {
    list_volume(world, node, bytes, &format!("volume-{node}"));
}

fn list_volume(world: &mut World, node: NodeId, bytes: Option<u64>, volume: &str) {
    let DataKey { kind, namespace, name, .. } = key(node);
    let found = bytes.map(|_| FoundData { kind, namespace, name, owner: None, bytes });
    let items = found.into_iter().collect();
    let inventory =
        Inventory { node, volume: volume.into(), lists_claims: true, items, is_exact: false };
    let updates = RecordsByPlace::of(&world.state).updates(&inventory);
    data(world, DataCommand::Update(updates)).unwrap();
    data(world, DataCommand::Listed { node, volume: volume.into() }).unwrap();
}

fn key(node: NodeId) -> DataKey {
    let namespace = Namespace::default_namespace().to_string();
    DataKey { kind: DataKind::Claim, namespace, name: CLAIM.into(), place: Place::Node(node) }
}

fn submit_with(world: &mut World, name: &str, shape: &Shape, claims: &[&str]) -> JobId {
    let mut body = world.create(name, shape);
    let Body::Apply(manifests) = &mut body else { panic!("a job is applied") };
    let Apply::Create(job) = &mut manifests[0] else { panic!("a job is created") };
    for role in &mut job.gang.roles {
        for claim in claims {
            let name = (*claim).to_owned();
            let source = VolumeSource::Claim { name: name.clone(), read_only: false, of_job: true };
            let mount = VolumeMount { volume: name.clone(), ..VolumeMount::default() };
            role.pod.containers[0].mounts.push(mount);
            role.pod.volumes.push(Volume { name, source });
        }
    }
    match world.command(body).into_result().unwrap() {
        Accepted::Applied(ids) => ids[0],
        other => panic!("{other:?}"),
    }
}

fn submit(world: &mut World, name: &str, shape: &Shape) -> JobId {
    submit_with(world, name, shape, &[CLAIM])
}

/// Lets the scheduler and the agents work. A second first user of a claim may be refused.
fn settle(world: &mut World) {
    world.tolerates_stale_plans = true;
    world.settle();
}

fn nodes_of(world: &World, job: JobId) -> Vec<NodeId> {
    world.state.replicas_of(job).map(|(_, replica)| replica.node).collect()
}

fn finish(world: &mut World, job: JobId) {
    let replicas: Vec<_> = world.state.replicas_of(job).map(|(id, _)| id).collect();
    for id in replicas {
        world.end(id, ExitStatus::Code(0));
    }
    settle(world);
}

fn problem(world: &World, job: JobId) -> Option<ClaimProblem> {
    match world.state.job_view(job)?.demand {
        Demand::Blocked(Wait::Claim(wait)) => Some(wait.problem),
        _ => None,
    }
}

fn refusal(result: Result<Accepted, Reason>) -> DataRefusal {
    match result {
        Err(Reason::DataRefused { reason, .. }) => reason,
        other => panic!("{other:?}"),
    }
}

fn start_move(world: &mut World, from: NodeId, to: NodeId) -> Result<Accepted, Reason> {
    data(world, DataCommand::StartMove { key: key(from), targets: vec![to] })
}

fn move_id(world: &World, from: NodeId) -> Option<u64> {
    match world.state.tables().data.get(&key(from))?.phase {
        DataPhase::Moving { id, .. } => Some(id),
        _ => None,
    }
}

/// Forgets the copies that are to be deleted, as the leader does once their nodes have done so.
fn confirm_deletions(world: &mut World) {
    let records = world.state.tables().data.iter();
    let discarded = records.filter(|(_, record)| record.phase == DataPhase::Discarded);
    let updates = discarded.map(|(key, record)| muster_state::DataUpdate {
        key: key.clone(),
        before: Some(record.clone()),
        after: None,
    });
    let command = DataCommand::Update(updates.collect());
    data(world, command).unwrap();
}

#[test]
fn the_second_of_two_first_users_is_refused_another_node_and_waits_for_the_first() {
    let (mut world, nodes) = listed_world(&[1, 1]);
    let [first, second] = ["first", "second"].map(|name| submit(&mut world, name, &Shape::ddp(0)));
    let attempt = world.state.gang(first).unwrap().attempt;
    let bind = |job, node: NodeId| {
        Action::Bind(Placement {
            job,
            attempt,
            slots: vec![node.into()],
            admission: Admission::default(),
        })
    };

    world.schedule(bind(first, nodes[1])).unwrap();
    assert!(matches!(world.schedule(bind(second, nodes[0])), Err(Reason::StalePlan { .. })));
    settle(&mut world);
    assert_eq!(world.gang_phase(second), GangPhase::Waiting);
    let role = &world.state.job_view(second).unwrap().roles[0].name;
    assert!(role.to_string().contains("its claim results is on"), "{role}");

    finish(&mut world, first);
    assert_eq!(nodes_of(&world, second), [nodes[1]]);
}

#[test]
fn all_indexes_of_an_array_use_the_same_new_claim() {
    let (mut world, _) = listed_world(&[2, 2]);
    let array = submit(&mut world, "array", &Shape::array(4, 4));
    settle(&mut world);

    let nodes = nodes_of(&world, array);
    assert_eq!(nodes, [nodes[0]; 2]);
}

#[test]
fn a_claim_from_before_the_records_is_awaited_and_then_followed_to_its_files() {
    let (mut world, nodes) = unlisted_world(&[1, 1, 1]);
    let job = submit(&mut world, "job", &Shape::ddp(0));
    list(&mut world, nodes[0], Some(0));
    list(&mut world, nodes[1], None);
    settle(&mut world);
    assert_eq!(problem(&world, job), Some(ClaimProblem::NotListed));

    list(&mut world, nodes[2], Some(4096));
    settle(&mut world);
    assert_eq!(nodes_of(&world, job), [nodes[2]]);
}

#[test]
fn a_job_that_selects_a_node_gets_its_copy_but_no_empty_directory() {
    let (mut world, nodes) = listed_world(&[2, 2, 2]);
    for (index, node) in nodes.iter().enumerate() {
        world.label(*node, &[&format!("number={index}")]).unwrap();
        list(&mut world, *node, (index < 2).then_some(4096));
    }
    let mut jobs = Vec::new();
    for index in 0..3 {
        let selector = [("number".to_owned(), index.to_string())].into();
        jobs.push(submit(
            &mut world,
            &format!("job-{index}"),
            &Shape { selector, ..Shape::ddp(0) },
        ));
        settle(&mut world);
    }

    assert_eq!([nodes_of(&world, jobs[0]), nodes_of(&world, jobs[1])].concat(), nodes[..2]);
    assert_eq!(problem(&world, jobs[2]), Some(ClaimProblem::Excluded));
}

/// Submits a job that selects the second of two nodes, after the first has got the claim.
fn job_that_selects_another_node() -> (World, NodeId, JobId) {
    let (mut world, nodes) = listed_world(&[1, 1]);
    list(&mut world, nodes[0], Some(4096));
    world.label(nodes[1], &["wanted=true"]).unwrap();
    let selector = [("wanted".to_owned(), "true".to_owned())].into();
    let job = submit(&mut world, "job", &Shape { selector, ..Shape::ddp(0) });
    settle(&mut world);
    (world, nodes[1], job)
}

fn annotate_as_per_node(world: &mut World) {
    let resource = "persistentvolumeclaims".to_owned();
    let put = PutObject::new(
        ObjectKey { resource, namespace: "default".into(), name: CLAIM.into() },
        Uid("claim".into()),
        r#"{"metadata": {"annotations": {"muster.dev/per-node": "Yes"}}}"#.into(),
    );
    world.command(Body::PutObject(put)).into_result().unwrap();
}

#[test]
fn a_claim_that_became_per_node_can_be_moved_to_a_node_with_its_own_copy() {
    let (mut world, nodes) = listed_world(&[1, 1]);
    list(&mut world, nodes[0], Some(4096));
    let job = submit(&mut world, "job", &Shape::ddp(0));
    settle(&mut world);
    finish(&mut world, job);
    list(&mut world, nodes[1], Some(4096));
    assert!(!world.state.may_nest(&key(nodes[0]), nodes[1]));

    annotate_as_per_node(&mut world);
    start_move(&mut world, nodes[0], nodes[1]).unwrap();
    assert!(world.state.is_being_nested(&key(nodes[0])));
}

#[test]
fn a_per_node_claim_is_nested_in_an_empty_copy_but_not_on_a_node_without_one() {
    for has_copy in [false, true] {
        let (mut world, nodes) = listed_world(&[1, 1]);
        annotate_as_per_node(&mut world);
        list(&mut world, nodes[0], Some(4096));
        if has_copy {
            list(&mut world, nodes[1], Some(0));
        }
        start_move(&mut world, nodes[0], nodes[1]).unwrap();
        assert_eq!(world.state.is_being_nested(&key(nodes[0])), has_copy);
    }
}

#[test]
fn the_annotation_that_a_waiting_job_names_lets_it_run_on_any_node() {
    let (mut world, selected, job) = job_that_selects_another_node();
    let Demand::Blocked(Wait::Claim(wait)) = world.state.job_view(job).unwrap().demand else {
        panic!("the job waits for its claim");
    };
    assert!(wait.to_string().contains("annotate pvc results muster.dev/per-node=true"), "{wait}");

    annotate_as_per_node(&mut world);
    settle(&mut world);
    assert_eq!(nodes_of(&world, job), [selected]);
    finish(&mut world, job);

    let array = submit(&mut world, "array", &Shape::array(2, 2));
    settle(&mut world);
    assert_eq!(BTreeSet::from_iter(nodes_of(&world, array)).len(), 2);
}

#[test]
fn a_claim_that_most_nodes_share_keeps_its_jobs_off_the_others() {
    let (mut world, nodes) = listed_world(&[4, 1, 1]);
    for node in &nodes[1..] {
        world.label(*node, &["muster.dev/shared-claims=true"]).unwrap();
    }
    list(&mut world, nodes[1], Some(4096));
    let array = submit(&mut world, "array", &Shape::array(4, 4));
    settle(&mut world);

    assert_eq!(BTreeSet::from_iter(nodes_of(&world, array)), [nodes[1], nodes[2]].into());
}

#[test]
fn a_home_that_a_job_uses_before_its_node_has_deleted_it_is_kept() {
    let (mut world, nodes) = listed_world(&[1]);
    list(&mut world, nodes[0], Some(4096));
    let home = DataKey { kind: DataKind::Home, ..key(nodes[0]) };
    let after = world.state.tables().data.get(&key(nodes[0])).cloned();
    let update = muster_state::DataUpdate { key: home.clone(), before: None, after };
    data(&mut world, DataCommand::Update(vec![update])).unwrap();
    data(&mut world, DataCommand::Delete(vec![home.clone()])).unwrap();
    assert_eq!(RecordsByPlace::of(&world.state).obsolete(), []);

    submit_with(&mut world, "job", &Shape::ddp(0), &[]);
    settle(&mut world);
    let updates = RecordsByPlace::of(&world.state).obsolete();
    data(&mut world, DataCommand::Update(updates)).unwrap();
    assert_eq!(world.state.tables().data.get(&home).unwrap().phase, DataPhase::Present);
}

#[test]
fn claims_on_shared_storage_pin_nothing() {
    for by_label in [true, false] {
        let (mut world, nodes) = unlisted_world(&[1, 1]);
        for node in &nodes {
            if by_label {
                world.label(*node, &["muster.dev/shared-claims=true"]).unwrap();
            } else {
                list_volume(&mut world, *node, Some(4096), "same");
            }
        }
        let jobs = ["first", "second"].map(|name| submit(&mut world, name, &Shape::ddp(0)));
        settle(&mut world);

        let used: BTreeSet<NodeId> = jobs.iter().flat_map(|job| nodes_of(&world, *job)).collect();
        assert_eq!(used.len(), 2);
        assert!(start_move(&mut world, nodes[0], nodes[1]).is_err());
    }
}

#[test]
fn a_claim_belongs_to_the_last_node_that_has_its_directory() {
    let (mut world, nodes) = unlisted_world(&[1, 1]);
    for node in [nodes[0], nodes[1], nodes[0]] {
        list_volume(&mut world, node, Some(4096), "same");
    }
    let places = |world: &World| -> Vec<Place> {
        world.state.tables().data.iter().map(|(key, _)| key.place).collect()
    };
    assert_eq!(places(&world), [Place::Shared]);

    world.lose(nodes[0]);
    world.remove_node(nodes[0]);
    list_volume(&mut world, nodes[1], Some(4096), "same");
    assert_eq!(places(&world), [Place::Node(nodes[1])]);
}

#[test]
fn a_gang_stays_with_its_claim_if_it_fits_there_and_is_warned_if_it_spans_nodes() {
    let (mut world, nodes) = listed_world(&[4, 2]);
    list(&mut world, nodes[1], Some(4096));
    let warnings = |world: &World, job| {
        let job = world.state.job(job).unwrap();
        world.state.claim_warnings(&job.key.namespace, &job.gang)
    };

    let small = submit(&mut world, "small", &Shape::ddp(1));
    assert_eq!(warnings(&world, small), [""; 0]);
    settle(&mut world);
    assert_eq!(nodes_of(&world, small), [nodes[1]; 2]);
    finish(&mut world, small);

    let large = submit(&mut world, "large", &Shape { masters: 5, ..Shape::ddp(0) });
    assert!(warnings(&world, large)[0].contains("get a separate directory"));
    settle(&mut world);
    assert_eq!(world.gang_phase(large), GangPhase::Running);
    assert_eq!(nodes_of(&world, large)[0], nodes[1]);
}

#[test]
fn claims_on_different_nodes_block_a_job_that_needs_both() {
    let (mut world, _) = listed_world(&[1, 1]);
    for claim in ["a", "b"] {
        submit_with(&mut world, claim, &Shape::ddp(0), &[claim]);
    }
    settle(&mut world);

    let both = submit_with(&mut world, "both", &Shape::ddp(0), &["a", "b"]);
    assert!(matches!(problem(&world, both), Some(ClaimProblem::Apart { .. })));
}

#[test]
fn a_gang_that_loses_its_claims_node_waits_until_the_loss_is_accepted() {
    let (mut world, _) = listed_world(&[1, 1, 1]);
    let job = submit(&mut world, "job", &Shape { min_workers: Some(1), ..Shape::ddp(1) });
    settle(&mut world);
    let home = nodes_of(&world, job)[0];

    world.lose(home);
    world.remove_node(home);
    settle(&mut world);
    world.advance(muster_model::Millis::from_secs(600));
    settle(&mut world);
    assert_eq!(problem(&world, job), Some(ClaimProblem::NodeRemoved));
    assert!(world.state.is_claim_lost("default", CLAIM));

    data(&mut world, DataCommand::Delete(vec![key(home)])).unwrap();
    assert!(!world.state.is_claim_lost("default", CLAIM));
    settle(&mut world);
    assert_eq!(world.gang_phase(job), GangPhase::Running);
}

#[test]
fn a_claim_is_not_moved_while_in_use_nor_used_while_it_moves() {
    let (mut world, nodes) = listed_world(&[1, 1]);
    list(&mut world, nodes[0], Some(4096));
    let writer = submit(&mut world, "writer", &Shape::ddp(0));
    settle(&mut world);
    let in_use = DataRefusal::InUse { job: "writer".into() };
    assert_eq!(refusal(start_move(&mut world, nodes[0], nodes[1])), in_use);
    assert_eq!(refusal(data(&mut world, DataCommand::Delete(vec![key(nodes[0])]))), in_use);
    finish(&mut world, writer);

    start_move(&mut world, nodes[0], nodes[1]).unwrap();
    let reader = submit(&mut world, "reader", &Shape::ddp(0));
    settle(&mut world);
    assert_eq!(problem(&world, reader), Some(ClaimProblem::Moving));

    let id = move_id(&world, nodes[0]).unwrap();
    data(&mut world, DataCommand::FinishMove { key: key(nodes[0]), id }).unwrap();
    confirm_deletions(&mut world);
    settle(&mut world);
    assert_eq!(nodes_of(&world, reader), [nodes[1]]);
}

#[test]
fn a_move_does_not_finish_on_a_lost_node_or_replace_its_files() {
    let (mut world, nodes) = listed_world(&[1, 1, 1]);
    list(&mut world, nodes[0], Some(4096));
    let writer = submit(&mut world, "writer", &Shape::ddp(0));
    settle(&mut world);
    finish(&mut world, writer);
    list(&mut world, nodes[2], Some(4096));
    assert!(matches!(
        refusal(start_move(&mut world, nodes[0], nodes[2])),
        DataRefusal::Occupied { .. }
    ));

    start_move(&mut world, nodes[0], nodes[1]).unwrap();
    let id = move_id(&world, nodes[0]).unwrap();
    world.lose(nodes[1]);
    let finish = DataCommand::FinishMove { key: key(nodes[0]), id };
    assert_eq!(refusal(data(&mut world, finish)), DataRefusal::NoTarget);
}

#[test]
fn small_changes_of_a_size_are_not_committed() {
    let (mut world, nodes) = listed_world(&[1]);
    let mut recorded = Vec::new();
    for megabytes in [100, 105, 109, 111] {
        list(&mut world, nodes[0], Some(megabytes << 20));
        recorded.push(world.state.tables().data.get(&key(nodes[0])).unwrap().bytes.unwrap() >> 20);
    }
    assert_eq!(recorded, [100, 100, 100, 111]);
}

#[test]
fn a_change_of_a_node_affects_a_claim_only_if_the_node_can_see_it() {
    let (mut world, nodes) = listed_world(&[1, 1, 1]);
    let first = submit(&mut world, "first", &Shape::ddp(0));
    settle(&mut world);
    let home = nodes_of(&world, first)[0];
    let other = nodes.iter().copied().find(|node| *node != home).unwrap();
    let waiting = submit(&mut world, "waiting", &Shape::ddp(0));

    let mut is_affected = |node: NodeId, change: fn(&mut World, NodeId)| {
        let before = world.state.clone();
        change(&mut world, node);
        let changed = BTreeSet::from([node]);
        let affects = world.state.claims_affected_by(&before, &changed);
        let is_affected = affects(&key(node).namespace, CLAIM);
        assert!(is_affected || before.job_view(waiting) == world.state.job_view(waiting));
        is_affected
    };
    let cordon = |world: &mut World, node| drop(world.cordon(node, true).unwrap());
    assert!(!is_affected(other, cordon));
    assert!(!is_affected(other, World::lose));
    assert!(is_affected(home, cordon));
    assert!(is_affected(other, World::remove_node));
}

#[derive(Debug, Clone)]
enum Step {
    Submit { replicas: u32 },
    FinishOldest,
    Plan,
    Cordon(usize, bool),
    StartMove(usize),
    EndMove { succeeds: bool },
    ConfirmDeletions,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => (1u32..3).prop_map(|replicas| Step::Submit { replicas }),
        3 => Just(Step::FinishOldest),
        4 => Just(Step::Plan),
        1 => (0usize..3, any::<bool>()).prop_map(|(node, cordon)| Step::Cordon(node, cordon)),
        2 => (0usize..3).prop_map(Step::StartMove),
        2 => any::<bool>().prop_map(|succeeds| Step::EndMove { succeeds }),
        2 => Just(Step::ConfirmDeletions),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// The reference is the node that has the files, which only a finished move changes.
    #[test]
    fn rank_0_always_runs_where_the_files_are(steps in prop::collection::vec(step(), 1..40)) {
        let (mut world, nodes) = listed_world(&[2, 1, 2]);
        let mut files: Option<NodeId> = None;
        let mut moving_to = None;
        let mut jobs = Vec::new();
        for (index, step) in steps.into_iter().enumerate() {
            match (step, files) {
                (Step::Submit { replicas }, _) => {
                    let shape = Shape { masters: replicas, ..Shape::ddp(0) };
                    jobs.push(submit(&mut world, &format!("job-{index}"), &shape));
                }
                (Step::FinishOldest, _) => {
                    let is_running = |job: &&JobId| world.gang_phase(**job) == GangPhase::Running;
                    if let Some(job) = jobs.iter().find(is_running).copied() {
                        finish(&mut world, job);
                    }
                }
                (Step::Plan, _) => settle(&mut world),
                (Step::Cordon(node, cordon), _) => drop(world.cordon(nodes[node], cordon)),
                (Step::StartMove(to), Some(from)) => {
                    if start_move(&mut world, from, nodes[to]).is_ok() {
                        moving_to = Some(nodes[to]);
                    }
                }
                (Step::EndMove { succeeds }, Some(from)) => {
                    let Some(id) = move_id(&world, from) else { continue };
                    let key = key(from);
                    let to = moving_to.take();
                    if succeeds {
                        data(&mut world, DataCommand::FinishMove { key, id }).unwrap();
                        files = to;
                    } else {
                        let error = "broken".into();
                        data(&mut world, DataCommand::FailMove { key, id, error }).unwrap();
                    }
                }
                (Step::ConfirmDeletions, _) => confirm_deletions(&mut world),
                (_, None) => {}
            }

            for job in jobs.iter().filter(|job| world.gang_phase(**job).is_placed()) {
                let node = nodes_of(&world, *job)[0];
                prop_assert_eq!(node, *files.get_or_insert(node));
                prop_assert_eq!(moving_to, None);
            }
        }
    }
}

#[test]
fn outputs_stay_on_their_node_while_their_job_is_prepared_on_another() {
    let (mut world, nodes) = listed_world(&[8, 8, 8]);
    let job = world.submit("train", &Shape::ddp(1));
    settle(&mut world);
    let from = nodes_of(&world, job)[0];

    let name = world.state.job(job).unwrap().uid.0.clone();
    let key = DataKey { kind: DataKind::Outputs, name, ..key(from) };
    let DataKey { kind, namespace, name, .. } = key.clone();
    let items = vec![FoundData { kind, namespace, name, owner: None, bytes: Some(1) }];
    let volume = format!("volume-{from}");
    let inventory = Inventory { node: from, volume, lists_claims: true, items, is_exact: true };
    world.suspend("train", true).unwrap();
    settle(&mut world);
    let updates = RecordsByPlace::of(&world.state).updates(&inventory);
    data(&mut world, DataCommand::Update(updates)).unwrap();

    world.cordon(from, true).unwrap();
    data(&mut world, DataCommand::StartMove { key: key.clone(), targets: nodes }).unwrap();
    let phase = world.state.tables().data.get(&key).unwrap().phase;
    let DataPhase::Moving { id, .. } = phase else { panic!("{phase:?}") };
    let finish = DataCommand::FinishMove { key, id };

    world.suspend("train", false).unwrap();
    while world.plan() {}
    assert_eq!(world.gang_phase(job), GangPhase::Preparing);
    assert!(matches!(data(&mut world, finish.clone()), Err(Reason::StalePlan { .. })));

    settle(&mut world);
    data(&mut world, finish).unwrap();
}

/// Returns the orders to merge the claim at the first two starts of a gang with a rank on each of
/// two nodes. Each node has an agent of a version, and a volume for its claims.
fn merges(
    volumes: [&str; 2],
    mount: &VolumeMount,
    prepare: fn(&mut World),
) -> [Vec<ClaimMerge>; 2] {
    let (mut world, nodes) = unlisted_world(&[1, 1]);
    for (node, volume) in nodes.into_iter().zip(volumes) {
        list_volume(&mut world, node, None, volume);
    }
    prepare(&mut world);
    let mut job = world.new_job("train", &Shape::ddp(1));
    for pod in job.gang.roles.iter_mut().map(|role| &mut role.pod) {
        let source = VolumeSource::Claim { name: CLAIM.into(), read_only: false, of_job: true };
        pod.volumes.push(Volume { name: String::new(), source });
        pod.containers[0].mounts.push(mount.clone());
    }
    let id = world.submit_job(job).unwrap();

    [(); 2].map(|()| {
        while world.plan() {}
        let replicas: Vec<_> = world.state.replicas_of(id).map(|(id, _)| id).collect();
        assert_eq!(replicas.len(), 2, "{:#?}", world.state.job_view(id));
        let mut merges = Vec::new();
        for id in &replicas {
            let (_, ordered) = world.state.order(*id).unwrap();
            let Order::Prepare(spec) = ordered.order else { panic!("{ordered:?}") };
            merges.extend(spec.claims[CLAIM].merge.clone());
        }
        settle(&mut world);
        crate::own_checkpoints::suspend_and_resume(&mut world);
        merges
    })
}

#[test]
fn the_directories_of_a_claim_are_merged_where_a_gang_can_write() {
    let mount =
        VolumeMount { sub_path: "./a/$(POD)/b".into(), expands: true, ..Default::default() };
    let [first, second] = merges(["one", "two"], &mount, |_| ());
    let tasks = |merges: Vec<ClaimMerge>| -> Vec<MergeTask> {
        merges.into_iter().map(|merge| merge.order.task).collect()
    };
    assert_eq!(second[0].paths, ["a".to_owned()].into());
    assert!(first[0].first_start.is_none() && second[0].first_start.is_some());
    assert!(matches!(tasks(first)[..], [MergeTask::Record, MergeTask::Receive(_)]));
    assert!(matches!(tasks(second)[..], [MergeTask::Collect { .. }, MergeTask::Receive(_)]));

    assert_eq!(merges(["shared"; 2], &mount, |_| ()), [[], []]);
    assert_eq!(merges(["one", "two"], &mount, annotate_as_per_node), [[], []]);
    let read_only = VolumeMount { read_only: true, ..mount };
    assert_eq!(merges(["one", "two"], &read_only, |_| ()), [[], []]);
}
