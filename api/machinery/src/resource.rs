//! The names and verbs of a resource.

/// An operation on a resource, as named in discovery and access rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Verb {
    /// POST of a collection.
    Create,
    /// DELETE of an object.
    Delete,
    /// DELETE of a collection.
    DeleteCollection,
    /// GET of an object.
    Get,
    /// GET of a collection.
    List,
    /// PATCH of an object.
    Patch,
    /// PUT of an object.
    Update,
    /// GET of a collection, followed by a stream of its changes.
    Watch,
}

/// A part of an object with a path of its own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subresource {
    /// `status`, `scale`, `log` and so on.
    pub name: &'static str,
    /// The group, version and kind of requests and responses, if they differ from the resource's
    /// own.
    pub kind: Option<(&'static str, &'static str, &'static str)>,
    /// The supported verbs.
    pub verbs: &'static [Verb],
}

/// The description of a resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResourceInfo {
    /// The API group, or empty for the core group.
    pub group: &'static str,
    /// The version within the group.
    pub version: &'static str,
    /// The name in paths.
    pub plural: &'static str,
    /// The singular name, in lower case.
    pub singular: &'static str,
    /// The kind, such as `Pod`.
    pub kind: &'static str,
    /// Abbreviations for the command line.
    pub short_names: &'static [&'static str],
    /// The categories that the resource belongs to. `kubectl get all` shows the category `all`.
    pub categories: &'static [&'static str],
    /// Whether objects live in namespaces.
    pub namespaced: bool,
    /// The supported verbs.
    pub verbs: &'static [Verb],
    /// The resource's subresources.
    pub subresources: &'static [Subresource],
}

impl Verb {
    /// All verbs, in alphabetical order.
    pub const ALL: &'static [Self] = &[
        Self::Create,
        Self::Delete,
        Self::DeleteCollection,
        Self::Get,
        Self::List,
        Self::Patch,
        Self::Update,
        Self::Watch,
    ];
    /// The read-only verbs.
    pub const READ: &'static [Self] = &[Self::Get, Self::List, Self::Watch];

    /// Returns the name of the verb, as used in discovery and access rules.
    pub fn name(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Delete => "delete",
            Self::DeleteCollection => "deletecollection",
            Self::Get => "get",
            Self::List => "list",
            Self::Patch => "patch",
            Self::Update => "update",
            Self::Watch => "watch",
        }
    }
}

impl Subresource {
    /// The number of replicas.
    pub const SCALE: Self = Self {
        name: "scale",
        kind: Some(("autoscaling", "v1", "Scale")),
        verbs: &[Verb::Get, Verb::Patch, Verb::Update],
    };
    /// The status, which Muster alone writes.
    pub const STATUS: Self = Self { name: "status", kind: None, verbs: &[Verb::Get] };
}

impl ResourceInfo {
    /// Defaults for a namespaced resource that supports all verbs.
    pub const NAMESPACED: Self = Self {
        group: "",
        version: "v1",
        plural: "",
        singular: "",
        kind: "",
        short_names: &[],
        categories: &[],
        namespaced: true,
        verbs: Verb::ALL,
        subresources: &[],
    };
    /// Defaults for a cluster-scoped resource that supports all verbs.
    pub const CLUSTER: Self = Self { namespaced: false, ..Self::NAMESPACED };

    /// Returns whether the resource is built into Kubernetes. Clients have such types compiled in,
    /// and send strategic merge patches and protobuf for them.
    pub fn is_builtin(&self) -> bool {
        !self.group.contains('.') || self.group.ends_with(".k8s.io")
    }

    /// Whether this is the same resource, perhaps in another version.
    pub fn is_version_of(&self, other: &Self) -> bool {
        self.plural == other.plural && self.group == other.group
    }

    /// `group/version`, or the version alone for the core group.
    pub fn api_version(&self) -> String {
        if self.group.is_empty() {
            self.version.to_owned()
        } else {
            format!("{}/{}", self.group, self.version)
        }
    }

    /// The name in messages: `pytorchjobs.kubeflow.org`, or the plural alone for the core group.
    pub fn qualified(&self) -> String {
        if self.group.is_empty() {
            self.plural.to_owned()
        } else {
            format!("{}.{}", self.plural, self.group)
        }
    }

    /// Returns the kind as it appears in validation errors: `PyTorchJob.kubeflow.org`.
    pub fn qualified_kind(&self) -> String {
        if self.group.is_empty() {
            self.kind.to_owned()
        } else {
            format!("{}.{}", self.kind, self.group)
        }
    }

    /// Returns the kind of the resource's lists.
    pub fn list_kind(&self) -> String {
        format!("{}List", self.kind)
    }

    /// Looks up a subresource by name.
    pub fn subresource(&self, name: &str) -> Option<&'static Subresource> {
        self.subresources.iter().find(|subresource| subresource.name == name)
    }
}
