//! Answers repeatedly whether one gang fits, while slots are taken and released.

use muster_model::Timestamp;

use super::Nodes;
use super::shape::Shape;
use super::trial::{Basis, Trial};

/// How many replicas of each role of one shape fit where.
#[derive(Debug)]
pub(super) struct Tally {
    shape: u64,
    until: Timestamp,
    roles: Vec<RoleTally>,
    /// The rows that have changed since they were counted.
    changed: Vec<usize>,
    rows: usize,
}

#[derive(Debug)]
struct RoleTally {
    by_row: Vec<u32>,
    /// Without a required level, the whole cluster is one domain.
    by_domain: Vec<u64>,
    /// The number of domains that hold all replicas that are alike.
    sufficient: usize,
}

impl Tally {
    fn new(trial: &Trial<'_>, until: Timestamp) -> Self {
        let rows = trial.nodes.rows.len();
        let count_role = |role: usize| {
            let level = trial.shape.outer_bound(role);
            let domains = level.map_or(1, |level| trial.nodes.domains.get(level).count());
            let mut tally =
                RoleTally { by_row: vec![0; rows], by_domain: vec![0; domains], sufficient: 0 };
            let candidates = trial.candidates(role, None, u32::MAX);
            tally.update(trial, role, candidates.iter().map(|node| (node.row, node.count)));
            tally
        };
        let roles = (0..trial.replicas.len()).map(count_role).collect();
        Self { shape: trial.shape.id(), until, roles, changed: Vec::new(), rows }
    }

    /// Records the change of a row. Returns false if counting from scratch has become cheaper.
    pub(super) fn note_change(&mut self, row: usize) -> bool {
        if self.changed.last() != Some(&row) {
            self.changed.push(row);
        }
        row < self.rows && self.changed.len() <= self.rows
    }

    fn catch_up(&mut self, trial: &Trial<'_>) {
        for (role, tally) in self.roles.iter_mut().enumerate() {
            let count = |row: usize| trial.candidate(role, row).map_or(0, |node| node.count);
            tally.update(trial, role, self.changed.iter().map(|row| (*row, count(*row))));
        }
        self.changed.clear();
    }
}

impl RoleTally {
    fn update(
        &mut self,
        trial: &Trial<'_>,
        role: usize,
        counts: impl Iterator<Item = (usize, u32)>,
    ) {
        let domains = trial.shape.outer_bound(role).map(|level| trial.nodes.domains.get(level));
        let replicas = trial.shape.alike_replicas(role);
        for (row, count) in counts {
            let Some(domain) = domains.map_or(Some(0), |domains| domains.of(row)) else { continue };
            let total = &mut self.by_domain[domain as usize];
            let was_sufficient = *total >= replicas;
            *total = *total + u64::from(count) - u64::from(self.by_row[row]);
            self.by_row[row] = count;
            self.sufficient += usize::from(*total >= replicas);
            self.sufficient -= usize::from(was_sufficient);
        }
    }
}

impl Nodes {
    /// Whether [`Self::fit`] would find slots. While the shape and `until` stay the same, a call
    /// only looks at the nodes that have changed since the last one.
    pub fn fits(&mut self, shape: &Shape, until: Timestamp) -> bool {
        self.prepare(shape);
        let known = self.tally.take().filter(|old| old.shape == shape.id() && old.until == until);
        if known.is_none() {
            self.reindex();
        }
        let trial = Trial::new(self, shape, Basis::Now(until));
        let mut tally = known.unwrap_or_else(|| Tally::new(&trial, until));
        tally.catch_up(&trial);
        let each_role_fits = (tally.roles.iter().zip(&trial.replicas))
            .all(|(role, replicas)| *replicas == 0 || role.sufficient > 0);
        self.tally = Some(tally);
        each_role_fits
            && (shape.is_decided_by_count() || self.fit_any_model(shape, 0, until).is_some())
    }
}
