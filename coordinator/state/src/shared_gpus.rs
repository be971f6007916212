//! The GPUs of a node that replicas share.

use std::collections::BTreeMap;

use muster_model::{ResourceName, Resources, WHOLE_GPU};

/// The reserved thousandths of each shared GPU of one node, by the number in its replicas' slots.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SharedGpus(BTreeMap<u16, u64>);

impl SharedGpus {
    /// Adds the share of a replica, if it has one.
    pub(crate) fn add(&mut self, number: Option<u16>, share: u16) {
        if let Some(number) = number
            && share > 0
        {
            *self.0.entry(number).or_default() += u64::from(share);
        }
    }

    /// Reverses [`Self::add`].
    pub(crate) fn remove(&mut self, number: Option<u16>, share: u16) {
        if let Some((number, used)) = number.and_then(|number| self.0.remove_entry(&number))
            && used > share.into()
        {
            self.0.insert(number, used - u64::from(share));
        }
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        for (number, used) in &other.0 {
            *self.0.entry(*number).or_default() += used;
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The whole GPUs that are being shared.
    pub(crate) fn devices(&self) -> Resources {
        Resources::new().with(ResourceName::nvidia_gpu(), self.0.len() as u64)
    }

    /// Returns a GPU whose shares add up to more than the whole.
    pub(crate) fn oversold(&self) -> Option<u16> {
        self.0.iter().find(|(_, used)| **used > WHOLE_GPU.into()).map(|(number, _)| *number)
    }

    /// The free thousandths of each GPU.
    pub fn free(&self) -> impl Iterator<Item = u64> {
        self.0.values().map(|used| u64::from(WHOLE_GPU).saturating_sub(*used))
    }
}
