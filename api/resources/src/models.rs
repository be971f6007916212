//! Model and DataSet (`muster.dev/v1`): numbered versions, and their aliases.
//!
//! Clients only read these objects. They change them with the `ChangeModel` call, so that nobody
//! can rewrite a version, choose a number, or remove what a service uses.

use std::collections::{BTreeMap, BTreeSet};

use derive_more::Display;
use muster_apimachinery::{Column, ResourceInfo, Verb};
use muster_model::is_dns1035_label;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::resource::{Definition, Properties};
use crate::schema::Type::{Any, Int64, Map};
use crate::schema::{Object, used};
use crate::status::ResourceStatus;

/// The name under which models are stored.
pub const MODELS: &str = "models.muster.dev";
/// The name under which data sets are stored.
pub const DATA_SETS: &str = "datasets.muster.dev";
/// How many nodes keep each version of a data set.
pub const KEPT_COPIES: usize = 2;

/// What has versions. It is serialized as the kind of its objects, and displayed as a noun.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Display)]
pub enum Catalog {
    #[serde(rename = "Model")]
    #[display("model")]
    Models,
    #[serde(rename = "DataSet")]
    #[display("data set")]
    DataSets,
}

impl Catalog {
    pub fn of_resource(resource: &str) -> Option<Self> {
        [Self::Models, Self::DataSets].into_iter().find(|it| it.resource() == resource)
    }

    pub fn resource(self) -> &'static str {
        match self {
            Self::Models => MODELS,
            Self::DataSets => DATA_SETS,
        }
    }

    /// The subcommand of `muster`, which is also the scheme of the addresses.
    pub fn command(self) -> &'static str {
        match self {
            Self::Models => "model",
            Self::DataSets => "data",
        }
    }

    /// What to do instead of writing such an object.
    pub fn read_only_advice(self) -> &'static str {
        match self {
            Self::Models => {
                "use `muster model add`, `muster model alias` and `muster model rm`; the API only \
                 shows models"
            }
            Self::DataSets => {
                "use `muster data add`, `muster data alias` and `muster data rm`; the API only \
                 shows data sets"
            }
        }
    }
}

/// The `spec` of a model or a data set.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ModelSpec {
    /// The highest number that a version has had.
    pub last_number: u32,
    /// The cluster's epoch when that number was given.
    pub epoch: u64,
    /// In the order of their numbers.
    pub versions: Vec<ModelVersion>,
    pub aliases: BTreeMap<String, u32>,
}

/// One version of a model. It never changes.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ModelVersion {
    pub number: u32,
    /// The SHA-256 of the list of its files, which has the digests of their contents.
    pub digest: String,
    pub bytes: u64,
    pub files: u64,
    /// The name of its file, if it has only one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<String>,
    /// When it was added, as in RFC 3339.
    pub added: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub added_by: Option<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// Identifies the request that added it, so that a retry adds no second version.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub request: String,
    pub origin: VersionOrigin,
}

/// What made a version. Whatever the job or run has not recorded is absent.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct VersionOrigin {
    /// The address of its files, or their path on the client's machine.
    pub source: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job: Option<Maker>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub run: Option<Maker>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// Whether tracked files differed from the commit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dirty: Option<bool>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub inputs: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub metrics: BTreeMap<String, VersionMetric>,
}

/// A job or a run, which may have been deleted since.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Maker {
    pub name: String,
    pub uid: String,
}

/// A value that a job or a step has reported.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct VersionMetric {
    pub value: f64,
    /// The training step that it was reported with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<u64>,
}

/// The `status` of a model.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ModelCopies {
    /// The copies outside the coordinator, by the digests of the versions.
    pub copies: BTreeMap<String, NodeCopy>,
    /// The digests of the versions whose files the leader lacks, as it may after a restore.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub missing: BTreeSet<String>,
}

impl ResourceStatus for ModelCopies {}

/// The `status` of a data set.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DataSetStatus {
    /// The highest number of a version that the nodes have been asked about.
    pub last_number: u32,
    /// The copies that are never evicted, by the digests of the versions.
    pub nodes: BTreeMap<String, Vec<NodeCopy>>,
}

impl ResourceStatus for DataSetStatus {}

/// The copy of a version that a node keeps.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeCopy {
    pub node: String,
    pub state: CopyState,
    /// Why it has failed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
}

/// See [`NodeCopy`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyState {
    Copying,
    Complete,
    Failed,
}

impl ModelSpec {
    /// Returns the version that a number or an alias names.
    pub fn find(&self, version: &str) -> Option<&ModelVersion> {
        let number = self.aliases.get(version).copied().or_else(|| version.parse().ok())?;
        self.versions.iter().find(|version| version.number == number)
    }

    /// Returns the aliases of a version.
    pub fn aliases_of(&self, number: u32) -> Vec<&str> {
        let aliases = self.aliases.iter().filter(|(_, target)| **target == number);
        aliases.map(|(alias, _)| alias.as_str()).collect()
    }
}

static SPEC: Object = Object {
    name: "ModelSpec",
    fields: &[
        used("lastNumber", Int64),
        used("epoch", Int64),
        used("versions", Any),
        used("aliases", Map(&Int64)),
    ],
};

pub(crate) struct Model;

impl Definition for Model {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                group: "muster.dev",
                kind: "Model",
                plural: "models",
                singular: "model",
                verbs: Verb::READ,
                ..ResourceInfo::NAMESPACED
            },
            columns: const {
                &[
                    Column::NAME,
                    Column::integer("Versions", |model, _| {
                        model["spec"]["versions"].as_array().map_or(0, Vec::len).into()
                    }),
                    Column::text("Aliases", |model, _| aliases(model).into()),
                    Column::AGE,
                ]
            },
            spec: Some(&SPEC),
            ..Properties::DEFAULT
        }
    }
}

pub(crate) struct DataSet;

impl Definition for DataSet {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                kind: "DataSet",
                plural: "datasets",
                singular: "dataset",
                ..Model.info()
            },
            ..Model.properties()
        }
    }
}

fn aliases(model: &Value) -> String {
    let aliases = model["spec"]["aliases"].as_object().into_iter().flatten();
    aliases.map(|(alias, number)| format!("{alias}={number}")).collect::<Vec<_>>().join(",")
}

/// A text that cannot name a model or an alias.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} cannot be a name or an alias: use at most 63 lower-case letters, digits and '-', \
     starting with a letter and not ending with '-'"
)]
pub struct InvalidName(String);

/// Checks the name of a model or of an alias. An alias cannot be mistaken for a number.
///
/// # Errors
/// If it is not a DNS label that starts with a letter.
pub fn check_name(name: &str) -> Result<(), InvalidName> {
    if is_dns1035_label(name) { Ok(()) } else { Err(InvalidName(name.to_owned())) }
}
