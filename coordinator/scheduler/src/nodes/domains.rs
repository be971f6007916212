//! Groups nodes into the domains of a topology level, such as racks.
//!
//! A level is named by the labels from the top of the topology down to it, because the name of a
//! rack may be unique only within its block.

use std::collections::BTreeMap;

use super::row::Row;

/// Limit for the cached levels. Each takes about 20 bytes per node.
const MAX_CACHED_LEVELS: usize = 64;

/// The domains of one level, numbered so that those with the same parent are adjacent.
#[derive(Debug, Default)]
pub(super) struct Domains {
    of_row: Vec<Option<u32>>,
    members: Vec<Vec<usize>>,
}

#[derive(Debug, Default)]
pub(super) struct DomainCache {
    levels: BTreeMap<Vec<String>, Domains>,
}

/// Returns the values that name a node's domain. A node without the level's own label has none.
pub(super) fn path<'a>(labels: &[String], row: &'a Row) -> Option<Vec<&'a str>> {
    let values = &row.view.as_ref()?.labels;
    values.get(labels.last()?)?;
    Some(labels.iter().map(|label| values.get(label).map_or("", String::as_str)).collect())
}

impl Domains {
    fn new(labels: &[String], rows: &[Row]) -> Self {
        let mut by_path: BTreeMap<Vec<&str>, Vec<usize>> = BTreeMap::new();
        for (index, row) in rows.iter().enumerate() {
            if let Some(path) = path(labels, row) {
                by_path.entry(path).or_default().push(index);
            }
        }
        let members: Vec<Vec<usize>> = by_path.into_values().collect();
        let mut of_row = vec![None; rows.len()];
        for (domain, rows) in (0..).zip(&members) {
            for row in rows.iter() {
                of_row[*row] = Some(domain);
            }
        }
        Self { of_row, members }
    }

    pub(super) fn of(&self, row: usize) -> Option<u32> {
        self.of_row.get(row).copied().flatten()
    }

    pub(super) fn count(&self) -> usize {
        self.members.len()
    }

    pub(super) fn members(&self, domain: u32) -> &[usize] {
        &self.members[domain as usize]
    }
}

impl DomainCache {
    pub(super) fn prepare(&mut self, labels: &[String], rows: &[Row]) {
        if !self.levels.contains_key(labels) {
            self.levels.insert(labels.to_vec(), Domains::new(labels, rows));
        }
    }

    /// Returns a level that has been prepared.
    pub(super) fn get(&self, labels: &[String]) -> &Domains {
        &self.levels[labels]
    }

    pub(super) fn trim(&mut self) {
        if self.levels.len() > MAX_CACHED_LEVELS {
            self.clear();
        }
    }

    pub(super) fn clear(&mut self) {
        self.levels.clear();
    }
}
