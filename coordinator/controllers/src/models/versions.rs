//! The versions and aliases of models and data sets: how they are found and changed.

use std::collections::{BTreeMap, BTreeSet};

use muster_kinds::models::{Catalog, InvalidName, ModelSpec, ModelVersion, check_name};
use muster_kinds::serving::{Location, Template};
use muster_model::{ModelLocation, ObjectKey, StorageUri};
use muster_state::{Object, State};
use serde::Deserialize;

use super::Scope;
use crate::controller::object_key;

const MAX_VERSIONS: usize = 500;
const MAX_ALIASES: usize = 50;
/// After a restore, numbers continue at the next multiple of this, because the backup does not know
/// those that were given after it.
const NUMBERS_PER_EPOCH: u32 = 1000;
/// How many versions an error lists.
const MAX_VERSIONS_SHOWN: usize = 10;

/// The services that use each version of a model, by its number.
type VersionUsers = BTreeMap<u32, BTreeSet<String>>;

/// Why a version cannot be found, or a model cannot be changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VersionError {
    #[error(
        "namespace {namespace} has no {catalog} {model}; `muster {command} list` shows its \
         {catalog}s, and `muster {command} add {model} SOURCE` adds one",
        command = .catalog.command()
    )]
    NoModel { catalog: Catalog, namespace: String, model: String },
    #[error("{catalog} {model} has no version or alias {wanted}; it has {}", list(*.catalog, .found))]
    NoVersion { catalog: Catalog, model: String, wanted: String, found: Vec<String> },
    #[error(transparent)]
    InvalidName(#[from] InvalidName),
    #[error(
        "{0} {1} has as many versions as it can hold; remove some with `muster {command} rm`",
        command = .0.command()
    )]
    TooManyVersions(Catalog, String),
    #[error(
        "{0} {1} has {MAX_ALIASES} aliases; remove one with `muster {command} alias --remove`",
        command = .0.command()
    )]
    TooManyAliases(Catalog, String),
    #[error(
        "{name}@{version} is mounted by {}; wait until that has ended, or delete it",
        .users.join(", ")
    )]
    Mounted { name: String, version: String, users: Vec<String> },
    #[error(
        "{model}@{number} is used by the service {}; serve another version there, or run `muster \
         delete isvc NAME`",
        .services.join(", ")
    )]
    VersionInUse { model: String, number: u32, services: Vec<String> },
    #[error(
        "{model}@{number} has the alias {alias}; move it to another version, or run `muster {} \
         alias {model} {alias} --remove`",
        .catalog.command()
    )]
    HasAlias { catalog: Catalog, model: String, number: u32, alias: String },
    #[error(
        "{model}@{alias} is named by the service {}; serve a version or another alias there first",
        .services.join(", ")
    )]
    AliasInUse { model: String, alias: String, services: Vec<String> },
    #[error("{model} cannot be read: {cause}; upgrade to the version that has written it")]
    Unreadable { model: String, cause: String },
}

fn list(catalog: Catalog, versions: &[String]) -> String {
    match versions {
        [] => format!("none: use `muster {} add`", catalog.command()),
        _ => versions.join(", "),
    }
}

/// A model or a data set, as read from the state or about to be stored.
#[derive(Debug, Clone, PartialEq)]
pub struct Model {
    pub key: ObjectKey,
    pub spec: ModelSpec,
}

impl Model {
    /// Returns a model without versions.
    pub fn new(namespace: &str, name: &str) -> Self {
        Self::new_in(Catalog::Models, namespace, name)
    }

    /// Returns a model or a data set without versions.
    pub fn new_in(catalog: Catalog, namespace: &str, name: &str) -> Self {
        let key = object_key(catalog.resource(), namespace, name);
        Self { key, spec: ModelSpec::default() }
    }

    fn catalog(&self) -> Catalog {
        Catalog::of_resource(&self.key.resource).unwrap_or(Catalog::Models)
    }

    /// Reads a stored model.
    ///
    /// # Errors
    /// If it does not exist, or this version cannot read it.
    pub fn read(state: &State, namespace: &str, name: &str) -> Result<Self, VersionError> {
        Self::read_in(Catalog::Models, state, namespace, name)
    }

    /// Reads a stored model or data set.
    ///
    /// # Errors
    /// If it does not exist, or this version cannot read it.
    pub fn read_in(
        catalog: Catalog,
        state: &State,
        namespace: &str,
        name: &str,
    ) -> Result<Self, VersionError> {
        let key = Self::new_in(catalog, namespace, name).key;
        let missing =
            || VersionError::NoModel { catalog, namespace: namespace.into(), model: name.into() };
        Self::parse(&key, state.tables().objects.get(&key).ok_or_else(missing)?)
    }

    /// Parses a stored object.
    ///
    /// # Errors
    /// If this version cannot read it.
    pub fn parse(key: &ObjectKey, object: &Object) -> Result<Self, VersionError> {
        #[derive(Deserialize)]
        struct Manifest {
            spec: ModelSpec,
        }
        match serde_json::from_str(&object.json) {
            Ok(Manifest { spec }) => Ok(Self { key: key.clone(), spec }),
            Err(error) => {
                Err(VersionError::Unreadable { model: key.name.clone(), cause: error.to_string() })
            }
        }
    }

