//! Gangs whose size may differ from one generation to the next.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::gang::{GangSpec, RoleIndex};
use crate::template::Template;

/// The allowed replica counts of a gang's last role. The role itself holds the current count.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Elastic {
    /// The minimum number of replicas.
    #[serde(rename = "least")]
    pub min: u32,
    /// The desired number of replicas, which is used if there is room.
    #[serde(rename = "wanted")]
    pub desired: u32,
    /// The injected variables that are a multiple of the gang's size, each with its factor.
    pub variables: BTreeMap<String, u32>,
}

impl GangSpec {
    /// The limits of a role whose size may change.
    pub fn elastic_of(&self, role: RoleIndex) -> Option<&Elastic> {
        let is_last = role.0 + 1 == self.roles.len();
        if is_last { self.elastic.as_ref() } else { None }
    }

    /// The sizes that the whole gang may have.
    pub fn sizes(&self) -> std::ops::RangeInclusive<u32> {
        match &self.elastic {
            Some(elastic) => {
                self.fixed_replicas() + elastic.min..=self.fixed_replicas() + elastic.desired
            }
            None => self.size()..=self.size(),
        }
    }

    /// Returns the number of replicas in all roles but the last.
    fn fixed_replicas(&self) -> u32 {
        self.roles.iter().rev().skip(1).map(|role| role.replicas).sum()
    }

    /// Returns a copy of the gang with `size` replicas, which must be within [`Self::sizes`].
    pub fn resized(&self, size: u32) -> Self {
        let mut gang = self.clone();
        let Some(elastic) = self.elastic.as_ref() else {
            return gang;
        };
        if size == self.size() {
            return gang;
        }
        if let Some(last) = gang.roles.last_mut() {
            last.replicas = size - self.fixed_replicas();
        }
        for variable in gang.roles.iter_mut().flat_map(|role| &mut role.env) {
            if let Some(factor) = elastic.variables.get(&variable.name) {
                variable.value = Template::text((u64::from(size) * u64::from(*factor)).to_string());
            }
        }
        gang
    }
}
