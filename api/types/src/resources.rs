//! Amounts of resources: requests of replicas and capacities of nodes.
//!
//! Amounts are integers in a base unit: millicores for `cpu`, bytes for `memory`,
//! `ephemeral-storage` and `hugepages-*`, devices for everything else.

use std::collections::BTreeMap;
use std::fmt;

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::quantity::Quantity;

/// The thousandths of one GPU, in which shares of a GPU are counted.
pub const WHOLE_GPU: u16 = 1000;

pub(crate) const MIG_PREFIX: &str = "nvidia.com/mig-";

/// The name of a resource: `cpu`, `memory`, `nvidia.com/gpu`, `example.com/dongle`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
#[serde(transparent)]
pub struct ResourceName(pub String);

/// The maker of a node's GPUs. An agent assigns those of only one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum GpuVendor {
    #[default]
    Nvidia,
    Amd,
}

impl GpuVendor {
    /// Every vendor.
    pub const ALL: [Self; 2] = [Self::Nvidia, Self::Amd];

    /// Returns the vendor whose GPUs a node with this capacity assigns.
    pub fn of(capacity: &Resources) -> Self {
        let offers =
            |vendor: Self| capacity.iter().any(|(name, amount)| amount > 0 && vendor.makes(name));
        if offers(Self::Amd) && !offers(Self::Nvidia) { Self::Amd } else { Self::Nvidia }
    }

    /// The resource of its whole GPUs.
    pub fn resource(self) -> ResourceName {
        match self {
            Self::Nvidia => ResourceName::nvidia_gpu(),
            Self::Amd => ResourceName("amd.com/gpu".into()),
        }
    }

    /// Whether a resource stands for its GPUs, or for slices of them.
    pub fn makes(self, resource: &ResourceName) -> bool {
        match self {
            Self::Nvidia => resource.is_nvidia_device(),
            Self::Amd => *resource == self.resource(),
        }
    }

    /// The node label that names the model of its GPUs, as its own node labeller does.
    pub fn model_label(self) -> &'static str {
        match self {
            Self::Nvidia => "nvidia.com/gpu.product",
            Self::Amd => "amd.com/gpu.product-name",
        }
    }

    /// The variable that chooses among its GPUs.
    pub fn visibility_variable(self) -> &'static str {
        match self {
            Self::Nvidia => "CUDA_VISIBLE_DEVICES",
            Self::Amd => "HIP_VISIBLE_DEVICES",
        }
    }
}

/// The unit of a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Unit {
    Millicores,
    Bytes,
    Devices,
}

impl ResourceName {
    /// The resource `cpu`.
    pub fn cpu() -> Self {
        Self("cpu".into())
    }

    /// The resource `memory`.
    pub fn memory() -> Self {
        Self("memory".into())
    }

    /// The resource `nvidia.com/gpu`.
    pub fn nvidia_gpu() -> Self {
        Self("nvidia.com/gpu".into())
    }

    /// The resource of MIG slices with a profile such as `1g.18gb`.
    pub fn nvidia_mig(profile: &str) -> Self {
        Self(format!("{MIG_PREFIX}{profile}"))
    }

    /// Whether it stands for GPUs that agents assign to containers. Other extended resources are
    /// only counted.
    pub fn is_gpu(&self) -> bool {
        GpuVendor::ALL.iter().any(|vendor| vendor.makes(self))
    }

    /// Whether it is `nvidia.com/gpu` or the resource of MIG slices.
    pub fn is_nvidia_device(&self) -> bool {
        *self == Self::nvidia_gpu() || self.0.starts_with(MIG_PREFIX)
    }

    /// Whether it is an extended resource, which is counted in whole devices and whose request and
    /// limit must be equal (in Kubernetes: a qualified name outside of `kubernetes.io`).
    pub fn is_extended(&self) -> bool {
        self.unit() == Unit::Devices
    }

    fn unit(&self) -> Unit {
        match self.0.as_str() {
            "cpu" => Unit::Millicores,
            "memory" | "ephemeral-storage" | "storage" => Unit::Bytes,
            name if name.starts_with("hugepages-") => Unit::Bytes,
            _ => Unit::Devices,
        }
    }

