//! Compares the placer with a search through all placements on small clusters.

use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::topology::levels;
use super::*;

/// A replica with its place.
type Placed = (RoleView, Slot);

/// An independent model of the cluster that recomputes everything from the replicas.
#[derive(Debug)]
struct Model {
    views: Vec<NodeView>,
    replicas: Vec<Placed>,
}

impl Model {
    fn is_oversold(&self, node: NodeId) -> bool {
        let mut used = Resources::new();
        let mut shares = BTreeMap::new();
        for (role, slot) in self.replicas.iter().filter(|(_, slot)| slot.node == node) {
            used.add(&role.request);
            if role.gpu_share > 0 {
                *shares.entry(slot.shared_gpu.unwrap()).or_insert(0) += role.gpu_share;
            }
        }
        used.add(&gpu(0, shares.len() as u64));
        !self.views[node.0 as usize].capacity.covers(&used)
            || shares.values().any(|share| *share > 1000)
    }

    fn domains(&self, replicas: &[Placed], label: &str) -> usize {
        let depth = if label == "block" { 1 } else { 2 };
        let path = |(_, slot): &Placed| {
            let labels = &self.views[slot.node.0 as usize].labels;
            levels()[..depth].iter().map(|level| &labels[level]).collect::<Vec<_>>()
        };
        replicas.iter().map(path).collect::<BTreeSet<_>>().len()
    }

    /// Whether the replicas from `first` on are a valid placement of a gang.
    fn is_valid(&self, first: usize, topology: Option<&TopologyRequest>) -> bool {
        let gang = &self.replicas[first..];
        let keeps = |request: Option<&TopologyRequest>, replicas: &[Placed]| match request {
            Some(TopologyRequest::Required(label)) => self.domains(replicas, label) <= 1,
            _ => true,
        };
        let mut roles = gang.chunk_by(|a, b| a.0.name == b.0.name);
        keeps(topology, gang)
            && roles.all(|replicas| keeps(replicas[0].0.topology.as_ref(), replicas))
            && gang.iter().all(|(_, slot)| {
                !self.is_oversold(slot.node) && self.views[slot.node.0 as usize].closed().is_none()
            })
    }

    /// Returns the fewest nodes of any valid placement of the `missing` replicas.
    fn fewest_nodes(
        &mut self,
        first: usize,
        missing: &[RoleView],
        topology: Option<&TopologyRequest>,
    ) -> Option<usize> {
        if !self.is_valid(first, topology) {
            return None;
        }
        let Some((role, rest)) = missing.split_first() else {
            return Some(node_count(&self.replicas[first..]));
        };
        let numbers = if role.gpu_share > 0 { vec![Some(0), Some(1)] } else { vec![None] };
        let slots = (0..self.views.len() as u32).flat_map(|node| {
            numbers.iter().map(move |number| Slot { node: NodeId(node), shared_gpu: *number })
        });
        // Replicas of one role are interchangeable, so one order of their slots is enough.
        let previous = self.replicas[first..].last().filter(|last| last.0.name == role.name);
        let lowest = previous.map(|(_, slot)| *slot);
        let with_slot = |slot: Slot| {
            self.replicas.push((role.clone(), slot));
            let fewest = self.fewest_nodes(first, rest, topology);
            self.replicas.pop();
            fewest
        };
        slots.filter(|slot| Some(*slot) >= lowest).filter_map(with_slot).min()
    }
}

fn node_count(replicas: &[Placed]) -> usize {
    replicas.iter().map(|(_, slot)| slot.node).collect::<BTreeSet<_>>().len()
}

fn views() -> impl Strategy<Value = Vec<NodeView>> {
    let each = (1u64..7, 0u64..3, 0..2, 0..2, prop::bool::weighted(0.1));
    prop::collection::vec(each, 1..6).prop_map(|nodes| {
        let view = |(id, (cores, gpus, block, rack, cordoned))| {
            let view = labelled(node(id, gpu(cores, gpus)), "block", &format!("{block}"));
            NodeView { cordoned, ..labelled(view, "rack", &format!("{rack}")) }
        };
        (0..).zip(nodes).map(view).collect()
    })
}

fn requests() -> impl Strategy<Value = Option<TopologyRequest>> {
    let label = || prop::sample::select(levels().to_vec());
    let request = prop_oneof![
        label().prop_map(TopologyRequest::Required),
        label().prop_map(TopologyRequest::Preferred),
    ];
    prop::option::weighted(0.35, request)
}

fn roles() -> impl Strategy<Value = Vec<RoleView>> {
    let gpus = prop::sample::select(vec![(0, 0), (0, 0), (1, 0), (2, 0), (0, 300), (0, 600)]);
    let each = (1u32..4, 0u64..3, gpus, prop::bool::weighted(0.2), requests());
    prop::collection::vec(each, 1..3).prop_map(|roles| {
        let view = |(name, (replicas, cores, (gpus, gpu_share), spread, topology))| RoleView {
            gpu_share,
            spread,
            topology,
            ..role(name, replicas, gpu(cores, gpus))
        };
        ["A", "B"].into_iter().zip(roles).map(view).collect()
    })
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 300,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    /// Placing several roles is bin packing, so only the placement of one role is always optimal.
    #[test]
    fn placements_are_valid_and_those_of_one_role_are_optimal(
        views in views(),
        gangs in prop::collection::vec((roles(), requests(), any::<bool>()), 1..6),
    ) {
        let mut nodes = cluster(views.clone());
        let mut model = Model { views, replicas: Vec::new() };
        let mut running: Vec<(Shape, Vec<Slot>)> = Vec::new();
        for (roles, topology, ends_previous) in gangs {
            let shape = nodes.shape(&roles, topology.as_ref());
            let shape = nodes.with_flavor(&shape, &NodeRules::default(), &levels());
            // The answer after the release below is then an incremental one.
            nodes.fits(&shape, FOREVER);
            if ends_previous && let Some((previous, slots)) = running.pop() {
                for (rank, slot) in slots.iter().enumerate() {
                    nodes.release(&previous, previous.role_of(rank), *slot);
                    model.replicas.pop();
                }
            }
            let ranks: Vec<RoleView> =
                (0..shape.size() as usize).map(|rank| roles[shape.role_of(rank).0].clone()).collect();
            let first = model.replicas.len();
            let fewest = model.fewest_nodes(first, &ranks, topology.as_ref());
            let slots = nodes.start_shape(&shape);
            if slots.is_empty() {
                prop_assert!(roles.len() > 1 && !shape.is_decided_by_count() || fewest.is_none());
                prop_assert_ne!(nodes.misfit(&shape), Wait::NotTriedYet);
                continue;
            }
            prop_assert!(nodes.could_fit_empty(&shape));
            prop_assert_eq!(slots.len(), ranks.len());
            model.replicas.extend(ranks.into_iter().zip(slots.iter().copied()));
            prop_assert!(model.is_valid(first, topology.as_ref()));
            if let ([RoleView { spread: false, topology: None, .. }], None) = (&roles[..], &topology) {
                prop_assert_eq!(Some(node_count(&model.replicas[first..])), fewest);
            }
            running.push((shape, slots));
        }
    }
}
