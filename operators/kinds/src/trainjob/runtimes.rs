//! Training runtimes, the blueprints that TrainJobs refer to. Whoever keeps them hands them to admission; the
//! shipped ones are always there.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use muster_model::Namespace;
use serde_json::Value;

use crate::document::parse_documents;

pub(crate) const CLUSTER: &str = "ClusterTrainingRuntime";
pub(crate) const NAMESPACED: &str = "TrainingRuntime";

/// Namespace, `None` for those of the whole cluster, and name.
type Key = (Option<String>, String);

/// The runtimes that there are. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Runtimes {
    all: Arc<BTreeMap<Key, Value>>,
}

static SHIPPED: LazyLock<Runtimes> = LazyLock::new(|| {
    let documents = parse_documents(include_bytes!("shipped.yaml"));
    let documents = documents.expect("a test reads the shipped runtimes");
    let manifests = documents.into_iter().map(|document| document.value);
    Runtimes { all: Arc::new(manifests.filter_map(keyed).collect()) }
});

impl Runtimes {
    /// Those that come with Muster, all of them `ClusterTrainingRuntime`s.
    #[must_use]
    pub fn shipped() -> Self {
        SHIPPED.clone()
    }

    /// The shipped ones and these, which win over shipped ones of the same name. What is neither a `TrainingRuntime`
    /// nor a `ClusterTrainingRuntime` with a name is left out.
    #[must_use]
    pub fn with(manifests: impl IntoIterator<Item = Value>) -> Self {
        let mut more = manifests.into_iter().filter_map(keyed).peekable();
        if more.peek().is_none() {
            return Self::shipped();
        }
        let mut all = SHIPPED.all.as_ref().clone();
        all.extend(more);
        Self { all: Arc::new(all) }
    }

    /// These and those among `manifests`, which win. The ones that name no namespace are in `namespace`.
    #[must_use]
    pub fn and<'m>(
        self,
        manifests: impl IntoIterator<Item = &'m Value>,
        namespace: &Namespace,
    ) -> Self {
        let mut more = manifests.into_iter().filter(|one| Self::is_runtime(one)).peekable();
        if more.peek().is_none() {
            return self;
        }
        let mut all = self.all.as_ref().clone();
        all.extend(more.filter_map(|manifest| {
            let mut manifest = manifest.clone();
            let metadata = manifest.get_mut("metadata")?.as_object_mut()?;
            metadata.entry("namespace").or_insert_with(|| namespace.as_str().into());
            keyed(manifest)
        }));
        Self { all: Arc::new(all) }
    }

    /// Whether a manifest is that of a runtime.
    #[must_use]
    pub fn is_runtime(manifest: &Value) -> bool {
        [CLUSTER, NAMESPACED].iter().any(|kind| manifest["kind"] == **kind)
    }

    /// Their manifests, those of the cluster first, by name.
    pub fn iter(&self) -> impl Iterator<Item = &Value> {
        self.all.values()
    }

    pub(super) fn find(&self, kind: &str, namespace: &str, name: &str) -> Option<&Value> {
        let namespace = (kind == NAMESPACED).then(|| namespace.to_owned());
        self.all.get(&(namespace, name.to_owned()))
    }

    /// The names that a job of this namespace may refer to.
    pub(super) fn names(&self, kind: &str, namespace: &str) -> Vec<&str> {
        let namespace = (kind == NAMESPACED).then_some(namespace);
        let there = self.all.keys().filter(|(of, _)| of.as_deref() == namespace);
        there.map(|(_, name)| name.as_str()).collect()
    }
}

fn keyed(manifest: Value) -> Option<(Key, Value)> {
    let text = |pointer: &str| manifest.pointer(pointer).and_then(Value::as_str);
    let name = text("/metadata/name")?.to_owned();
    let namespace = match text("/kind")? {
        CLUSTER => None,
        NAMESPACED => Some(text("/metadata/namespace").unwrap_or("default").to_owned()),
        _ => return None,
    };
    Some(((namespace, name), manifest))
}
