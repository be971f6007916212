//! What a pod template says about torchft's lighthouse.

use std::collections::BTreeMap;

use crate::names::is_dns1123_subdomain;
use crate::time::Millis;

const NAME: &str = "muster.dev/lighthouse";
const MIN_REPLICAS: &str = "muster.dev/lighthouse-min-replicas";
const JOIN_TIMEOUT: &str = "muster.dev/lighthouse-join-timeout";
const HEARTBEAT_TIMEOUT: &str = "muster.dev/lighthouse-heartbeat-timeout";

/// The lighthouse of a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LighthouseSpec {
    /// Jobs of a namespace with the same name here form one quorum.
    pub name: String,
    /// When they do.
    pub settings: LighthouseSettings,
}

/// The options of torchft's own lighthouse.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LighthouseSettings {
    /// The fewest replica groups of a quorum.
    pub min_replicas: usize,
    /// How long a quorum waits for a group that is alive and has not asked.
    pub join_timeout: Millis,
    /// After this silence a group counts as dead.
    pub heartbeat_timeout: Millis,
}

/// An annotation that cannot be read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BadAnnotation {
    /// Its key.
    pub key: String,
    /// What to do.
    pub advice: String,
}

impl LighthouseSpec {
    /// Reads the annotations of a pod template; `None` if they name no lighthouse.
    ///
    /// # Errors
    /// The first annotation that is wrong.
    pub fn of(annotations: &BTreeMap<String, String>) -> Result<Option<Self>, BadAnnotation> {
        let bad = |key: &str, advice| BadAnnotation { key: key.into(), advice };
        let known = [NAME, MIN_REPLICAS, JOIN_TIMEOUT, HEARTBEAT_TIMEOUT];
        let mut keys = annotations.keys().filter(|key| key.starts_with(NAME));
        let Some(name) = annotations.get(NAME) else {
            let alone = |key: &String| Err(bad(key, format!("name the lighthouse in {NAME}")));
            return keys.next().map_or(Ok(None), alone);
        };
        if let Some(key) = keys.find(|key| !known.contains(&key.as_str())) {
            return Err(bad(key, format!("use one of {}", known.join(", "))));
        }
        if !is_dns1123_subdomain(name) {
            return Err(bad(NAME, "use lower-case letters, digits, '-' and '.'".into()));
        }
        let number = |key, default: u32, unit| {
            let Some(text) = annotations.get(key) else { return Ok(default) };
            let number = text.parse().ok().filter(|number| *number > 0);
            number.ok_or_else(|| bad(key, format!("write a whole number of {unit}, at least 1")))
        };
        let settings = LighthouseSettings {
            min_replicas: number(MIN_REPLICAS, 1, "replica groups")? as usize,
            join_timeout: Millis::from_secs(number(JOIN_TIMEOUT, 60, "seconds")?.into()),
            heartbeat_timeout: Millis::from_secs(number(HEARTBEAT_TIMEOUT, 5, "seconds")?.into()),
        };
        Ok(Some(Self { name: name.clone(), settings }))
    }
}

impl LighthouseSettings {
    /// What holds where two jobs differ: the greater of each.
    #[must_use]
    pub fn greatest(self, other: Self) -> Self {
        Self {
            min_replicas: self.min_replicas.max(other.min_replicas),
            join_timeout: self.join_timeout.max(other.join_timeout),
            heartbeat_timeout: self.heartbeat_timeout.max(other.heartbeat_timeout),
        }
    }
}
