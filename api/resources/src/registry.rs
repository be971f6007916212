//! The resource registry: the single source for listing, naming, validating, showing and explaining
//! objects.
//!
//! The registry imports the resources, and no resource imports the registry. A definition that
//! needs to know about all others gets that as an argument.

mod field_paths;
pub(crate) mod scheduling;
pub(crate) mod show;
pub(crate) mod unknown_kind;

use std::sync::LazyLock;

use muster_apimachinery::{Column, ResourceInfo, Verb, message_schemas};
use serde_json::{Map, Value};

use crate::action::Action;
use crate::jobs::kind::Kind;
use crate::parse::suggest::nearest;
use crate::registry::unknown_kind::UnknownKind;
use crate::resource::{Access, Definition, QuotaResource};
use crate::resources::REGISTRY;
use crate::schema;
use crate::source::Source;

static INFOS: LazyLock<Vec<ResourceInfo>> =
    LazyLock::new(|| REGISTRY.iter().map(|definition| definition.info()).collect());

/// For each resource, the registry index of its first version.
static COLLECTIONS: LazyLock<Vec<usize>> = LazyLock::new(|| {
    let first = |info: &ResourceInfo| INFOS.iter().position(|other| other.is_version_of(info));
    INFOS.iter().enumerate().map(|(index, info)| first(info).unwrap_or(index)).collect()
});

/// A registered resource. Cheap to copy and to compare.
#[derive(derive_more::Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[debug("{}/{}", self.info().api_version(), self.info().plural)]
pub struct Resource(usize);

