//! Tells what the source of a copy names, and downloads what is not in a job or a notebook.

use std::fs;
use std::io;
use std::path::Path;

use muster_kinds::models::Catalog;
use muster_model::{
    Address, ErrorCode, ReplicaPath, StorageUri, StorageUriError, has_scheme, without_query,
};

use super::progress::Counter;
use super::{Copied, Location, is_kind, trees};
use crate::args::Global;
use crate::cluster::objects::optional;
use crate::commands::data;
use crate::commands::model::show::find;
use crate::connect::connect;
use crate::exit::Failure;
use crate::output::Spinner;
use crate::target::get_request;

/// What `muster cp` copies from.
pub(super) enum Source<'a> {
    Local,
    InReplica(Location),
    /// All that a job has written.
    Outputs(&'a str),
    Claim {
        name: &'a str,
        path: &'a str,
    },
    Stored(Stored<'a>),
}

/// A version, a checkpoint, an artifact, or files on another server.
pub(super) struct Stored<'a> {
    text: &'a str,
    uri: StorageUri<'a>,
}

impl<'a> Source<'a> {
    /// `is_upload` is whether the destination names a job or a notebook.
    pub(super) fn parse(text: &'a str, is_upload: bool) -> Result<Self, Failure> {
        let in_replica = ReplicaPath::parse(text, is_kind);
        if is_upload && in_replica.is_none() {
            return Ok(Self::Local);
        }

        let uri = match (Address::parse(text, is_kind), in_replica) {
            (Ok(Address::Path(_)), _) => return Ok(Self::Local),
            (Ok(Address::InReplica(path)), _) => return Ok(Self::InReplica(path.into())),
            // Without a known scheme, `NAME://PATH` is an absolute path in a notebook.
            (Err(StorageUriError::Scheme(_)), Some(path)) => {
                return Ok(Self::InReplica(path.into()));
            }
            // A notebook or a job may also be called `models` or `runs`.
            (Err(_), Some(path)) if !path.path.starts_with("//") => {
                return Ok(Self::InReplica(path.into()));
            }
            // `train@1/0:out` is a path of a rank.
            (Ok(Address::Uri(_)), Some(path)) if !has_scheme(text) => {
                return Ok(Self::InReplica(path.into()));
            }
            (Ok(Address::Uri(uri)), _) => uri,
            (Err(error), _) => {
                return Err(Failure::usage(format!("{}: {error}", without_query(text))));
            }
        };

        match uri {
            StorageUri::JobFile { job, path: "" } => Ok(Self::Outputs(job)),
            StorageUri::JobFile { job: name, path } => {
                Ok(Self::InReplica(ReplicaPath { kind: "", name, replica: "", path }.into()))
            }
            StorageUri::Path(path) => {
                Err(Failure::usage(format!("{text} is on this machine; write {path} instead")))
            }
            StorageUri::Claim { name, path } => Ok(Self::Claim { name, path }),
            uri => Ok(Self::Stored(Stored { text, uri })),
        }
    }
}

/// Gives `NAME@VERSION[/PATH]` the scheme of the model or data set of that name, or of the run, and
/// refuses to choose among them. Any other text stays as it is.
pub(crate) async fn with_scheme(global: &Global, text: &str) -> Result<String, Failure> {
    let source = Source::parse(text, false);
    let (name, version) =
        match source {
            Ok(Source::Stored(Stored {
                uri: StorageUri::Version { model, version, .. }, ..
            })) if !has_scheme(text) => (model, version),
            _ => return Ok(text.to_owned()),
        };
    let client = connect(global)?;
    let namespace = &global.namespace;
    let mut addresses = Vec::new();
    for catalog in [Catalog::Models, Catalog::DataSets] {
        if find(&client, catalog, namespace, name).await?.is_some() {
            addresses.push(format!("{}://{text}", catalog.command()));
        }
    }
    let run = format!("{name}@{version}");
    if version.parse::<u32>().is_ok()
        && optional(client.get(get_request("", namespace, &run)).await)?.is_some()
    {
        addresses.push(format!("job://{text}"));
    }

    if addresses.len() > 1 {
        let message = format!("{text} is ambiguous; write {}", addresses.join(" or "));
        return Err(Failure::refused(ErrorCode::AMBIGUOUS_NAME, message));
    }
    if let Some(address) = addresses.pop() {
        return Ok(address);
    }
    let message = format!(
        "namespace {namespace} has no model, data set or run {run}; see `muster model list`, \
         `muster data list` and `muster get runs`"
    );
    Err(Failure::not_found(message))
}

impl Stored<'_> {
    /// The path whose last part names the copy. It is empty if [`Self::title`] does.
    pub(super) fn path(&self) -> &str {
        match self.uri {
            StorageUri::Checkpoint { path, .. }
            | StorageUri::Version { path, .. }
            | StorageUri::Data { path, .. } => path,
            StorageUri::HuggingFace { repository, path: "", .. } => repository,
            StorageUri::HuggingFace { path, .. } => path,
            StorageUri::Mlflow { .. } => "",
            _ => without_query(self.text),
        }
    }

    pub(super) fn title(&self) -> &str {
        match self.uri {
            StorageUri::Checkpoint { job: name, .. }
            | StorageUri::Version { model: name, .. }
            | StorageUri::Data { name, .. }
            | StorageUri::Mlflow { name, .. } => name,
            _ => "files",
        }
    }

    pub(super) async fn download(&self, global: &Global, to: &Path) -> Result<Copied, Failure> {
        if let StorageUri::Data { name, version, path } = self.uri {
            return Ok(data::download(global, name, version, path, to).await?.into());
        }
        if !self.uri.is_remote() {
            return Ok(trees::stage_address(global, self.text.to_owned(), to)
                .await?
                .merge()?
                .into());
        }

        let staging = Counter::default().staging(to)?;
        let message = format!("copying to {}", to.display());
        let copied = Spinner::show_during(&message, self.read_from_server(&staging.top())).await?;
        staging.merge()?;
        Ok(copied)
    }

    /// Uses the credentials in the variables of this shell.
    async fn read_from_server(&self, top: &Path) -> Result<Copied, Failure> {
        let folder = top.with_extension("new");
        fs::create_dir(&folder)?;
        let mut variables = std::collections::BTreeMap::new();
        for (name, value) in std::env::vars_os() {
            variables.extend(name.into_string().ok().zip(value.into_string().ok()));
        }

        let downloaded = muster_models::download_to(self.text, variables, folder.clone()).await;
        downloaded.map_err(|error| {
            let message = format!("{} cannot be fetched: {error}", without_query(self.text));
            Failure::not_found(message)
        })?;

        let mut copied = Copied::default();
        count(&folder, &mut copied)?;
        // An address that names one file is copied as that file.
        let file = folder.join(Path::new(self.path()).file_name().unwrap_or_default());
        fs::rename(if copied.files == 1 && file.is_file() { file } else { folder }, top)?;
        Ok(copied)
    }
}

fn count(directory: &Path, copied: &mut Copied) -> io::Result<()> {
    for entry in muster_disk::walk(directory) {
        let metadata = entry?.metadata;
        if !metadata.is_dir() {
            copied.files += 1;
            copied.bytes += metadata.len();
        }
    }
    Ok(())
}
