//! The model that `muster serve` is given, and how the nodes get it.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use muster_client::{Client, api};
use muster_kinds::experiments::EXPERIMENTS;
use muster_kinds::models::Catalog;
use muster_kinds::models::ModelVersion;
use muster_kinds::serving::ObservedVersion;
use muster_model::{Address, ErrorCode, StorageUri, has_scheme, is_dns1035_label, without_query};

use crate::args::Global;
use crate::cluster::folder;
use crate::commands::model::show;
use crate::exit::Failure;
use crate::jobs::outputs;
use crate::resolve::best_trial;
use crate::target::{Target, get_request};

/// A larger model is not sent if the nodes see it.
const MAX_COPIED_BYTES: u64 = 200_000_000;
const MAX_FILES: usize = 10_000;
/// A word with one of these endings is a mistyped file, not a job.
const MODEL_ENDINGS: [&str; 12] =
    ["joblib", "pkl", "pickle", "onnx", "pt", "pt2", "json", "ubj", "bst", "txt", "zip", "gz"];

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Model {
    /// An absolute path on this machine.
    Local(PathBuf),
    /// A `storageUri`.
    Address(String),
}

/// What the manifest says of a model.
pub(super) struct Location {
    pub(super) uri: String,
    /// The folder that was sent.
    pub(super) folder: Option<String>,
    /// Whether `uri` is a path in that folder.
    pub(super) is_sent: bool,
    /// Whether the model is a folder, although the node names its only file.
    pub(super) is_folder: bool,
}

impl Location {
    pub(super) fn at(uri: String) -> Self {
        Self { uri, folder: None, is_sent: false, is_folder: false }
    }

    pub(super) fn sent(path: &Path) -> Self {
        Self { is_sent: true, ..Self::at(path.display().to_string()) }
    }

    /// Whether the same address may hold another model than at the last rollout. A stored version
    /// never changes, and the coordinator follows an alias by itself.
    pub(super) fn may_have_changed(&self) -> bool {
        !self.is_sent && !matches!(StorageUri::parse(&self.uri), Ok(StorageUri::Version { .. }))
    }
}

impl Model {
    pub(crate) fn parse(text: &str) -> Result<Self, Failure> {
        let path = Path::new(text);
        let is_like_file = text.contains('/')
            || path.extension().is_some_and(|found| MODEL_ENDINGS.iter().any(|end| found == *end));
        if !has_scheme(text) && path.exists() {
            return Ok(Self::Local(fs::canonicalize(path)?));
        }

        let invalid = |error| Failure::usage(format!("{}: {error}", without_query(text)));
        let uri = match Address::parse(text, |_| false).map_err(invalid)? {
            Address::Uri(_) if has_scheme(text) => text.to_owned(),
            Address::Uri(_) => format!("model://{text}"),
            Address::InReplica(_) => format!("job://{}", text.replacen(':', "/", 1)),
            Address::Path(_) if is_like_file => {
                let message = format!(
                    "{text} does not exist; for a file that a job wrote on its node, write \
                     JOB:{text}"
                );
                return Err(Failure::not_found(message));
            }
            Address::Path(job) => format!("checkpoint://{job}"),
        };
        StorageUri::parse(&uri).map_err(invalid)?;
        Ok(Self::Address(uri))
    }

    /// The word after which the service is named.
    pub(super) fn title(&self) -> String {
        let stem =
            |path: &Path| path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        match self {
            Self::Local(path) => stem(path),
            Self::Address(uri) => match StorageUri::parse(uri) {
                Ok(StorageUri::Checkpoint { job, .. } | StorageUri::JobFile { job, .. }) => {
                    job.into()
                }
                Ok(StorageUri::Artifact { run, .. }) => run.into(),
                Ok(StorageUri::Version { model: name, .. } | StorageUri::Mlflow { name, .. }) => {
                    name.into()
                }
                Ok(StorageUri::HuggingFace { repository, .. }) => {
                    repository.rsplit('/').next().unwrap_or(repository).into()
                }
                _ => stem(Path::new(without_query(uri))),
            },
        }
    }

