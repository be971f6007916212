//! `--volume` and `--secret`.

use std::collections::BTreeSet;
use std::path::{Component, Path};

use muster_model::annotations::MOUNTS;
use muster_model::{
    AddressMount, MountError, ObjectMeta, RELATIVE_TARGET, StorageUri, has_scheme,
    is_dns1035_label, is_dns1123_subdomain,
};
use serde_json::{Value, json};

use crate::options::Program;
use crate::variables;

/// The volumes and secrets of a training.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Attachments {
    volumes: Vec<Volume>,
    /// Existing Secrets, whose keys become variables.
    secrets: Vec<String>,
    /// The variables of this shell that go into the job's own Secret. Their values are read only
    /// when that is created.
    pub secret_variables: BTreeSet<String>,
    /// The name of that Secret. It is unique, because the Secret of a replaced job is deleted in
    /// the background.
    pub own_secret: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Volume {
    source: Source,
    target: String,
    is_read_only: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Source {
    NodePath(String),
    Claim(String),
    /// What the nodes fetch, and mount read-only.
    Address(String),
}

/// Why a `--volume` cannot be mounted.
#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    #[error("write PATH:TARGET or CLAIM:TARGET, and add :ro for read-only")]
    Form,
    #[error("the target must be a path below / or below the working directory, such as /data")]
    Target,
    #[error("an address can only be mounted read-only")]
    WritableAddress,
    #[error("steps mount a data set (NAME@VERSION), or an address such as s3://")]
    NotForSteps,
    #[error("name the folder to mount it at, as in {0}:/data")]
    NoTarget(String),
    #[error("{0:?} is not a valid name of a claim; a path begins with / or ./")]
    ClaimName(String),
    #[error("{0}: {1}")]
    Path(String, std::io::Error),
    #[error(transparent)]
    Address(#[from] MountError),
}

impl Attachments {
    /// Relative targets are in `directory`, and are refused without one.
    pub(crate) fn read(
        flags: &Program,
        directory: Option<&Path>,
        problems: &mut Vec<String>,
    ) -> Self {
        let own_secret = format!("run-{}", uuid::Uuid::new_v4().simple());
        let mut attachments = Self { own_secret, ..Self::default() };
        for text in &flags.volume {
            let is_taken = |target: &str| {
                attachments.volumes.iter().any(|it| Path::new(&it.target) == Path::new(target))
            };
            match Volume::parse(&with_absolute_target(text, directory)) {
                Ok(volume) if is_taken(&volume.target) => {
                    problems.push(format!("--volume {text}: {} is mounted twice", volume.target));
                }
                Ok(volume) => attachments.volumes.push(volume),
                Err(problem) => problems.push(format!("--volume {text}: {problem}")),
            }
        }

        for text in &flags.secret {
            if let Some((name, _)) = text.split_once('=') {
                problems.push(format!(
                    "--secret {name}=...: other users can read a command line; export {name}, and \
                     write --secret {name}"
                ));
            } else if is_dns1123_subdomain(text) {
                attachments.secrets.push(text.clone());
            } else if variables::is_name(text) && std::env::var(text).is_ok() {
                attachments.secret_variables.insert(text.clone());
            } else {
                problems.push(format!(
                    "--secret {text}: this is neither an exported variable of this shell nor a \
                     valid name of a Secret"
                ));
            }
        }

        attachments
    }

    /// Whether the flags name a Secret, a claim or an address that a cluster stores. A job for
    /// which `is_own_job` holds does not count.
    pub fn names_stored(flags: &Program, is_own_job: impl Fn(&str) -> bool) -> bool {
        let attachments = Self::read(flags, Some(Path::new("/")), &mut Vec::new());
        let is_stored = |volume: &Volume| match &volume.source {
            Source::NodePath(_) => false,
            Source::Claim(_) => true,
            Source::Address(address) => match StorageUri::parse(address) {
                Ok(StorageUri::JobFile { job, .. } | StorageUri::Checkpoint { job, .. }) => {
                    !is_own_job(job)
                }
                _ => true,
            },
        };
        !attachments.secrets.is_empty() || attachments.volumes.iter().any(is_stored)
    }

    /// Returns the address that a valid `--volume` mounts, if it is one.
    pub fn address_of(volume: &str) -> Option<String> {
        match Volume::parse(&with_absolute_target(volume, Some(Path::new("/")))).ok()?.source {
            Source::Address(address) => Some(address),
            Source::NodePath(_) | Source::Claim(_) => None,
        }
    }

    /// Returns the names of the claims that are mounted.
    pub fn claims(&self) -> impl Iterator<Item = &str> {
        self.volumes.iter().filter_map(|volume| match &volume.source {
            Source::Claim(name) => Some(name.as_str()),
            Source::NodePath(_) | Source::Address(_) => None,
        })
    }

    /// Whether no mount of a claim can write to it.
    pub fn only_reads(&self, claim: &str) -> bool {
        let source = Source::Claim(claim.to_owned());
        self.volumes.iter().all(|volume| volume.source != source || volume.is_read_only)
    }

    /// Whether any files of a job are mounted.
    pub fn mounts_job(&self, name: &str) -> bool {
        self.volumes.iter().any(|volume| {
            let Source::Address(address) = &volume.source else { return false };
            match StorageUri::parse(address) {
                Ok(StorageUri::JobFile { job, .. } | StorageUri::Checkpoint { job, .. }) => {
                    job == name
                }
                _ => false,
            }
        })
    }

    /// Adds the volumes and secrets to the template of a pod with one container.
    pub(crate) fn add_to(&self, template: &mut Value) {
        let mut addresses = Vec::new();
        let mut volumes = Vec::new();
        let mut mounts = Vec::new();
        for (index, volume) in self.volumes.iter().enumerate() {
            let name = format!("volume-{index}");
            volumes.push(match &volume.source {
                Source::NodePath(path) => {
                    let kind = if Path::new(path).is_file() { "File" } else { "Directory" };
                    json!({"name": name, "hostPath": {"path": path, "type": kind}})
                }
                Source::Claim(claim) => {
                    json!({"name": name, "persistentVolumeClaim": {"claimName": claim}})
                }
                Source::Address(address) => {
                    addresses.push(format!("{address}:{}", volume.target));
                    continue;
                }
            });
            let is_read_only = volume.is_read_only;
            mounts
                .push(json!({"name": name, "mountPath": volume.target, "readOnly": is_read_only}));
        }

        if !addresses.is_empty() {
            template.set_annotation(MOUNTS, addresses.join(","));
        }

        let pod = &mut template["spec"];
        if !volumes.is_empty() {
            pod["volumes"] = volumes.into();
            pod["containers"][0]["volumeMounts"] = mounts.into();
        }

        let own_secret =
            if self.secret_variables.is_empty() { None } else { Some(&self.own_secret) };
        let secrets = self.secrets.iter().chain(own_secret);
        let sources: Vec<Value> =
            secrets.map(|name| json!({"secretRef": {"name": name}})).collect();
        if !sources.is_empty() {
            pod["containers"][0]["envFrom"] = sources.into();
        }
    }
}

impl Volume {
    /// Parses `SOURCE[:TARGET][:ro|rw]`.
    fn parse(text: &str) -> Result<Self, VolumeError> {
        // `NAME@VERSION/PATH` can also be a relative path, which wins if it exists.
        let source = text.split(':').next().unwrap_or(text);
        let is_version = source.split_once('@').is_some_and(|(name, _)| is_dns1035_label(name));
        if is_version && !(source.contains('/') && Path::new(source).exists()) {
            if source == text {
                return Err(VolumeError::NoTarget(text.to_owned()));
            }
            return Self::parse_address(&format!("data://{text}"));
        }
        if is_address(text) {
            return Self::parse_address(text);
        }

        let mut parts: Vec<&str> = text.split(':').collect();
        let mode = parts.pop_if(|last| matches!(*last, "ro" | "rw"));
        let (source, target) = match parts[..] {
            [path] if path.starts_with('/') => (path, path),
            [source, target] => (source, target),
            _ => return Err(VolumeError::Form),
        };
        let path = Path::new(target);
        let has_parent_step = path.components().any(|part| part == Component::ParentDir);
        if !path.is_absolute() || path.parent().is_none() || has_parent_step {
            return Err(VolumeError::Target);
        }
        let source = if source.starts_with('/') {
            Source::NodePath(source.to_owned())
        } else if source.starts_with('.') || source.contains('/') {
            let path = std::fs::canonicalize(source)
                .map_err(|error| VolumeError::Path(source.to_owned(), error))?;
            Source::NodePath(path.to_string_lossy().into_owned())
        } else if is_dns1123_subdomain(source) {
            Source::Claim(source.to_owned())
        } else {
            return Err(VolumeError::ClaimName(source.to_owned()));
        };
        Ok(Self { source, target: target.to_owned(), is_read_only: mode == Some("ro") })
    }

    fn parse_address(text: &str) -> Result<Self, VolumeError> {
        if text.ends_with(":rw") {
            return Err(VolumeError::WritableAddress);
        }
        let AddressMount { address, target } =
            AddressMount::parse(text.strip_suffix(":ro").unwrap_or(text))?;
        let source = Source::Address(address.to_owned());
        Ok(Self { source, target: target.to_owned(), is_read_only: true })
    }
}

/// Resolves a relative target of `SOURCE:TARGET[:ro|rw]`.
fn with_absolute_target(text: &str, directory: Option<&Path>) -> String {
    let without_mode = text.strip_suffix(":ro").or(text.strip_suffix(":rw")).unwrap_or(text);
    let mode = &text[without_mode.len()..];
    // In `checkpoint://train:best`, the last part belongs to the address.
    let is_only_address = StorageUri::parse(without_mode).is_ok_and(|uri| {
        matches!(uri, StorageUri::Checkpoint { .. } | StorageUri::HuggingFace { .. })
    }) && without_mode.matches(':').count() == 2;
    match without_mode.rsplit_once(':').zip(directory) {
        Some(((source, target), directory))
            if !target.starts_with(['/', '~'])
                && Path::new(target).file_name().is_some()
                && (!is_only_address || target.starts_with("./")) =>
        {
            let target = target.trim_start_matches("./");
            format!("{source}:{}{RELATIVE_TARGET}{target}{mode}", directory.display())
        }
        _ => text.to_owned(),
    }
}

/// Returns a `--volume` as an item of the annotation for mounts.
///
/// # Errors
/// If it is malformed, or names neither a data set nor files on another server.
pub fn step_mount(text: &str) -> Result<String, VolumeError> {
    let Volume { source, target, .. } = Volume::parse(text)?;
    match source {
        Source::Address(address)
            if StorageUri::parse(&address)
                .is_ok_and(|uri| uri.is_remote() || matches!(uri, StorageUri::Data { .. })) =>
        {
            Ok(format!("{address}:{target}"))
        }
        _ => Err(VolumeError::NotForSteps),
    }
}

/// Tells an address from `sets://data`, which is a claim and a target with a doubled slash.
fn is_address(text: &str) -> bool {
    let without_mode = text.strip_suffix(":ro").or(text.strip_suffix(":rw")).unwrap_or(text);
    let has_target = without_mode.matches(':').count() > 1;
    has_scheme(text) && (has_target || StorageUri::parse(without_mode).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volumes_are_written_as_for_docker() {
        let volume = |source, target: &str, is_read_only| {
            Some(Volume { source, target: target.into(), is_read_only })
        };
        let path = || Source::NodePath("/mnt/a".into());
        assert_eq!(Volume::parse("/mnt/a:/data:ro").ok(), volume(path(), "/data", true));
        assert_eq!(Volume::parse("/mnt/a").ok(), volume(path(), "/mnt/a", false));
        assert_eq!(
            Volume::parse("sets:/d:rw").ok(),
            volume(Source::Claim("sets".into()), "/d", false)
        );
        let outputs = || Source::Address("job://prep/out".into());
        assert_eq!(Volume::parse("job://prep/out:/in").ok(), volume(outputs(), "/in", true));
        assert_eq!(Volume::parse("job://prep/out:/in:ro").ok(), volume(outputs(), "/in", true));
        assert_eq!(step_mount("sets@3/a:/d:ro").unwrap(), "data://sets@3/a:/d");
        assert!(Volume::parse("job://prep").is_err() && Volume::parse("job://a:/in:rw").is_err());
        for text in ["", "ro", "sets", ":/d", "/a:d", "/a:/", "/a:/b/..", "/a:/b:z", "My_Set:/d"] {
            assert!(Volume::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_relative_target_is_in_the_working_directory() {
        let target = |text| {
            let volume = Volume::parse(&with_absolute_target(text, Some(Path::new("/p"))));
            volume.ok().map(|volume| volume.target)
        };
        for text in ["sets@1:data", "/mnt/a:./data:ro", "job://a:data", "checkpoint://a:best:data"]
        {
            assert_eq!(target(text).as_deref(), Some("/p/./data"), "{text}");
        }
        for text in ["sets@1:.", "sets:../data", "checkpoint://a:best", "job://a", "sets:ro"] {
            assert_eq!(target(text), None, "{text}");
        }
    }
}
