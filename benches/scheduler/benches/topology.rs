//! One decision that preempts for a gang with a topology request, in the dimensions of Kueue's
//! `BenchmarkSchedulerTAS`: 1,000 full nodes with 30 resources, and 200 pods of half a node each.

mod fixtures;

use muster_model::queues::{PriorityClass, SchedulerConfig};
use muster_model::{
    Action, Admission, Demand, NodeId, PlacedReplica, Rank, Resources, RoleIndex, Timestamp,
    TopologyRequest,
};
use muster_scheduler::Cluster;

use fixtures::{cpu_time, gpus, is_measurement, job, node, role};

const NODE_COUNT: u32 = 1000;
const POD_COUNT: u32 = 200;
const JOBS_PER_NODE: u32 = 4;
const RESOURCE_COUNT: u32 = 30;
/// Late enough for every running job to have had its minimum run time.
const NOW: Timestamp = Timestamp(86_400_000);

fn main() {
    let cases = [
        ("preferred, blocks of 32 nodes", 32, TopologyRequest::Preferred("block".into())),
        ("required, blocks of 125 nodes", 125, TopologyRequest::Required("block".into())),
    ];
    for (name, block_size, request) in cases {
        let decide = |_| {
            let mut cluster = full_cluster(block_size);
            let mut gang = job(u64::from(NODE_COUNT * JOBS_PER_NODE), "alice", POD_COUNT, 0);
            gang.roles = vec![role(POD_COUNT, eighths_of_a_node(4))];
            gang.roles[0].topology = Some(request.clone());
            gang.policy.priority_class = Some("high".into());
            let start = cpu_time();
            cluster.set_job(gang);
            let plan = cluster.plan(NOW);
            let elapsed = cpu_time() - start;
            let [Action::Preempt { victims, .. }] = &plan.actions[..] else {
                panic!("the gang does not preempt: {:?}", plan.actions)
            };
            (elapsed, victims.len())
        };

        let mut rounds: Vec<_> = (0..if is_measurement() { 21 } else { 1 }).map(decide).collect();
        rounds.sort();
        let (median, victims) = rounds[rounds.len() / 2];
        let count = rounds.len();
        let min = rounds[0].0;
        let max = rounds[count - 1].0;
        println!("{name}: {median:.1?} ({min:.1?} to {max:.1?}, n = {count}), {victims} victims");
    }
}

fn eighths_of_a_node(eighths: u64) -> Resources {
    let common = gpus(eighths).with("cpu", eighths * 12_000).with("memory", eighths << 36);
    (3..RESOURCE_COUNT)
        .fold(common, |all, index| all.with(format!("example.com/r{index}").as_str(), eighths))
}

fn full_cluster(block_size: u32) -> Cluster {
    let mut cluster = Cluster::default();
    let high = PriorityClass { value: 100, ..PriorityClass::default() };
    let priority_classes = [("high".to_owned(), high)].into();
    cluster.set_config(SchedulerConfig { priority_classes, ..SchedulerConfig::default() });
    for id in 0..NODE_COUNT {
        let mut view = node(id, 0);
        view.capacity = eighths_of_a_node(8);
        view.labels.insert("block".into(), format!("block-{}", id / block_size));
        cluster.set_node(view);
    }
    for index in 0..NODE_COUNT * JOBS_PER_NODE {
        let mut running = job(index.into(), "bob", 1, 0);
        running.roles = vec![role(1, eighths_of_a_node((8 / JOBS_PER_NODE).into()))];
        running.demand = Demand::Satisfied;
        running.admission = Some(Admission::default());
        running.placed = vec![PlacedReplica {
            rank: Rank(0),
            role: RoleIndex(0),
            slot: NodeId(index / JOBS_PER_NODE).into(),
            // The cheapest victims are scattered over the nodes.
            since: Timestamp(u64::from(index) * 7919 % 4001 * 1000),
            is_releasing: false,
        }];
        cluster.set_job(running);
    }
    assert_eq!(cluster.plan(NOW).actions, []);
    cluster
}