    /// Whether the nodes download it with the service's credentials.
    pub(super) fn is_remote(&self) -> bool {
        let Self::Address(uri) = self else { return false };
        StorageUri::parse(uri).is_ok_and(StorageUri::is_remote)
    }

    /// The location if nothing is sent.
    pub(super) fn in_place(&self) -> Location {
        let uri = match self {
            Self::Local(path) => format!("file://{}", path.display()),
            Self::Address(uri) => uri.clone(),
        };
        Location::at(uri)
    }

    /// Fails if the job or the version that the address names does not exist, and warns of files
    /// that the job has not written.
    pub(super) async fn check(&self, client: &Client, global: &Global) -> Result<(), Failure> {
        if let Self::Address(uri) = self
            && let Ok(StorageUri::Checkpoint { job, .. } | StorageUri::JobFile { job, .. }) =
                StorageUri::parse(uri)
            && let Err(error) = client.get(get_request("", &global.namespace, job)).await
            && client.get(get_request(EXPERIMENTS, &global.namespace, job)).await.is_err()
        {
            if error.is_not_found()
                && let Ok(Some(model)) =
                    show::find(client, Catalog::Models, &global.namespace, job).await
                && let Some(ModelVersion { number, .. }) = model.spec.versions.last()
            {
                let text = format!(
                    "{error}; for the stored model, write {job}@VERSION, such as {job}@{number}"
                );
                return Err(Failure::not_found(text));
            }
            if error.is_not_found() && ["list", "ls", "status"].contains(&job) {
                let text = format!(
                    "there is no job \"{job}\" to serve; to list the services, \
                     run `muster get inferenceservices`"
                );
                return Err(Failure::not_found(text));
            }
            return Err(error.into());
        }

        if let Self::Address(uri) = self
            && let Ok(StorageUri::JobFile { job: name, path }) = StorageUri::parse(uri)
            && let Some(job) = Box::pin(find_job(client, global, name)).await
        {
            let path = if path.is_empty() { "." } else { path };
            Box::pin(outputs::check_own_files(client, &job, name, Path::new(path))).await?;
        }
        self.version(client, global).await.map(drop)
    }

    /// Whether it is a stored version that was added as a folder with one file.
    pub(super) async fn is_folder_with_one_file(
        &self,
        client: &Client,
        global: &Global,
    ) -> Result<bool, Failure> {
        let Some(version) = self.version(client, global).await? else { return Ok(false) };
        let Some(file) = version.file else { return Ok(false) };
        let names_file = |address: &str| Path::new(address).ends_with(&file);
        Ok(!names_file(&version.origin.source) && !names_file(&self.in_place().uri))
    }

    async fn version(
        &self,
        client: &Client,
        global: &Global,
    ) -> Result<Option<ModelVersion>, Failure> {
        let Self::Address(uri) = self else { return Ok(None) };
        let Ok(StorageUri::Version { model, version, .. }) = StorageUri::parse(uri) else {
            return Ok(None);
        };

        Ok(Some(
            show::fetch(client, global, Catalog::Models, model).await?.version(version)?.clone(),
        ))
    }

    /// Sends a local model, so that the service keeps this version when the file changes.
    pub(super) async fn locate(
        &self,
        client: &Client,
        global: &Global,
    ) -> Result<Location, Failure> {
        self.check(client, global).await?;
        let Self::Local(path) = self else { return Ok(self.in_place()) };
        let Some(files) = files_to_send(client, global, path).await? else {
            return Ok(self.in_place());
        };
        let folder = folder::send_files(client, global, path, files).await?;
        let name = Path::new(path.file_name().unwrap_or_default());
        Ok(Location { folder: Some(folder), ..Location::sent(name) })
    }
}

/// Returns the job of a name, or else that of the best trial of the experiment with that name.
async fn find_job(client: &Client, global: &Global, name: &str) -> Option<api::Ref> {
    if let Ok(job) = client.get(get_request("", &global.namespace, name)).await {
        return job.r#ref;
    }
    let Target { kind, name } = best_trial(client, global, &Target::parse(name)).await.ok()??;
    Some(api::Ref { kind, namespace: global.namespace.clone(), name, ..api::Ref::default() })
}

