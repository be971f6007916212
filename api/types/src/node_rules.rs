//! Scheduling constraints of a pod template: `nodeSelector`, required `nodeAffinity` and
//! tolerations, as in `core/v1`.

use std::collections::BTreeMap;
use std::fmt;

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::annotations::{HOST_NAME, OWNER_ONLY, SPARE};
use crate::cuda::{CudaNeed, CudaVersion};
use crate::gpu_model::has_gpu_model;
use crate::names::NodeName;
use crate::taint::{Taint, TaintEffect, Tolerated, Toleration};
use crate::time::Millis;

/// The label that has a node's name.
const NODE_NAME_LABEL: &str = "kubernetes.io/hostname";

/// Returns the values by which a label selects a node. A node keeps its name when its host is
/// renamed, and then answers to both names.
pub fn node_label_values<'a>(
    labels: &'a BTreeMap<String, String>,
    key: &str,
) -> impl Iterator<Item = &'a String> + use<'a> {
    let host = if key == NODE_NAME_LABEL { labels.get(HOST_NAME) } else { None };
    labels.get(key).into_iter().chain(host)
}

/// Whether a node with these labels matches one entry of a selector.
pub fn has_node_label(labels: &BTreeMap<String, String>, key: &str, value: &str) -> bool {
    node_label_values(labels, key).any(|own| own == value)
}

/// One requirement on a node's labels.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LabelRule {
    /// The label.
    pub key: String,
    /// The requirement on its value.
    pub rule: Rule,
}

/// A requirement on a label's value.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Rule {
    /// It has one of these values.
    In(Vec<String>),
    /// It has none of these values, or does not exist.
    NotIn(Vec<String>),
    /// It exists.
    Exists,
    /// It does not exist.
    DoesNotExist,
    /// It is an integer greater than this one.
    Gt(i64),
    /// It is an integer less than this one.
    Lt(i64),
}

/// A requirement on a node's name (`matchFields` with `metadata.name`).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum NameRule {
    /// This node.
    Is(String),
    /// Any but this one.
    IsNot(String),
}

/// A term of a node affinity: all of its requirements must match. A term without requirements
/// matches no node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct NodeTerm {
    /// `matchExpressions`.
    pub labels: Vec<LabelRule>,
    /// `matchFields`.
    pub names: Vec<NameRule>,
}

/// A role's scheduling constraints.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct NodeRules {
    /// Labels that the node must have.
    pub selector: BTreeMap<String, String>,
    /// One of these terms must match; `None`: no requirement.
    pub affinity: Option<Vec<NodeTerm>>,
    /// The node must have one of these GPU models; empty: no requirement.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gpu_models: Vec<String>,
    /// What the node's NVIDIA driver should support.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cuda: Option<CudaNeed>,
    /// Taints that it tolerates.
    pub tolerations: Vec<Toleration>,
    /// Nodes that are used only if no other fits.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub avoided_nodes: Vec<NodeName>,
    /// The node that is used if the whole gang fits there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preferred_node: Option<String>,
    /// Whether the job is not one of the cluster's owner, and so may not use a node that takes only
    /// those.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_guest: bool,
}

/// The properties of a node that constraints refer to.
#[derive(Debug, Clone, Copy)]
pub struct NodeFacts<'a> {
    pub name: &'a NodeName,
    /// Its labels, from the agent and from operators.
    pub labels: &'a BTreeMap<String, String>,
    pub taints: &'a [Taint],
}

/// Why a role cannot use a node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Obstacle {
    /// Its agent is unreachable.
    Unreachable,
    /// It is cordoned.
    Cordoned,
    /// It has a taint that the role does not tolerate.
    Taint(Taint),
    /// It does not have a label from `nodeSelector`.
    Label {
        /// The label's key.
        key: String,
        /// The required value.
        value: String,
    },
    /// No term of the required node affinity matches.
    Affinity,
    /// It has none of these GPU models.
    GpuModel(Vec<String>),
    /// Its driver does not support this major version of CUDA.
    Cuda(u32),
    /// It takes only the jobs of the cluster's owner.
    OwnerOnly,
}

/// How many nodes cannot be used for one reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Display)]
#[display("{nodes} {reason}")]
pub struct Excluded {
    /// The number of nodes.
    pub nodes: u32,
    #[serde(rename = "why")]
    pub reason: Obstacle,
}

impl NodeRules {
    /// Why the role cannot use a node.
    ///
    /// A `NoExecute` taint must be tolerated without a time limit. Kubernetes would schedule the
    /// pod and evict it when `tolerationSeconds` are over; a gang would do that again and again,
    /// and lose its work each time.
    pub fn obstacle(&self, node: NodeFacts<'_>) -> Option<Obstacle> {
        let forbidding = node.taints.iter().filter(|taint| taint.effect.forbids());
        if let Some(taint) =
            forbidding.into_iter().find(|taint| !self.tolerates_indefinitely(taint))
        {
            return Some(Obstacle::Taint(taint.clone()));
        }
        let missing =
            self.selector.iter().find(|(key, value)| !has_node_label(node.labels, key, value));
        if let Some((key, value)) = missing {
            return Some(Obstacle::Label { key: key.clone(), value: value.clone() });
        }
        if self.is_guest && has_node_label(node.labels, OWNER_ONLY, "true") {
            return Some(Obstacle::OwnerOnly);
        }
        if !self.gpu_models.is_empty() && !has_gpu_model(node.labels, &self.gpu_models) {
            return Some(Obstacle::GpuModel(self.gpu_models.clone()));
        }
        if let Some(CudaNeed::Required(major)) = self.cuda
            && self.lacks_cuda(node)
        {
            return Some(Obstacle::Cuda(major));
        }
        let terms = self.affinity.as_ref()?;
        (!terms.iter().any(|term| term.holds(node))).then_some(Obstacle::Affinity)
    }

