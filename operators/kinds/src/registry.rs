//! The register of resources. Whoever lists, names, checks, shows or explains objects learns of them from here.

use std::fmt;
use std::sync::LazyLock;

use muster_apimachinery::{Column, ResourceInfo, Verb, message_schemas};
use serde_json::{Map, Value};

use crate::action::Action;
use crate::kind::Kind;
use crate::resource::{Access, Definition, Limited, Source};
use crate::resources::REGISTER;
use crate::schema;
use crate::suggest::nearest;
use crate::unknown_kind::UnknownKind;

static INFOS: LazyLock<Vec<ResourceInfo>> =
    LazyLock::new(|| REGISTER.iter().map(|one| one.info()).collect());

/// The first version of each, by place.
static COLLECTIONS: LazyLock<Vec<usize>> = LazyLock::new(|| {
    let first = |info: &ResourceInfo| INFOS.iter().position(|one| one.is_version_of(info));
    INFOS.iter().enumerate().map(|(place, info)| first(info).unwrap_or(place)).collect()
});

/// A registered resource. Cheap to copy and to compare.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Resource(usize);

impl fmt::Debug for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.info().api_version(), self.info().plural)
    }
}

impl Resource {
    /// All of them.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..REGISTER.len()).map(Self)
    }

    /// What all of them are called and can do, for discovery.
    #[must_use]
    pub fn infos() -> &'static [ResourceInfo] {
        &INFOS
    }

    /// The same for all versions of a resource: they have the same objects, whichever version these were sent in.
    #[must_use]
    pub fn collection(self) -> Self {
        Self(COLLECTIONS[self.0])
    }

    /// The resource at a path of the API.
    #[must_use]
    pub fn at(group: &str, version: &str, plural: &str) -> Option<Self> {
        Self::all().find(|one| {
            let info = one.info();
            info.plural == plural && info.group == group && info.version == version
        })
    }

    /// The resource of a kind in an `apiVersion`.
    #[must_use]
    pub fn of_kind(api_version: &str, kind: &str) -> Option<Self> {
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        Self::all().find(|one| {
            let info = one.info();
            info.kind == kind && info.group == group && info.version == version
        })
    }

    /// The resource that a manifest names.
    ///
    /// # Errors
    /// It is unknown; the error says what was probably meant.
    pub fn of_manifest(manifest: &Value) -> Result<Self, UnknownKind> {
        let text = |key: &str| manifest.get(key).and_then(Value::as_str).unwrap_or_default();
        let (api_version, kind) = (text("apiVersion"), text("kind"));
        let found = Self::of_kind(api_version, kind).filter(|one| one.is_made());
        found.ok_or_else(|| UnknownKind::of(api_version, kind))
    }

    /// The resource whose objects are stored under a name such as `roles.rbac.authorization.k8s.io`.
    #[must_use]
    pub fn stored_as(qualified: &str) -> Option<Self> {
        let (plural, group) = qualified.split_once('.').unwrap_or((qualified, ""));
        let is_it = |one: &Self| one.info().plural == plural && one.info().group == group;
        Self::all().find(is_it)
    }

    /// What somebody means who types a plural, a singular, a kind or a short name, in any case, also with the group, or
    /// version and group, behind it (`TYPE.GROUP`, `TYPE.VERSION.GROUP`); or a category such as `all`. A resource with
    /// several versions is in the answer with each of them, newer ones first.
    #[must_use]
    pub fn named(text: &str) -> Vec<Self> {
        let text = text.to_ascii_lowercase();
        let (name, group) = text.split_once('.').unwrap_or((&text, ""));
        let called: Vec<Self> = Self::all().filter(|one| one.is_called(name)).collect();
        let mut found: Vec<Self> =
            called.iter().copied().filter(|one| one.is_in_group(group)).collect();
        if found.is_empty() {
            // As with kubectl, the beginning of a group is enough.
            found = called.into_iter().filter(|one| one.info().group.starts_with(group)).collect();
        }
        if found.is_empty() && group.is_empty() {
            return Self::all().filter(|one| one.info().categories.contains(&name)).collect();
        }
        if let Some(first) = found.first().copied() {
            found.retain(|one| one.info().is_version_of(first.info()));
        }
        found
    }

    /// The resource whose name is nearest to a mistyped one.
    #[must_use]
    pub fn similar(text: &str) -> Option<Self> {
        let found = nearest(text, Self::infos().iter().map(|info| info.plural))?;
        Self::all().find(|one| one.info().plural == found)
    }

    fn is_called(self, name: &str) -> bool {
        let info = self.info();
        [info.plural, info.singular].contains(&name) || info.short_names.contains(&name)
    }

    /// Whether a group, or a version with its group, is that of the resource. Without any it is.
    fn is_in_group(self, text: &str) -> bool {
        let ResourceInfo { group, version, .. } = self.info();
        let behind_version = text.strip_prefix(version).map(|rest| rest.trim_start_matches('.'));
        text.is_empty() || text == *group || behind_version == Some(group)
    }

    /// What it is called, and what can be done with it.
    #[must_use]
    pub fn info(self) -> &'static ResourceInfo {
        &INFOS[self.0]
    }

    pub(crate) fn definition(self) -> &'static dyn Definition {
        REGISTER[self.0]
    }

    /// Its kind of job, if its objects are jobs.
    pub(crate) fn job(self) -> Option<&'static dyn Kind> {
        self.definition().job()
    }

    /// What its objects are made from.
    #[must_use]
    pub fn source(self) -> Source {
        self.definition().source()
    }

    /// Whether its objects are jobs; a pod is one if it was submitted as such.
    #[must_use]
    pub fn is_job(self) -> bool {
        self.job().is_some()
    }

    /// Whether its objects are jobs, or start some.
    #[must_use]
    pub fn starts_jobs(self) -> bool {
        self.definition().starts_jobs()
    }

    /// The action of this name, if its objects have one.
    #[must_use]
    pub fn action(self, name: &str) -> Option<Action> {
        self.definition().actions().into_iter().find(|action| action.name == name)
    }

    /// The JSON pointer of the field that suspends one of its objects; `None` if they cannot be suspended.
    #[must_use]
    pub fn suspend_path(self) -> Option<&'static str> {
        self.job()?.suspend_path()
    }

    /// Who may look at its objects and change them.
    #[must_use]
    pub fn access(self) -> Access {
        self.definition().access()
    }

    /// The columns of its table.
    #[must_use]
    pub fn columns(self) -> &'static [Column] {
        self.definition().columns()
    }

    /// Whether somebody can send such an object to have it made.
    pub(crate) fn is_made(self) -> bool {
        self.source() != Source::Reviews && self.info().verbs.contains(&Verb::Create)
    }

    /// What an accepted object limits in its namespace. `None`: it is not a quota.
    #[must_use]
    pub fn limits(self, object: &Value) -> Option<Vec<(Limited, u64)>> {
        self.definition().limits(object)
    }

    /// The objects that come with Muster.
    #[must_use]
    pub fn shipped(self) -> Vec<Value> {
        self.definition().shipped()
    }

    /// Whether nothing can take the place of these.
    #[must_use]
    pub fn keeps_shipped(self) -> bool {
        self.definition().keeps_shipped()
    }

    /// The types of its fields by name, its own first, as schemas of OpenAPI version 3. References are
    /// `#/components/schemas/PREFIX.NAME`.
    #[must_use]
    pub fn schemas(self, prefix: &str) -> Map<String, Value> {
        let (spec, fields) = (self.definition().spec(), self.definition().fields());
        if spec.is_none() && fields.is_empty() {
            // Nobody writes them, so that nothing has to be checked.
            return message_schemas(self.info().kind, prefix);
        }
        schema::schemas(self.info(), spec, fields, prefix)
    }
}