impl Resource {
    /// Returns all registered resources.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..REGISTRY.len()).map(Self)
    }

    /// Returns the names and verbs of all resources, for discovery.
    pub fn infos() -> &'static [ResourceInfo] {
        &INFOS
    }

    /// Returns the version that represents all versions of this resource. They share their objects,
    /// whichever version these were submitted in.
    #[must_use]
    pub fn collection(self) -> Self {
        Self(COLLECTIONS[self.0])
    }

    /// The resource at a path of the API.
    pub fn at(group: &str, version: &str, plural: &str) -> Option<Self> {
        Self::all().find(|resource| {
            let info = resource.info();
            info.plural == plural && info.group == group && info.version == version
        })
    }

    /// The resource of a kind in an `apiVersion`.
    pub fn of_kind(api_version: &str, kind: &str) -> Option<Self> {
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        Self::all().find(|resource| {
            let info = resource.info();
            info.kind == kind && info.group == group && info.version == version
        })
    }

    /// The resource that a manifest names.
    ///
    /// # Errors
    /// It is unknown; the error says what was probably meant.
    pub fn of_manifest(manifest: &Value) -> Result<Self, UnknownKind> {
        let text = |key: &str| manifest.get(key).and_then(Value::as_str).unwrap_or_default();
        let api_version = text("apiVersion");
        let kind = text("kind");
        let found = Self::of_kind(api_version, kind).filter(|resource| resource.is_creatable());
        found.ok_or_else(|| UnknownKind::of(api_version, kind))
    }

    /// The resource whose objects are stored under a name such as
    /// `roles.rbac.authorization.k8s.io`.
    pub fn stored_as(qualified: &str) -> Option<Self> {
        let (plural, group) = qualified.split_once('.').unwrap_or((qualified, ""));
        let is_match =
            |resource: &Self| resource.info().plural == plural && resource.info().group == group;
        Self::all().find(is_match)
    }

    /// Resolves user input: a plural, singular, kind or short name in any case, optionally
    /// qualified (`TYPE.GROUP`, `TYPE.VERSION.GROUP`), or a category such as `all`. Returns every
    /// version of a resource, newest first.
    pub fn named(text: &str) -> Vec<Self> {
        let text = text.to_ascii_lowercase();
        let (name, group) = text.split_once('.').unwrap_or((&text, ""));
        let matching: Vec<Self> = Self::all().filter(|resource| resource.has_name(name)).collect();
        let mut found: Vec<Self> =
            matching.iter().copied().filter(|resource| resource.is_in_group(group)).collect();
        if found.is_empty() {
            // As with kubectl, a prefix of the group is enough.
            found = matching
                .into_iter()
                .filter(|resource| resource.info().group.starts_with(group))
                .collect();
        }
        if found.is_empty() && group.is_empty() {
            return Self::all()
                .filter(|resource| resource.info().categories.contains(&name))
                .collect();
        }
        if let Some(first) = found.first().copied() {
            found.retain(|resource| resource.info().is_version_of(first.info()));
        }
        found
    }

    /// The resource whose name is nearest to a mistyped one.
    pub fn similar(text: &str) -> Option<Self> {
        let found = nearest(text, Self::infos().iter().map(|info| info.plural))?;
        Self::all().find(|resource| resource.info().plural == found)
    }

    fn has_name(self, name: &str) -> bool {
        let info = self.info();
        [info.plural, info.singular].contains(&name) || info.short_names.contains(&name)
    }

    /// Whether `text` is empty or names the resource's group, optionally with its version.
    fn is_in_group(self, text: &str) -> bool {
        let ResourceInfo { group, version, .. } = self.info();
        let after_version = text.strip_prefix(version).map(|rest| rest.trim_start_matches('.'));
        text.is_empty() || text == *group || after_version == Some(group)
    }

    /// Returns the resource's names and verbs.
    pub fn info(self) -> &'static ResourceInfo {
        &INFOS[self.0]
    }

    pub(crate) fn definition(self) -> &'static dyn Definition {
        REGISTRY[self.0]
    }

    /// Returns the job kind, if the objects are jobs.
    pub(crate) fn job(self) -> Option<&'static dyn Kind> {
        self.definition().job()
    }

    /// Returns where the objects come from.
    pub fn source(self) -> Source {
        self.definition().properties().source
    }

    /// Whether the resource's objects are jobs. A pod is a job if it was submitted on its own.
    pub fn is_job(self) -> bool {
        self.job().is_some()
    }

    /// Whether the resource's objects are jobs or create jobs.
    pub fn starts_jobs(self) -> bool {
        self.definition().properties().starts_jobs
    }

    /// Returns the resource's action with this name, if there is one.
    pub fn action(self, name: &str) -> Option<Action> {
        self.definition().actions().into_iter().find(|action| action.name == name)
    }

    /// Returns the JSON pointer of the field that suspends an object, or `None` if the resource
    /// cannot be suspended.
    pub fn suspend_path(self) -> Option<&'static str> {
        self.job()?.kind_info().suspend_path
    }

    /// Returns who may read and change the objects.
    pub fn access(self) -> Access {
        self.definition().properties().access
    }

    /// Returns the columns of the resource's table.
    pub fn columns(self) -> &'static [Column] {
        self.definition().properties().columns
    }

    /// Whether clients can create such objects.
    pub fn is_creatable(self) -> bool {
        self.source() != Source::Reviews && self.info().verbs.contains(&Verb::Create)
    }

    /// Returns the limits that an accepted quota sets in its namespace, or `None` for
    /// other resources.
    pub fn limits(self, object: &Value) -> Option<Vec<(QuotaResource, u64)>> {
        self.definition().limits(object)
    }

    /// Returns the built-in objects.
    pub fn shipped(self) -> Vec<Value> {
        self.definition().shipped(&REGISTRY)
    }

    /// Whether the built-in objects cannot be overridden.
    pub fn keeps_shipped(self) -> bool {
        self.definition().properties().keeps_shipped
    }

    /// Returns the OpenAPI v3 schemas of the resource by name, its own first. References have the
    /// form `#/components/schemas/PREFIX.NAME`.
    pub fn schemas(self, prefix: &str) -> Map<String, Value> {
        let spec = self.definition().properties().spec;
        let fields = self.definition().properties().fields;
        if spec.is_none() && fields.is_empty() {
            // Clients do not write these objects, so they have no validation schema.
            return message_schemas(self.info().kind, prefix);
        }
        schema::schemas(self.info(), spec, fields, prefix)
    }

    /// Returns the schema for a CustomResourceDefinition of the resource, without its status.
    pub fn structural_schema(self) -> Value {
        schema::structural(
            self.definition().properties().spec,
            self.definition().properties().fields,
        )
    }
}
