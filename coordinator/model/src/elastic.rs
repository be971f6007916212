//! Gangs whose size may differ from one generation to the next.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::gang::{GangSpec, RoleIndex};
use crate::template::Template;

/// How many replicas the last role of a gang may have. The role itself says how many it has now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Elastic {
    /// The fewest that the gang runs with.
    pub least: u32,
    /// How many it gets when there is room.
    pub wanted: u32,
    /// The injected variables that are a multiple of the gang's size, each with its factor.
    pub variables: BTreeMap<String, u32>,
}

impl GangSpec {
    /// The limits of a role whose size may change.
    #[must_use]
    pub fn elastic_of(&self, role: RoleIndex) -> Option<&Elastic> {
        self.elastic.as_ref().filter(|_| role.0 + 1 == self.roles.len())
    }

    /// The sizes that the whole gang may have.
    #[must_use]
    pub fn sizes(&self) -> std::ops::RangeInclusive<u32> {
        match &self.elastic {
            Some(elastic) => self.fixed() + elastic.least..=self.fixed() + elastic.wanted,
            None => self.size()..=self.size(),
        }
    }

    /// The replicas of all roles but the last.
    fn fixed(&self) -> u32 {
        self.roles.iter().rev().skip(1).map(|role| role.replicas).sum()
    }

    /// The same gang with one of its [`Self::sizes`].
    #[must_use]
    pub fn resized(&self, size: u32) -> Self {
        let mut gang = self.clone();
        let Some(elastic) = self.elastic.as_ref().filter(|_| size != self.size()) else {
            return gang;
        };
        if let Some(last) = gang.roles.last_mut() {
            last.replicas = size - self.fixed();
        }
        for variable in gang.roles.iter_mut().flat_map(|role| &mut role.env) {
            if let Some(factor) = elastic.variables.get(&variable.name) {
                variable.value = Template::text((u64::from(size) * u64::from(*factor)).to_string());
            }
        }
        gang
    }
}
