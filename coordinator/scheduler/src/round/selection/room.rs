//! A pass for borrowers that have little more to give back than the job needs. Each GPU that is
//! freed in a place where no replica can use it is then missing in another.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use muster_model::NodeId;

use super::{Clearance, Selection};
use crate::holdings::HoldingId;
use crate::round::preempt::Search;
use crate::round::search::{Offer, least_gpu_millis};

/// An offer, with the thousandths of GPUs that it has on one node.
#[derive(Clone, Copy)]
struct Tenant {
    offer: Offer,
    gpu_millis: u64,
}

type Tenants = BTreeMap<NodeId, Vec<Tenant>>;

impl Selection<'_, '_, '_> {
    /// Starts with all offers of the job's own queue, which rule out no other. Then makes room in
    /// one domain, and lastly frees the quota that is still missing.
    pub(super) fn release_by_room(&mut self, offers: &[Offer]) -> Option<Clearance> {
        let (own, mut others): (Vec<Offer>, Vec<Offer>) =
            offers.iter().partition(|offer| self.distance(offer) == 0);
        for offer in own {
            self.try_release(offer);
        }

        others.sort_unstable_by_key(|offer| (offer.holding.weight, offer.key()));
        self.tenants_by_domain(&others).values().find_map(|tenants| {
            self.trial(|selection| {
                let released = selection.make_room(tenants)?;
                let mut rest = others.iter().filter(|offer| !released.contains(&offer.holding.id));
                while !selection.fits() {
                    selection.try_release(*rest.next()?);
                }
                selection.settle_by_price()
            })
        })
    }

    /// All nodes are in one domain unless the job requires one.
    fn tenants_by_domain(&mut self, offers: &[Offer]) -> BTreeMap<Option<u32>, Tenants> {
        let Search { candidate, until, .. } = self.search;
        let shape = candidate.shape();
        let records = self.round.records;
        let mut tenants = Tenants::new();
        for &offer in offers {
            let job = &records.jobs[&offer.holding.id.job];
            let mut by_node: BTreeMap<NodeId, u64> = BTreeMap::new();
            for replica in job.replicas(offer.holding.id.part) {
                let sum = by_node.entry(replica.slot.node).or_default();
                *sum = sum.saturating_add(job.shape.gpu_millis(replica.role));
            }
            for (node, gpu_millis) in by_node.into_iter().filter(|(_, gpus)| *gpus > 0) {
                tenants.entry(node).or_default().push(Tenant { offer, gpu_millis });
            }
        }

        let mut domains: BTreeMap<Option<u32>, Tenants> = BTreeMap::new();
        for (node, on_node) in tenants {
            if self.round.nodes.can_use(shape, node) && !self.round.is_reserved(node, until) {
                let domain = self.round.nodes.required_domain(shape, node);
                domains.entry(domain).or_default().insert(node, on_node);
            }
        }
        domains
    }

    /// Makes room for one replica at a time, where the victims weigh least. Returns the victims
    /// once the nodes have room for the job.
    fn make_room(&mut self, tenants: &Tenants) -> Option<BTreeSet<HoldingId>> {
        let Search { candidate, until, .. } = self.search;
        let mut released = BTreeSet::new();
        let mut places: BinaryHeap<_> = tenants.keys().map(|node| Reverse((0, *node))).collect();
        while !self.round.nodes.fits(candidate.shape(), until) {
            let Reverse((known_weight, node)) = places.pop()?;
            let mut staying = tenants[&node].clone();
            staying.retain(|Tenant { offer, .. }| {
                !released.contains(&offer.holding.id) && self.cause(offer).is_some()
            });
            self.round.work += staying.len();

            let Some(victims) = self.victims_for_replica(node, staying) else { continue };
            let weights = victims.iter().map(|offer| offer.holding.weight);
            let weight = weights.fold(0, u64::saturating_add);
            if weight > known_weight {
                places.push(Reverse((weight, node)));
            } else if self.release_all_or_none(&victims) {
                released.extend(victims.iter().map(|offer| offer.holding.id));
                places.push(Reverse((0, node)));
            }
        }
        Some(released)
    }

    /// The tenants that come closest to the GPUs that one more replica lacks, the smallest first.
    fn victims_for_replica(&self, node: NodeId, mut tenants: Vec<Tenant>) -> Option<Vec<Offer>> {
        let need = least_gpu_millis(self.search.candidate.shape());
        let mut missing = need - self.round.nodes.free_gpu_millis(node).checked_rem(need)?;
        let mut victims = Vec::new();
        while missing > 0 {
            let sizes = tenants.iter().map(|tenant| tenant.gpu_millis);
            let small = sizes.filter(|gpus| *gpus <= missing).fold(0, u64::saturating_add);
            // A tenant that frees too much is only taken if the others do not free enough.
            let takes_large = small < missing;
            let (index, _) = tenants.iter().enumerate().min_by_key(|(_, tenant)| {
                let is_large = tenant.gpu_millis > missing;
                (is_large != takes_large, tenant.gpu_millis.abs_diff(missing))
            })?;

            let tenant = tenants.remove(index);
            missing = missing.saturating_sub(tenant.gpu_millis);
            victims.push(tenant.offer);
        }
        victims.sort_by_key(|offer| offer.holding.weight);
        Some(victims)
    }

    fn release_all_or_none(&mut self, offers: &[Offer]) -> bool {
        let earlier = self.victims.len();
        let all_give_way = offers.iter().all(|offer| self.try_release(*offer));
        if !all_give_way {
            for offer in self.victims.drain(earlier..) {
                self.round.occupy(offer.holding.id);
            }
        }
        all_give_way
    }
}
