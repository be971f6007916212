//! The ConfigMaps, Secrets and PersistentVolumeClaims that pods refer to.
//!
//! A gang reads them once for each generation, so that all ranks see the same [`Content`], and
//! stays pending while something is missing ([`MissingRef`]).

use std::collections::BTreeMap;
use std::fmt;

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::container::{EnvSource, PodSpec, Projection, VolumeSource};
use crate::ids::ObjectKey;
use crate::names::Namespace;

/// The keys with registry credentials in a Secret of `imagePullSecrets`: the current format and the
/// old one.
pub const LOGIN_KEYS: [&str; 2] = [".dockerconfigjson", ".dockercfg"];

/// The kind of an object that a pod refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
pub enum SourceKind {
    /// A ConfigMap.
    ConfigMap,
    /// A Secret.
    Secret,
    /// A PersistentVolumeClaim. The object must exist; its data is in a directory.
    PersistentVolumeClaim,
}

/// An object that a pod refers to, in the namespace of the job.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[display("{kind} {name}")]
pub struct SourceRef {
    pub kind: SourceKind,
    pub name: String,
}

/// A reference from a pod to an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reference {
    /// The object.
    pub source: SourceRef,
    /// The entry; `None`: all of them.
    pub key: Option<String>,
    /// Whether the pod starts without it.
    pub optional: bool,
}

/// The value of an entry, encoded as it was sent. It may be secret, so `Debug` shows only its
/// length.
#[derive(derive_more::Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Datum {
    /// A text.
    #[debug("Text({} bytes)", _0.len())]
    Text(String),
    /// Bytes in base64.
    #[debug("Base64({} bytes)", _0.len())]
    Base64(String),
}

/// The entries of a ConfigMap or a Secret that a pod uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Content {
    /// The object.
    pub source: SourceRef,
    /// Its entries, by key.
    pub entries: BTreeMap<String, Datum>,
}

/// An unresolved reference that prevents a gang from being placed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MissingRef {
    /// A missing object.
    Object {
        namespace: Namespace,
        /// The object.
        source: SourceRef,
    },
    /// A missing entry of an object.
    Key {
        /// The object's namespace.
        namespace: Namespace,
        /// The object.
        source: SourceRef,
        /// The entry.
        key: String,
    },
    /// A Secret whose encryption key is missing. Even an optional reference waits for it.
    Unreadable {
        /// The Secret's namespace.
        namespace: Namespace,
        /// The Secret.
        source: SourceRef,
        /// The id of the encryption key.
        encryption_key: String,
    },
    /// An object that does not parse. Even an optional reference waits for it.
    Malformed(crate::UnreadableManifest),
    /// The objects are too large.
    #[serde(rename = "Room")]
    TooLarge {
        /// Their total size in bytes.
        bytes: usize,
        /// The limit in bytes.
        limit: usize,
    },
}

impl SourceKind {
    /// The name of the resource in paths and in [`ObjectKey`].
    pub fn resource(self) -> &'static str {
        match self {
            Self::ConfigMap => "configmaps",
            Self::Secret => "secrets",
            Self::PersistentVolumeClaim => "persistentvolumeclaims",
        }
    }
}

impl SourceRef {
    /// The object's name in the state.
    pub fn key(&self, namespace: &Namespace) -> ObjectKey {
        ObjectKey {
            resource: self.kind.resource().to_owned(),
            namespace: namespace.to_string(),
            name: self.name.clone(),
        }
    }
}

impl fmt::Display for MissingRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Object { namespace, source } => {
                write!(f, "{source} does not exist in namespace {namespace}")
            }
            Self::Key { namespace, source, key } => {
                write!(f, "{source} in namespace {namespace} has no key {key:?}")
            }
            Self::Unreadable { namespace, source, encryption_key } => write!(
                f,
                "{source} in namespace {namespace} cannot be read, because its encryption key \
                 {encryption_key} is missing; put the key back, or create the Secret again"
            ),
            Self::Malformed(error) => write!(f, "{error}"),
            Self::TooLarge { bytes, limit } => write!(
                f,
                "its ConfigMaps and Secrets have {bytes} bytes in total, and {limit} are allowed; \
                 put large files on a shared volume"
            ),
        }
    }
}