    /// Adds tolerations of hot spares. Only gangs that are already placed may use spares.
    #[must_use]
    pub fn tolerating_spares(mut self) -> Self {
        for effect in [TaintEffect::NoSchedule, TaintEffect::PreferNoSchedule].map(Some) {
            let key = Some(SPARE.to_owned());
            self.tolerations.push(Toleration {
                key,
                value: Tolerated::Any,
                effect,
                duration: None,
            });
        }
        self
    }

    /// Whether to use a node only if nothing else fits.
    pub fn avoids(&self, node: NodeFacts<'_>) -> bool {
        let discouraging = |taint: &&Taint| taint.effect == TaintEffect::PreferNoSchedule;
        node.taints.iter().filter(discouraging).any(|taint| !self.tolerates(taint))
            || self.avoided_nodes.contains(node.name)
            || self.lacks_cuda(node)
    }

    fn lacks_cuda(&self, node: NodeFacts<'_>) -> bool {
        self.cuda.is_some_and(|need| need.exceeds(node.labels.get(CudaVersion::MAJOR_LABEL)))
    }

    /// Whether a toleration matches the taint, possibly with a time limit.
    pub fn tolerates(&self, taint: &Taint) -> bool {
        self.tolerations.iter().any(|toleration| toleration.covers(taint))
    }

    fn tolerates_indefinitely(&self, taint: &Taint) -> bool {
        match taint.effect {
            TaintEffect::NoExecute => self.toleration_period(taint).is_none(),
            TaintEffect::NoSchedule | TaintEffect::PreferNoSchedule => self.tolerates(taint),
        }
    }

    /// How long a `NoExecute` taint is tolerated: zero if it is not, `None` without a time limit.
    /// The first matching toleration counts, as in Kubernetes.
    pub fn toleration_period(&self, taint: &Taint) -> Option<Millis> {
        let first = self.tolerations.iter().find(|toleration| toleration.covers(taint));
        first.map_or(Some(Millis(0)), |toleration| toleration.duration)
    }
}

impl NodeTerm {
    /// Whether the term matches a node.
    pub fn holds(&self, node: NodeFacts<'_>) -> bool {
        let has_requirements = !(self.labels.is_empty() && self.names.is_empty());
        let is_named =
            |name: &String| name == node.name.as_str() || node.labels.get(HOST_NAME) == Some(name);
        let holds = |LabelRule { key, rule }: &LabelRule| {
            let has = |value: &String| has_node_label(node.labels, key, value);
            match rule {
                Rule::In(wanted) => wanted.iter().any(has),
                Rule::NotIn(unwanted) => !unwanted.iter().any(has),
                _ => rule.holds(node.labels.get(key)),
            }
        };
        has_requirements
            && self.labels.iter().all(holds)
            && self.names.iter().all(|rule| match rule {
                NameRule::Is(wanted) => is_named(wanted),
                NameRule::IsNot(unwanted) => !is_named(unwanted),
            })
    }
}

impl Rule {
    /// Whether it matches a label's value; `None`: the node does not have the label.
    pub fn holds(&self, value: Option<&String>) -> bool {
        let number = || value.and_then(|value| value.parse::<i64>().ok());
        match self {
            Self::In(wanted) => value.is_some_and(|value| wanted.contains(value)),
            Self::NotIn(unwanted) => value.is_none_or(|value| !unwanted.contains(value)),
            Self::Exists => value.is_some(),
            Self::DoesNotExist => value.is_none(),
            Self::Gt(bound) => number().is_some_and(|number| number > *bound),
            Self::Lt(bound) => number().is_some_and(|number| number < *bound),
        }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable => f.write_str("unreachable"),
            Self::Cordoned => f.write_str("cordoned"),
            Self::Taint(taint) => write!(f, "with taint {taint} not tolerated"),
            Self::Label { key, .. } if key == crate::ISOLATION_LABEL => {
                f.write_str("without the required isolation of users")
            }
            Self::Label { key, value } => write!(f, "without label {key}={value}"),
            Self::Affinity => f.write_str("not matched by the required node affinity"),
            Self::GpuModel(models) => write!(f, "without the GPU model {}", models.join(" or ")),
            Self::Cuda(major) => write!(f, "without a driver for CUDA {major}"),
            Self::OwnerOnly => f.write_str(
                "only for the cluster's owner (users are not isolated there; the owner can share it \
                 with --allow-other-users)",
            ),
        }
    }
}

/// Formats a list such as `3 nodes cordoned, 2 with taint gpu=a100:NoSchedule not tolerated`.
pub(crate) fn list(excluded: &[Excluded]) -> String {
    let mut parts: Vec<String> = excluded.iter().map(ToString::to_string).collect();
    if let (Some(first), Some(part)) = (excluded.first(), parts.first_mut()) {
        let word = if first.nodes == 1 { "node" } else { "nodes" };
        *part = part.replacen(' ', &format!(" {word} "), 1);
    }
    parts.join(", ")
}

#[cfg(test)]
mod tests;
