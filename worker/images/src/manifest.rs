//! Image manifests, which list the layers and configuration of an image for a platform.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use muster_blobs::Digest;
use serde::Deserialize;

use crate::error::Error;
use crate::image::{Configuration, or_empty};
use crate::source::Source;

/// The supported manifest media types, for the `Accept` header.
pub(crate) const MANIFEST_MEDIA_TYPES: [&str; 4] = [
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
    "application/vnd.docker.distribution.manifest.v2+json",
];

/// An index, which lists other manifests, or an image manifest, which lists layers.
#[derive(Deserialize)]
pub(crate) struct Manifest {
    pub(crate) manifests: Option<Vec<Descriptor>>,
    pub(crate) config: Option<Descriptor>,
    #[serde(default, deserialize_with = "or_empty")]
    pub(crate) layers: Vec<Descriptor>,
}

/// An OCI descriptor: a reference to a manifest or blob.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Descriptor {
    pub(crate) digest: Digest,
    pub(crate) size: u64,
    #[serde(default)]
    pub(crate) platform: Option<Platform>,
    #[serde(default, deserialize_with = "or_empty")]
    pub(crate) annotations: BTreeMap<String, String>,
    /// The path of the blob in an archive that is not organized by digest.
    #[serde(skip)]
    pub(crate) archive_path: Option<PathBuf>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Platform {
    architecture: String,
    os: String,
    variant: Option<String>,
}

/// The digest, configuration and layers of an image, read from its source.
pub(crate) struct ResolvedImage {
    pub(crate) digest: Digest,
    pub(crate) configuration: Configuration,
    /// The layers, lowest first.
    pub(crate) layers: Vec<Descriptor>,
}

/// The configuration blob of an image.
#[derive(Deserialize)]
struct ConfigurationFile {
    #[serde(flatten)]
    platform: Option<Platform>,
    #[serde(default)]
    config: Option<Configuration>,
}

impl Manifest {
    pub(crate) fn read(bytes: &[u8], image: &Source) -> Result<Self, Error> {
        let manifest: Option<Self> = serde_json::from_slice(bytes).ok();
        let usable = manifest.filter(|found| found.manifests.is_some() || found.config.is_some());
        usable.ok_or_else(|| Error::Invalid {
            image: image.to_string(),
            problem: "its manifest is not in OCI or Docker (version 2, schema 2) format".to_owned(),
        })
    }
}

/// Selects the manifest for this machine's platform from an index.
pub(crate) fn choose(index: Vec<Descriptor>, image: &Source) -> Result<Descriptor, Error> {
    let is_native = |entry: &Descriptor| entry.platform.as_ref().is_none_or(Platform::matches_host);
    let platforms = index.iter().filter_map(|entry| entry.platform.as_ref());
    let found: BTreeSet<String> =
        platforms.filter(|platform| platform.os != "unknown").map(Platform::name).collect();
    // The lowest variant runs on every processor, and one without a variant is the lowest.
    let variant = |entry: &Descriptor| entry.platform.as_ref()?.variant.clone();
    index
        .into_iter()
        .filter(is_native)
        .min_by_key(variant)
        .ok_or_else(|| wrong_platform(image, found))
}

/// Parses the configuration of an image and checks that the image is for this machine's platform.
pub(crate) fn configuration(bytes: &[u8], image: &Source) -> Result<Configuration, Error> {
    let file: ConfigurationFile =
        serde_json::from_slice(bytes).map_err(|error| Error::Invalid {
            image: image.to_string(),
            problem: format!("its configuration cannot be read ({error})"),
        })?;
    match file.platform.filter(|platform| !platform.matches_host()) {
        Some(platform) => Err(wrong_platform(image, BTreeSet::from([platform.name()]))),
        None => Ok(file.config.unwrap_or_default()),
    }
}

fn wrong_platform(image: &Source, found: BTreeSet<String>) -> Error {
    let found =
        if found.is_empty() { vec!["nothing".to_owned()] } else { found.into_iter().collect() };
    Error::Architecture { image: image.to_string(), wanted: architecture(), found }
}

impl Platform {
    fn matches_host(&self) -> bool {
        // Some tools leave both empty.
        matches!(&*self.os, "linux" | "")
            && (self.architecture == architecture() || self.architecture.is_empty())
    }

    fn name(&self) -> String {
        match &*self.os {
            "linux" => self.architecture.clone(),
            os => format!("{os}/{}", self.architecture),
        }
    }
}

/// This machine's architecture, by Go's name.
fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "powerpc64" => "ppc64le",
        "loongarch64" => "loong64",
        other => other,
    }
}