    /// A quantity of this resource in its base unit; `None` if it is negative, too large, or a
    /// fraction of a device.
    pub fn amount(&self, quantity: Quantity) -> Option<u64> {
        match self.unit() {
            Unit::Millicores => quantity.millis(),
            Unit::Bytes => quantity.units(),
            Unit::Devices if quantity.is_whole() => quantity.units(),
            Unit::Devices => None,
        }
    }

    /// An amount as an exact Kubernetes quantity.
    pub fn quantity(&self, amount: u64) -> String {
        match self.unit() {
            Unit::Millicores if !amount.is_multiple_of(1000) => format!("{amount}m"),
            Unit::Millicores => (amount / 1000).to_string(),
            Unit::Bytes | Unit::Devices => amount.to_string(),
        }
    }

    /// An amount as a person reads it: `1500m` cores as `1.5`, bytes with a binary suffix.
    pub fn show(&self, amount: u64) -> String {
        match self.unit() {
            Unit::Millicores if amount.is_multiple_of(1000) => (amount / 1000).to_string(),
            Unit::Millicores => format!("{amount}m"),
            Unit::Devices => amount.to_string(),
            Unit::Bytes => show_bytes(amount),
        }
    }
}

/// Parses a fraction of one GPU into thousandths. It rounds down, so that three times `0.3333` fit.
pub fn parse_gpu_share(text: &str) -> Option<u16> {
    let fraction = text.trim().parse::<f64>().ok().filter(|value| *value > 0.0 && *value <= 1.0)?;
    // The product may lie just below a whole number.
    Some(((fraction * f64::from(WHOLE_GPU) + 1e-6) as u16).max(1))
}