    /// Returns the manifest to store.
    pub fn to_json(&self) -> String {
        let manifest = serde_json::json!({
            "apiVersion": "muster.dev/v1",
            "kind": self.catalog(),
            "metadata": {"name": self.key.name, "namespace": self.key.namespace},
            "spec": self.spec,
        });
        manifest.to_string()
    }

    /// Returns the version that a number or an alias names.
    ///
    /// # Errors
    /// If there is none.
    pub fn version(&self, wanted: &str) -> Result<&ModelVersion, VersionError> {
        self.spec.find(wanted).ok_or_else(|| self.no_version(wanted))
    }

    fn no_version(&self, wanted: &str) -> VersionError {
        let newest = self.spec.versions.iter().rev().take(MAX_VERSIONS_SHOWN);
        let numbers = newest.map(|version| version.number.to_string());
        let found = self.spec.aliases.keys().cloned().chain(numbers).collect();
        VersionError::NoVersion {
            catalog: self.catalog(),
            model: self.key.name.clone(),
            wanted: wanted.to_owned(),
            found,
        }
    }

    /// Adds a version under the next number, and returns that. `epoch` is the cluster's.
    ///
    /// # Errors
    /// If the model has too many versions.
    pub fn add(&mut self, version: ModelVersion, epoch: u64) -> Result<u32, VersionError> {
        let spec = &mut self.spec;
        if spec.versions.len() >= MAX_VERSIONS {
            return Err(VersionError::TooManyVersions(self.catalog(), self.key.name.clone()));
        }
        let mut number = spec.last_number + 1;
        if spec.last_number > 0 && spec.epoch != epoch {
            number = number.next_multiple_of(NUMBERS_PER_EPOCH);
        }
        spec.last_number = number;
        spec.epoch = epoch;
        spec.versions.push(ModelVersion { number, ..version });
        Ok(number)
    }

    /// Points an alias to a version, and returns its number.
    ///
    /// # Errors
    /// If the alias is invalid or one too many, or the version does not exist.
    pub fn set_alias(&mut self, alias: &str, version: &str) -> Result<u32, VersionError> {
        check_name(alias)?;
        let number = self.version(version)?.number;
        if self.spec.aliases.len() >= MAX_ALIASES && !self.spec.aliases.contains_key(alias) {
            return Err(VersionError::TooManyAliases(self.catalog(), self.key.name.clone()));
        }
        self.spec.aliases.insert(alias.to_owned(), number);
        Ok(number)
    }

    /// Removes an alias, and returns the number that it had. `uses` are those of
    /// [`crate::model_uses`].
    ///
    /// # Errors
    /// If it does not exist, or a service names it.
    pub fn remove_alias(&mut self, alias: &str, uses: &[ModelUse]) -> Result<u32, VersionError> {
        let users = uses.iter().filter(|it| it.model == self.key.name && it.version == alias);
        let services: Vec<String> = users.map(|it| it.service.clone()).collect();
        if !services.is_empty() && self.spec.aliases.contains_key(alias) {
            let model = self.key.name.clone();
            let alias = alias.to_owned();
            return Err(match self.catalog() {
                Catalog::Models => VersionError::AliasInUse { model, alias, services },
                Catalog::DataSets => {
                    VersionError::Mounted { name: model, version: alias, users: services }
                }
            });
        }
        self.spec.aliases.remove(alias).ok_or_else(|| self.no_version(alias))
    }

    /// Removes these versions, or without any, all versions and aliases. Returns their numbers.
    ///
    /// # Errors
    /// If one does not exist, is in use or has an alias. Nothing is removed then.
    pub fn remove(&mut self, numbers: &[u32], uses: &[ModelUse]) -> Result<Vec<u32>, VersionError> {
        let is_all = numbers.is_empty();
        let mut removed: BTreeSet<u32> = numbers.iter().copied().collect();
        if is_all {
            removed.extend(self.spec.versions.iter().map(|version| version.number));
        }

        let users = self.users(uses);
        for &number in &removed {
            self.version(&number.to_string())?;
            let model = self.key.name.clone();
            if let Some(services) = users.get(&number) {
                let services = services.iter().cloned().collect();
                return Err(match self.catalog() {
                    Catalog::Models => VersionError::VersionInUse { model, number, services },
                    Catalog::DataSets => VersionError::Mounted {
                        name: model,
                        version: number.to_string(),
                        users: services,
                    },
                });
            }
            if !is_all && let Some(alias) = self.spec.aliases_of(number).first() {
                return Err(VersionError::HasAlias {
                    catalog: self.catalog(),
                    model,
                    number,
                    alias: (*alias).to_owned(),
                });
            }
        }

        self.spec.versions.retain(|version| !removed.contains(&version.number));
        self.spec.aliases.retain(|_, number| !removed.contains(number));
        Ok(removed.into_iter().collect())
    }

