//! Training runtimes, the blueprints that TrainJobs refer to. The caller passes stored runtimes to
//! admission; the built-in ones are always available.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use muster_model::{Namespace, ObjectMeta};
use serde_json::Value;

use crate::parse::cursor::JsonCursor;
use crate::parse::document::parse_documents;

pub(crate) const CLUSTER: &str = "ClusterTrainingRuntime";
pub(crate) const NAMESPACED: &str = "TrainingRuntime";

/// The namespace (`None` if cluster-scoped) and the name.
type Key = (Option<String>, String);

/// A set of runtimes. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Runtimes {
    runtimes: Arc<BTreeMap<Key, Value>>,
}

static SHIPPED: LazyLock<Runtimes> = LazyLock::new(|| {
    let documents = parse_documents(include_bytes!("shipped.yaml"));
    let documents = documents.expect("a test reads the shipped runtimes");
    let manifests = documents.into_iter().map(|document| document.value);
    Runtimes { runtimes: Arc::new(manifests.filter_map(keyed).collect()) }
});

impl Runtimes {
    /// Returns the built-in runtimes, which are all `ClusterTrainingRuntime`s.
    pub fn shipped() -> Self {
        SHIPPED.clone()
    }

    /// Returns the built-in runtimes plus `manifests`, which override those of the same name.
    /// Manifests that are not named runtimes are skipped.
    pub fn with(manifests: impl IntoIterator<Item = Value>) -> Self {
        let mut extra = manifests.into_iter().filter_map(keyed).peekable();
        if extra.peek().is_none() {
            return Self::shipped();
        }
        let mut runtimes = SHIPPED.runtimes.as_ref().clone();
        runtimes.extend(extra);
        Self { runtimes: Arc::new(runtimes) }
    }

    /// Adds the runtimes among `manifests`, overriding existing ones. `namespace` is their
    /// default namespace.
    #[must_use]
    pub fn and<'m>(
        self,
        manifests: impl IntoIterator<Item = &'m Value>,
        namespace: &Namespace,
    ) -> Self {
        let mut extra =
            manifests.into_iter().filter(|manifest| Self::is_runtime(manifest)).peekable();
        if extra.peek().is_none() {
            return self;
        }
        let mut runtimes = self.runtimes.as_ref().clone();
        runtimes.extend(extra.filter_map(|manifest| {
            let mut manifest = manifest.clone();
            let metadata = manifest.get_mut("metadata")?.as_object_mut()?;
            metadata.entry("namespace").or_insert_with(|| namespace.as_str().into());
            keyed(manifest)
        }));
        Self { runtimes: Arc::new(runtimes) }
    }

    /// Whether a manifest is that of a runtime.
    pub fn is_runtime(manifest: &Value) -> bool {
        [CLUSTER, NAMESPACED].iter().any(|kind| manifest["kind"] == **kind)
    }

    /// Returns the manifests by name, cluster-scoped ones first.
    pub fn iter(&self) -> impl Iterator<Item = &Value> {
        self.runtimes.values()
    }

    pub(super) fn find(&self, kind: &str, namespace: &str, name: &str) -> Option<&Value> {
        let namespace = (kind == NAMESPACED).then(|| namespace.to_owned());
        self.runtimes.get(&(namespace, name.to_owned()))
    }

    /// Returns the runtime that a TrainJob refers to, as JSON, unless it is a built-in one.
    pub(crate) fn copy_for(&self, spec: &JsonCursor<'_>, namespace: &str) -> Option<String> {
        let reference = spec.field("runtimeRef");
        let kind = reference.field("kind").nonempty().unwrap_or(CLUSTER);
        let name = reference.field("name").nonempty()?;
        let runtime = self.find(kind, namespace, name)?;
        (SHIPPED.find(kind, namespace, name) != Some(runtime)).then(|| runtime.to_string())
    }

    /// The names that a job of this namespace may refer to.
    pub(super) fn names(&self, kind: &str, namespace: &str) -> Vec<&str> {
        let namespace = (kind == NAMESPACED).then_some(namespace);
        let keys =
            self.runtimes.keys().filter(|(key_namespace, _)| key_namespace.as_deref() == namespace);
        keys.map(|(_, name)| name.as_str()).collect()
    }
}

fn keyed(manifest: Value) -> Option<(Key, Value)> {
    let name = manifest.given_name()?.to_owned();
    let namespace = match manifest["kind"].as_str()? {
        CLUSTER => None,
        NAMESPACED => Some(manifest.namespace().unwrap_or("default").to_owned()),
        _ => return None,
    };
    Some(((namespace, name), manifest))
}