/// Whether the versions still have the numbers that the status of a service has recorded.
pub(super) async fn are_current(
    client: &Client,
    namespace: &str,
    versions: &[ObservedVersion],
) -> Result<bool, Failure> {
    for observed in versions {
        // No model can have such a name.
        if !is_dns1035_label(&observed.model) {
            continue;
        }
        let model = show::find(client, Catalog::Models, namespace, &observed.model).await?;
        let number = model.and_then(|model| Some(model.spec.find(&observed.version)?.number));
        if number != observed.number {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns the files of a local model and those that it needs, by their paths beside it. Returns
/// `None` if it is used in place.
pub(super) async fn files_to_send(
    client: &Client,
    global: &Global,
    model: &Path,
) -> Result<Option<BTreeMap<PathBuf, PathBuf>>, Failure> {
    let parent = model.parent().unwrap_or(model);
    let found = with_companions(model, Path::new(model.file_name().unwrap_or_default()))?;

    let bytes: u64 =
        found.values().filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum();
    if bytes > MAX_COPIED_BYTES && folder::is_shared(client, &global.namespace, parent).await? {
        return Ok(None);
    }
    Ok(Some(found))
}

/// Returns the files of a model as if its path were `name`, and those that it needs.
pub(crate) fn with_companions(
    model: &Path,
    name: &Path,
) -> Result<BTreeMap<PathBuf, PathBuf>, Failure> {
    let mut found = files(model, name)?;
    for (name, path) in muster_models::companions(model, &fs::canonicalize(".")?)? {
        found.extend(files(&path, &name)?);
    }
    Ok(found)
}

/// Returns the files of a model as if its path were `name`. Links are followed, because the cache
/// of Hugging Face consists of them. Hidden files, bytecode and virtual environments are left out.
fn files(model: &Path, name: &Path) -> Result<BTreeMap<PathBuf, PathBuf>, Failure> {
    let refuse = |problem: &str| {
        let text = format!("{} {problem}; name the model's own file or folder", model.display());
        Failure::refused(ErrorCode::FOLDER_NOT_SENT, text)
    };
    if folder::contains_home(model) {
        return Err(refuse("may contain keys and passwords"));
    }
    let mut pending = vec![model.to_owned()];
    let mut found = BTreeMap::new();
    let mut seen = 0;
    while let Some(path) = pending.pop() {
        seen += 1;
        if seen > MAX_FILES {
            return Err(refuse(&format!("has more than {MAX_FILES} files")));
        } else if path.is_file() {
            let inside = path.strip_prefix(model).unwrap_or(&path);
            found.insert(name.iter().chain(inside).collect(), path.clone());
        } else if path.is_dir()
            && !path.ends_with("__pycache__")
            && !path.join("pyvenv.cfg").exists()
        {
            let entries =
                fs::read_dir(&path).map_err(|error| refuse(&format!("cannot be read: {error}")))?;
            let shown = entries
                .flatten()
                .filter(|entry| !entry.file_name().to_string_lossy().starts_with('.'));
            pending.extend(shown.map(|entry| entry.path()));
        }
    }
    if found.is_empty() { Err(refuse("has no files")) } else { Ok(found) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_and_addresses_become_storage_uris_with_titles() {
        for (text, uri, title) in [
            ("train", "checkpoint://train", "train"),
            ("train:out/model.pt2", "job://train/out/model.pt2", "train"),
            ("churn@3", "model://churn@3", "churn"),
            ("churn@best/a.pt", "model://churn@best/a.pt", "churn"),
            ("models:/churn@champion", "models:/churn@champion", "churn"),
            ("hf://org/Tiny-1.5B:v2", "hf://org/Tiny-1.5B:v2", "Tiny-1.5B"),
            ("https://host/iris.joblib?sig=a/b", "https://host/iris.joblib?sig=a/b", "iris"),
        ] {
            let model = Model::parse(text).unwrap();
            assert_eq!((model.in_place().uri.as_str(), model.title().as_str()), (uri, title));
        }
        for text in ["missing.joblib", "missing/folder", "churn@", "runs:/1/m", "ftp://host/model"]
        {
            assert!(Model::parse(text).is_err(), "{text}");
        }
    }
}