impl PodSpec {
    /// All references of the pod, in the order of the manifest.
    pub fn references(&self) -> Vec<Reference> {
        let mut references = Vec::new();
        for volume in &self.volumes {
            match &volume.source {
                VolumeSource::Projected { sources, .. } => {
                    for source in sources {
                        let Projection::Object { source, items, optional } = source else {
                            continue;
                        };
                        let reference_to =
                            |key| Reference { source: source.clone(), key, optional: *optional };
                        match items.as_slice() {
                            [] => references.push(reference_to(None)),
                            items => references.extend(
                                items.iter().map(|item| reference_to(Some(item.key.clone()))),
                            ),
                        }
                    }
                }
                VolumeSource::Claim { name, of_job: false, .. } => references.push(Reference {
                    source: SourceRef {
                        kind: SourceKind::PersistentVolumeClaim,
                        name: name.clone(),
                    },
                    key: None,
                    optional: false,
                }),
                VolumeSource::Model(model) => references.extend(model.reference()),
                VolumeSource::EmptyDir { .. }
                | VolumeSource::HostPath { .. }
                | VolumeSource::Claim { .. } => {}
            }
        }

        for container in self.init_containers.iter().chain(&self.containers) {
            references.extend(container.env_from.iter().map(|from| Reference {
                source: from.source.clone(),
                key: None,
                optional: from.optional,
            }));
            references.extend(container.env.iter().filter_map(|variable| match &variable.source {
                EnvSource::Key { source, key, optional } => Some(Reference {
                    source: source.clone(),
                    key: Some(key.clone()),
                    optional: *optional,
                }),
                EnvSource::Value(_) | EnvSource::Field(_) | EnvSource::Capacity { .. } => None,
            }));
        }

        // Optional: public images, and those that the node has, need no credentials.
        references.extend(self.pull_secrets.iter().flat_map(|name| {
            LOGIN_KEYS.map(|key| Reference {
                source: SourceRef { kind: SourceKind::Secret, name: name.clone() },
                key: Some(key.to_owned()),
                optional: true,
            })
        }));

        references
    }
}

impl Content {
    /// Returns the entries that `references` select, or `None` if none of them refers to this
    /// object.
    pub fn selected_by(&self, references: &[Reference]) -> Option<Self> {
        let mut matching =
            references.iter().filter(|reference| reference.source == self.source).peekable();
        matching.peek()?;
        let keys: Option<Vec<&String>> = matching.map(|reference| reference.key.as_ref()).collect();
        let mut selected = self.clone();
        if let Some(keys) = keys {
            selected.entries.retain(|key, _| keys.contains(&key));
        }
        Some(selected)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::container::{ContainerSpec, EnvFrom, EnvVar};

    fn secret(name: &str) -> SourceRef {
        SourceRef { kind: SourceKind::Secret, name: name.into() }
    }

    #[test]
    fn a_pod_gets_only_the_entries_that_it_refers_to() {
        let variable = EnvVar {
            name: "A".into(),
            source: EnvSource::Key { source: secret("s"), key: "a".into(), optional: false },
        };
        let mut container = ContainerSpec { env: vec![variable], ..ContainerSpec::default() };
        let pod = |container: &ContainerSpec| PodSpec {
            containers: vec![container.clone()],
            ..PodSpec::default()
        };
        let entries = ["a", "b"].map(|key| (key.to_owned(), Datum::Text("hunter2".into())));
        let content = Content { source: secret("s"), entries: entries.into() };
        let keys = |container: &ContainerSpec, content: &Content| {
            let selected = content.selected_by(&pod(container).references())?;
            Some(selected.entries.into_keys().collect::<String>())
        };
        assert_eq!(keys(&container, &content).as_deref(), Some("a"));
        assert_eq!(keys(&container, &Content { source: secret("t"), ..content.clone() }), None);
        let env_from = EnvFrom { source: secret("s"), prefix: String::new(), optional: false };
        container.env_from.push(env_from);
        assert_eq!(keys(&container, &content).as_deref(), Some("ab"));
        assert!(!format!("{content:?}").contains("hunter2"));
    }
}
