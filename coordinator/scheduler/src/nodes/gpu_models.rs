//! Gives a gang GPUs of one model where it can, because its slowest rank sets the pace of all.
//!
//! A gang is first placed without regard to models. Only if that mixes them is it tried on each
//! model alone, so this never keeps a gang from starting, and costs nothing with one model.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_model::{GpuVendor, NodeView, RoleView, Slot, Timestamp};

use super::Nodes;
use super::eligibility::Access;
use super::shape::Shape;
use super::trial::{Basis, Trial};

/// The value of a node's label for the model of its GPUs.
pub(super) type GpuModel = Arc<str>;

/// The number of nodes with each model.
#[derive(Debug, Default)]
pub(super) struct GpuModels(BTreeMap<GpuModel, usize>);

impl GpuModels {
    /// Counts the new view of a node in place of its `old` model, and returns its model.
    pub(super) fn replace(
        &mut self,
        old: Option<GpuModel>,
        view: Option<&NodeView>,
    ) -> Option<GpuModel> {
        if let Some(old) = old
            && let Some(count) = self.0.get_mut(&old)
        {
            *count -= 1;
            if *count == 0 {
                self.0.remove(&old);
            }
        }

        let view = view?;
        let label = view.labels.get(GpuVendor::of(&view.capacity).model_label())?;
        let entry = self.0.entry(label.as_str().into());
        let model = Arc::clone(entry.key());
        *entry.or_default() += 1;
        Some(model)
    }

    pub(super) fn are_several(&self) -> bool {
        self.0.len() > 1
    }
}

pub(super) fn uses_gpus(role: &RoleView) -> bool {
    role.gpu_share > 0 || role.request.iter().any(|(name, amount)| amount > 0 && name.is_gpu())
}

impl Nodes {
    /// Returns as many slots as `mixed` with GPUs of one model, if `mixed` has several and one
    /// model serves the gang's own requests equally well.
    pub(super) fn on_one_model(
        &self,
        shape: &Shape,
        mixed: &[Slot],
        until: Timestamp,
    ) -> Option<Vec<Slot>> {
        if !self.gpu_models.are_several() {
            return None;
        }
        let used = self.models_of(shape, mixed.iter().copied().enumerate());
        if used.len() < 2 {
            return None;
        }

        let mut trial = Trial::new(self, shape, Basis::Now(until));
        let allowed = trial.compromises(mixed);
        *trial.replicas.last_mut()? += mixed.len() as u32 - shape.size();

        let mut placements = Vec::new();
        for model in self.gpu_models.0.keys() {
            trial.only_model = Some(model);
            let Some(slots) = trial.fit() else { continue };
            if trial.compromises(&slots).iter().zip(&allowed).all(|(new, old)| new <= old) {
                // The scores have chosen the nodes of `mixed`, so its models come first.
                placements.push((trial.changed.len(), !used.contains(model), slots));
            }
        }
        placements.into_iter().min().map(|(_, _, slots)| slots)
    }

    /// The models of the nodes on which the ranks with GPUs are.
    pub(super) fn models_of(
        &self,
        shape: &Shape,
        ranks: impl Iterator<Item = (usize, Slot)>,
    ) -> BTreeSet<&GpuModel> {
        let has_gpus: Vec<bool> = shape.roles().iter().map(uses_gpus).collect();
        let with_gpus = ranks.filter(|(rank, _)| has_gpus[shape.role_of(*rank).0]);
        let rows = with_gpus.filter_map(|(_, slot)| self.row_of.get(&slot.node));
        rows.filter_map(|row| self.rows[*row].gpu_model.as_ref()).collect()
    }
}

impl Trial<'_> {
    /// Counts how far slots fall short of each preference that the gang has stated: ranks on
    /// avoided nodes, spread ranks that share a node, and domains of its topology.
    fn compromises(&self, slots: &[Slot]) -> Vec<usize> {
        let roles = self.shape.roles();
        let mut rows = vec![Vec::new(); roles.len()];
        for (rank, slot) in slots.iter().enumerate() {
            rows[self.shape.role_of(rank).0].push(self.nodes.row_of[&slot.node]);
        }

        let mut avoided = 0;
        let mut spread = Vec::new();
        for (role, rows) in rows.iter().enumerate() {
            avoided +=
                rows.iter().filter(|row| self.access(role, **row) == Access::Avoided).count();
            if roles[role].spread {
                spread.extend(rows);
            }
        }
        let sharing = spread.len() - BTreeSet::<&usize>::from_iter(spread).len();
        let mut counts = vec![avoided, sharing];

        // The layouts of the roles are followed by that of the whole gang.
        rows.push(rows.concat());
        for (layout, rows) in self.shape.layouts().zip(&rows) {
            for depth in 1..=layout.depth {
                let domains = self.nodes.domains.get(&layout.levels[..depth]);
                let used: BTreeSet<Option<u32>> = rows.iter().map(|row| domains.of(*row)).collect();
                counts.push(used.len());
            }
        }
        counts
    }
}
