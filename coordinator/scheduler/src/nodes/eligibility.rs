//! Caches which nodes the rules of a role allow.

use std::cell::Cell;
use std::collections::BTreeMap;

use muster_model::{NodeRules, NodeView, RoleView};

/// Limit for the cached sets of rules. Each takes one byte per node.
const MAX_CACHED_RULES: usize = 256;

/// What the labels and taints of a node mean for a role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Allowed,
    /// The node is used only if no other fits, as with `PreferNoSchedule`.
    Avoided,
    Forbidden,
}

/// The access to each row, filled in when it is first needed.
#[derive(Debug, Default)]
pub(super) struct AccessTable(Vec<Cell<Option<Access>>>);

#[derive(Debug, Default)]
pub(super) struct Eligibility {
    tables: BTreeMap<NodeRules, AccessTable>,
}

impl Access {
    pub(super) fn of(rules: &NodeRules, node: Option<&NodeView>) -> Self {
        match node {
            Some(node) if rules.obstacle(node.facts()).is_none() => {
                if rules.avoids(node.facts()) {
                    Self::Avoided
                } else {
                    Self::Allowed
                }
            }
            _ => Self::Forbidden,
        }
    }
}

impl AccessTable {
    pub(super) fn get(&self, row: usize, compute: impl FnOnce() -> Access) -> Access {
        let access = self.0[row].get().unwrap_or_else(compute);
        self.0[row].set(Some(access));
        access
    }
}

impl Eligibility {
    pub(super) fn prepare(&mut self, roles: &[RoleView], rows: usize) {
        if self.tables.len() > MAX_CACHED_RULES {
            self.tables.clear();
        }
        for role in roles {
            match self.tables.get_mut(&role.rules) {
                Some(table) => table.0.resize(rows, Cell::new(None)),
                None => {
                    let table = AccessTable(vec![Cell::new(None); rows]);
                    self.tables.insert(role.rules.clone(), table);
                }
            }
        }
    }

    /// Returns the table of rules that have been prepared.
    pub(super) fn table(&self, rules: &NodeRules) -> &AccessTable {
        &self.tables[rules]
    }

    pub(super) fn forget(&mut self, row: usize) {
        self.tables.values().filter_map(|table| table.0.get(row)).for_each(|cell| cell.set(None));
    }
}