/// Formats thousandths of GPUs as a number of GPUs, such as `0.25` or `3`.
pub fn show_gpu_millis(millis: u64) -> String {
    let whole = u64::from(WHOLE_GPU);
    let text = format!("{}.{:03}", millis / whole, millis % whole);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

fn show_bytes(bytes: u64) -> String {
    let mut value = bytes;
    let mut suffix = "";
    for next in ["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"] {
        if value < 1024 || !value.is_multiple_of(1024) {
            break;
        }
        value /= 1024;
        suffix = next;
    }
    if value < 10_240 {
        return format!("{value}{suffix}");
    }
    // Not a round number: one decimal in the largest unit that fits, rounded down.
    let mut scale = 1u64;
    let mut name = "";
    for (index, next) in ["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"].into_iter().enumerate() {
        let candidate = 1u64 << (10 * (index as u32 + 1));
        if bytes < candidate {
            break;
        }
        (scale, name) = (candidate, next);
    }
    let tenths = u128::from(bytes) * 10 / u128::from(scale);
    format!("{}.{}{name}", tenths / 10, tenths % 10)
}

impl From<&str> for ResourceName {
    fn from(name: &str) -> Self {
        Self(name.into())
    }
}

/// Amounts by resource name. Missing names count as zero, and zero amounts are not stored, so that
/// equal contents compare equal.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Resources(BTreeMap<ResourceName, u64>);

impl Resources {
    /// No resources.
    pub fn new() -> Self {
        Self::default()
    }

    /// The amount of one resource, in its base unit.
    pub fn get(&self, name: &ResourceName) -> u64 {
        self.0.get(name).copied().unwrap_or(0)
    }

    /// Sets the amount of one resource.
    pub fn set(&mut self, name: ResourceName, amount: u64) {
        if amount == 0 {
            self.0.remove(&name);
        } else {
            self.0.insert(name, amount);
        }
    }

    /// Builder-style [`Resources::set`].
    #[must_use]
    pub fn with(mut self, name: impl Into<ResourceName>, amount: u64) -> Self {
        self.set(name.into(), amount);
        self
    }

    /// All non-zero amounts, ordered by name.
    pub fn iter(&self) -> impl Iterator<Item = (&ResourceName, u64)> {
        self.0.iter().map(|(name, amount)| (name, *amount))
    }

    /// Whether all amounts are zero.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds `other`, saturating.
    pub fn add(&mut self, other: &Self) {
        for (name, amount) in other.iter() {
            let sum = self.get(name).saturating_add(amount);
            self.set(name.clone(), sum);
        }
    }

    /// Subtracts `other`. Returns false and changes nothing if there is not enough of something.
    pub fn checked_sub(&mut self, other: &Self) -> bool {
        if !self.covers(other) {
            return false;
        }
        for (name, amount) in other.iter() {
            let rest = self.get(name) - amount;
            self.set(name.clone(), rest);
        }
        true
    }

    /// Subtracts `other`, stopping at zero.
    pub fn saturating_sub(&self, other: &Self) -> Self {
        let mut rest = self.clone();
        for (name, amount) in other.iter() {
            let left = rest.get(name).saturating_sub(amount);
            rest.set(name.clone(), left);
        }
        rest
    }

    /// Whether every amount is at least as large as in `other`.
    pub fn covers(&self, other: &Self) -> bool {
        other.iter().all(|(name, amount)| self.get(name) >= amount)
    }

    /// The larger of both amounts for every resource.
    pub fn max(&self, other: &Self) -> Self {
        let mut larger = self.clone();
        for (name, amount) in other.iter() {
            larger.set(name.clone(), larger.get(name).max(amount));
        }
        larger
    }
}

impl FromIterator<(ResourceName, u64)> for Resources {
    fn from_iter<I: IntoIterator<Item = (ResourceName, u64)>>(pairs: I) -> Self {
        let mut resources = Self::new();
        for (name, amount) in pairs {
            resources.set(name, amount);
        }
        resources
    }
}

impl fmt::Display for Resources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_empty() {
            return f.write_str("nothing");
        }
        for (position, (name, amount)) in self.iter().enumerate() {
            let comma = if position == 0 { "" } else { ", " };
            write!(f, "{comma}{name}={}", name.show(amount))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subtraction_is_all_or_nothing() {
        let mut free = Resources::new().with("cpu", 4000).with("nvidia.com/gpu", 2);
        assert!(!free.checked_sub(&Resources::new().with("cpu", 1000).with("nvidia.com/gpu", 3)));
        assert_eq!(free, Resources::new().with("cpu", 4000).with("nvidia.com/gpu", 2));
        assert!(free.checked_sub(&Resources::new().with("nvidia.com/gpu", 2)));
        assert_eq!(free, Resources::new().with("cpu", 4000));
    }

    #[test]
    fn a_fraction_of_a_device_is_refused_and_cpu_counts_thousandths() {
        let half: Quantity = "500m".parse().unwrap();
        assert_eq!(ResourceName::cpu().amount(half), Some(500));
        assert_eq!(ResourceName::nvidia_gpu().amount(half), None);
        assert_eq!(ResourceName::memory().amount("1Gi".parse().unwrap()), Some(1 << 30));
    }

    #[test]
    fn every_share_of_a_gpu_reads_back_as_it_is_shown() {
        for share in 1..=WHOLE_GPU {
            assert_eq!(parse_gpu_share(&show_gpu_millis(share.into())), Some(share));
        }
        assert_eq!([0, 250, 10_000].map(show_gpu_millis), ["0", "0.25", "10"]);
        assert_eq!([" .5", "0.3337", "1e-9"].map(parse_gpu_share), [500, 333, 1].map(Some));
        for text in ["", "0", "-0.5", "1.5", "NaN", "inf", "half", "500m"] {
            assert_eq!(parse_gpu_share(text), None, "{text}");
        }
    }

    #[test]
    fn amounts_read_well() {
        assert_eq!(ResourceName::memory().show(16 << 30), "16Gi");
        assert_eq!(ResourceName::memory().show(25_000_000_123), "23.2Gi");
        assert_eq!(ResourceName::cpu().show(1500), "1500m");
        assert_eq!(
            Resources::new().with("cpu", 2000).with("memory", 1 << 20).to_string(),
            "cpu=2, memory=1Mi"
        );
    }
}
