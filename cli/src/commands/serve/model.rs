//! The model that `muster serve` is given, and how the nodes get it.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use muster_client::Client;
use muster_model::{ErrorCode, StorageUri, without_query};

use crate::args::Global;
use crate::cluster::folder;
use crate::exit::Failure;
use crate::target::get_request;

/// A larger model is not sent if the nodes see it.
const MAX_COPIED_BYTES: u64 = 200_000_000;
const MAX_FILES: usize = 10_000;
/// A word with one of these endings is a mistyped file, not a job.
const MODEL_ENDINGS: [&str; 12] =
    ["joblib", "pkl", "pickle", "onnx", "pt", "pt2", "json", "ubj", "bst", "txt", "zip", "gz"];

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Model {
    /// An absolute path on this machine.
    Local(PathBuf),
    /// A `storageUri`.
    Address(String),
}

/// What the manifest says of a model.
pub(super) struct Location {
    pub(super) uri: String,
    /// The sent folder in which a relative `uri` is.
    pub(super) folder: Option<String>,
}

impl Model {
    pub(super) fn parse(text: &str) -> Result<Self, Failure> {
        let path = Path::new(text);
        let is_like_file = text.contains('/')
            || path.extension().is_some_and(|found| MODEL_ENDINGS.iter().any(|end| found == *end));
        let uri = match text.split_once(':') {
            Some((_, rest)) if rest.starts_with("//") => text.to_owned(),
            _ if path.exists() => return Ok(Self::Local(fs::canonicalize(path)?)),
            Some((job, file)) => format!("job://{job}/{file}"),
            None if is_like_file => {
                let message = format!(
                    "{text} does not exist; for a file that a job wrote on its node, write \
                     JOB:{text}"
                );
                return Err(Failure::refused(ErrorCode::NOT_FOUND, message));
            }
            None => format!("checkpoint://{text}"),
        };
        match StorageUri::parse(&uri) {
            Ok(_) => Ok(Self::Address(uri)),
            Err(error) => Err(Failure::usage(format!("{}: {error}", without_query(text)))),
        }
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
                Ok(StorageUri::HuggingFace { repository, .. }) => {
                    repository.rsplit('/').next().unwrap_or(repository).into()
                }
                _ => stem(Path::new(without_query(uri))),
            },
        }
    }

    /// The location if nothing is sent.
    pub(super) fn in_place(&self) -> Location {
        let uri = match self {
            Self::Local(path) => format!("file://{}", path.display()),
            Self::Address(uri) => uri.clone(),
        };
        Location { uri, folder: None }
    }

    /// Sends a local model, so that the service keeps this version when the file changes.
    pub(super) async fn locate(
        &self,
        client: &Client,
        global: &Global,
    ) -> Result<Location, Failure> {
        let path = match self {
            Self::Local(path) => path,
            Self::Address(uri) => {
                if let Ok(StorageUri::Checkpoint { job, .. } | StorageUri::JobFile { job, .. }) =
                    StorageUri::parse(uri)
                {
                    client.get(get_request("", &global.namespace, job)).await?;
                }
                return Ok(self.in_place());
            }
        };
        let parent = path.parent().unwrap_or(path);
        let files = files(path, parent)?;
        let bytes: u64 =
            files.values().filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum();
        if bytes > MAX_COPIED_BYTES && folder::is_shared(client, &global.namespace, parent).await? {
            return Ok(self.in_place());
        }
        let folder = folder::send_files(client, global, path, files).await?;
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        Ok(Location { uri: name.into_owned(), folder: Some(folder) })
    }
}

/// Returns the files of a model by their paths below `parent`. Links are followed, because the
/// cache of Hugging Face consists of them. Hidden files and virtual environments are left out.
fn files(model: &Path, parent: &Path) -> Result<BTreeMap<PathBuf, PathBuf>, Failure> {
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
            found.insert(path.strip_prefix(parent).unwrap_or(&path).to_owned(), path.clone());
        } else if path.is_dir() && !path.join("pyvenv.cfg").exists() {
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
            ("hf://org/Tiny-1.5B:v2", "hf://org/Tiny-1.5B:v2", "Tiny-1.5B"),
            ("https://host/iris.joblib?sig=a/b", "https://host/iris.joblib?sig=a/b", "iris"),
        ] {
            let model = Model::parse(text).unwrap();
            assert_eq!((model.in_place().uri.as_str(), model.title().as_str()), (uri, title));
        }
        for text in ["missing.joblib", "missing/folder", "ftp://host/model"] {
            assert!(Model::parse(text).is_err(), "{text}");
        }
    }
}
