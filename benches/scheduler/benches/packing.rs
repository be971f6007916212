//! The share of GPUs that are allocated when pods arrive in random order and never leave, as in
//! Weng et al., "Beware of Fragmentation" (USENIX ATC 2023). The pods request 130 % of the GPUs,
//! and those that do not fit are dropped.
//!
//! The arguments are two CSV files with a header. The first columns of the nodes are
//! `cpu_milli,memory_mib,gpu`, and those of the pods are `cpu_milli,memory_mib,num_gpu,gpu_milli`.
//! Without arguments, a small made-up cluster is packed.

mod fixtures;

use muster_model::{NodeView, Resources, RoleView, WHOLE_GPU};
use muster_scheduler::nodes::{FOREVER, Nodes};
use rand::SeedableRng as _;
use rand::rngs::Xoshiro256PlusPlus;
use rand::seq::{IndexedRandom as _, SliceRandom as _};

use fixtures::{cpu_time, gpus, node, role};

const SEEDS: std::ops::Range<u64> = 0..10;
const REQUESTED_PERCENT: u64 = 130;

/// The first four numbers of a line.
type Row = [u64; 4];

fn main() {
    let paths: Vec<String> =
        std::env::args().skip(1).filter(|word| !word.starts_with('-')).collect();
    let (nodes, pods) = match &paths[..] {
        [nodes, pods] => (read(nodes), read(pods)),
        _ => {
            let pods = [[4000, 8192, 1, 300], [8000, 16_384, 1, 1000], [32_000, 65_536, 4, 1000]];
            (vec![[64_000, 262_144, 8, 0]; 10], pods.to_vec())
        }
    };
    let mut shares: Vec<f64> = Vec::new();
    let start = cpu_time();
    let mut arrived = 0;
    let capacity: u64 = nodes.iter().map(|node| node[2] * u64::from(WHOLE_GPU)).sum();
    for seed in SEEDS {
        let arrivals = arrivals(&pods, capacity * REQUESTED_PERCENT / 100, seed);
        arrived += arrivals.len() as u32;
        shares.push(100.0 * pack(&nodes, &arrivals) as f64 / capacity as f64);
    }
    shares.sort_by(f64::total_cmp);
    println!(
        "GPUs allocated: {:.2} % ({:.2} to {:.2}, n = {}); {:.0?} of CPU time per pod",
        shares.iter().sum::<f64>() / shares.len() as f64,
        shares[0],
        shares[shares.len() - 1],
        shares.len(),
        (cpu_time() - start) / arrived,
    );
}

fn read(path: &str) -> Vec<Row> {
    let text = std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{path}: {error}"));
    let row = |line: &str| {
        let mut numbers = line.split(',').map(|cell| cell.trim().parse().unwrap_or(0));
        [(); 4].map(|()| numbers.next().unwrap_or(0))
    };
    text.lines().skip(1).map(row).collect()
}

fn gpu_millis(pod: &Row) -> u64 {
    pod[2] * pod[3]
}

/// Shuffles the pods, and drops some or adds random copies until they request `gpu_millis_in_all`.
fn arrivals(pods: &[Row], gpu_millis_in_all: u64, seed: u64) -> Vec<Row> {
    let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
    let mut shuffled = pods.to_vec();
    shuffled.shuffle(&mut random);
    let copies = std::iter::from_fn(|| pods.choose(&mut random).copied());
    let mut requested = 0;
    let is_needed = |pod: &Row| {
        requested += gpu_millis(pod);
        requested - gpu_millis(pod) < gpu_millis_in_all
    };
    shuffled.into_iter().chain(copies).take_while(is_needed).collect()
}

fn resources(row: &Row, gpu_count: u64) -> Resources {
    gpus(gpu_count).with("cpu", row[0]).with("memory", row[1] << 20)
}

/// Returns the thousandths of GPUs of the pods that fit.
fn pack(node_rows: &[Row], pods: &[Row]) -> u64 {
    let mut nodes = Nodes::default();
    for (id, row) in (0..).zip(node_rows) {
        nodes.set_node(NodeView { capacity: resources(row, row[2]), ..node(id, 0) });
    }
    let place = |pod: &Row| {
        let view = match u16::try_from(gpu_millis(pod)) {
            Ok(gpu_share @ ..WHOLE_GPU) => RoleView { gpu_share, ..role(1, resources(pod, 0)) },
            _ => role(1, resources(pod, pod[2])),
        };
        let shape = nodes.shape(&[view], None);
        let slots = nodes.fit(&shape, 0, FOREVER)?;
        nodes.take_gang(&shape, &slots);
        Some(gpu_millis(pod))
    };
    pods.iter().filter_map(place).sum()
}