    fn users(&self, uses: &[ModelUse]) -> VersionUsers {
        let mut users = VersionUsers::new();
        for found in uses.iter().filter(|it| it.model == self.key.name) {
            if let Some(version) = self.spec.find(&found.version) {
                users.entry(version.number).or_default().insert(found.service.clone());
            }
        }
        users
    }
}

/// A version or an alias that a service names in its manifest, or runs in a revision.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ModelUse {
    /// For a data set, what mounts it, such as `job train`.
    pub service: String,
    pub model: String,
    pub version: String,
}

pub(super) fn locate(
    scope: Scope<'_>,
    model: &str,
    version: &str,
    path: &str,
) -> Result<ModelLocation, VersionError> {
    let model = Model::read(scope.state, scope.namespace.as_str(), model)?;
    let version = model.version(version)?;
    // Naming a single file lets the node unpack it if it is an archive.
    let path = if path.is_empty() { version.file.as_deref().unwrap_or_default() } else { path };
    Ok(ModelLocation::Version { folder: version.digest.clone(), path: path.to_owned() })
}

/// Replaces the aliases in a template by their present numbers. A revision so keeps its version,
/// and an alias that moves creates another revision.
pub(crate) fn resolve_aliases(state: &State, namespace: &str, mut template: Template) -> Template {
    for model in &mut template.replica.models {
        if let Location::Uri(uri) = &mut model.location {
            *uri = numbered(state, namespace, uri);
        }
    }
    template
}

/// Returns the address of a version with its number, and any other address as it is.
pub(super) fn numbered(state: &State, namespace: &str, uri: &str) -> String {
    let (catalog, name, version, path) = match StorageUri::parse(uri) {
        Ok(StorageUri::Version { model, version, path }) => (Catalog::Models, model, version, path),
        Ok(StorageUri::Data { name, version, path }) => (Catalog::DataSets, name, version, path),
        _ => return uri.to_owned(),
    };
    let found = Model::read_in(catalog, state, namespace, name);
    let Ok(number) = found.and_then(|found| Ok(found.version(version)?.number)) else {
        return uri.to_owned();
    };

    let separator = if path.is_empty() { "" } else { "/" };
    format!("{}://{name}@{number}{separator}{path}", catalog.command())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn model_with(versions: u32) -> Model {
        let mut model = Model::new("team", "churn");
        for number in 1..=versions {
            assert_eq!(model.add(ModelVersion::default(), 0), Ok(number));
        }
        model
    }

    fn use_of(version: &str) -> ModelUse {
        ModelUse { service: "api".into(), model: "churn".into(), version: version.into() }
    }

    #[test]
    fn numbers_are_not_reused_after_a_removal_or_a_restore() {
        let mut model = model_with(3);
        assert_eq!(model.remove(&[3], &[]), Ok(vec![3]));
        assert_eq!(model.add(ModelVersion::default(), 0), Ok(4));
        assert_eq!(model.remove(&[], &[]), Ok(vec![1, 2, 4]));
        assert_eq!(model.add(ModelVersion::default(), 0), Ok(5));
        assert_eq!(model.add(ModelVersion::default(), 7), Ok(1000));
        assert_eq!(model.add(ModelVersion::default(), 7), Ok(1001));
        assert_eq!(model.add(ModelVersion::default(), 8), Ok(2000));
    }

    #[test]
    fn versions_and_aliases_in_use_are_not_removed() {
        let mut model = model_with(3);
        model.set_alias("production", "2").unwrap();
        let before = model.clone();
        let uses = [use_of("production"), use_of("3")];

        for numbers in [&[1, 2][..], &[3], &[]] {
            let refused = model.remove(numbers, &uses);
            assert!(matches!(refused, Err(VersionError::VersionInUse { .. })), "{numbers:?}");
        }
        assert!(matches!(model.remove(&[2], &[]), Err(VersionError::HasAlias { .. })));
        assert!(matches!(model.remove(&[1, 9], &[]), Err(VersionError::NoVersion { .. })));
        let refused = model.remove_alias("production", &uses);
        assert!(matches!(refused, Err(VersionError::AliasInUse { .. })));
        assert_eq!(model, before);

        assert_eq!(model.remove(&[1], &uses), Ok(vec![1]));
        assert_eq!(model.remove(&[], &[]), Ok(vec![2, 3]));
        assert!(model.spec.aliases.is_empty());
    }

    #[test]
    fn invalid_aliases_and_those_above_the_limits_are_refused() {
        let mut model = model_with(MAX_VERSIONS as u32);
        let refused = model.add(ModelVersion::default(), 0);
        assert!(matches!(refused, Err(VersionError::TooManyVersions(..))));
        for alias in ["", "7", "Best", "a@b"] {
            assert!(matches!(model.set_alias(alias, "1"), Err(VersionError::InvalidName(_))));
        }
        for index in 0..MAX_ALIASES {
            model.set_alias(&format!("a{index}"), "1").unwrap();
        }
        assert!(matches!(model.set_alias("b", "1"), Err(VersionError::TooManyAliases(..))));
        assert_eq!(model.set_alias("a0", "2"), Ok(2));
    }
}
