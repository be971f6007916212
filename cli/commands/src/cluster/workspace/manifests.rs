//! Gives the objects of manifests their workspace.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use muster_client::Client;
use muster_host::paths::names_file_in;
use muster_kinds::{Resource, parse_documents};
use muster_launch::shell::shell_line;
use muster_model::annotations::{FOLDER, Folder, JobOptions, PACKAGES, WORKSPACE, Workspace};
use muster_model::{MetaField, ObjectMeta};
use serde_json::Value;

use super::{Placement, Request, Submitter, shared_trials_warning};
use crate::args::Global;
use crate::cluster::{folder, nodes, objects};
use crate::exit::Failure;
use crate::files::Manifest;
use crate::output::print_message;
use crate::target::get_request;

/// Uploads the directory of each manifest that has objects with a private workspace. Returns a
/// directory in which work runs in place by default, if there is one.
pub(crate) async fn attach(
    client: &Client,
    global: &Global,
    manifests: &mut [Manifest],
    request: Request<'_>,
) -> Result<Option<PathBuf>, Failure> {
    let texts = manifests.iter().map(|manifest| String::from_utf8_lossy(&manifest.bytes).into());
    let mut submission = Submission {
        client,
        global,
        request,
        texts: texts.collect(),
        placements: Vec::new(),
        sent: BTreeMap::new(),
    };
    for manifest in manifests {
        submission.attach(manifest).await?;
    }

    if submission.placements.is_empty() && !request.share.is_empty() {
        print_message("warning: --share has no effect: nothing gets a new private workspace");
    }
    let in_place = submission.placements.into_iter().find(Placement::is_in_place_by_default);
    Ok(in_place.map(|placement| placement.directory))
}

/// Remembers what was done for earlier manifests, because several may be in one directory.
struct Submission<'a> {
    client: &'a Client,
    global: &'a Global,
    request: Request<'a>,
    /// The text of each manifest.
    texts: Vec<String>,
    placements: Vec<Placement<'a>>,
    /// The digests of snapshots, by their directory.
    sent: BTreeMap<PathBuf, String>,
}

impl<'a> Submission<'a> {
    async fn attach(&mut self, manifest: &mut Manifest) -> Result<(), Failure> {
        // An unreadable manifest is refused later, when it is submitted.
        let documents = parse_documents(&manifest.bytes).unwrap_or_default();
        let mut documents: Vec<Value> = documents.into_iter().map(|it| it.value).collect();

        let annotated = documents.iter().find_map(|document| JobOptions::of(document).folder);
        if annotated.is_some() && self.request.workspace.is_some() {
            let name = &manifest.name;
            print_message(format!("warning: {FOLDER} in {name} takes precedence over --workspace"));
        }
        // With this annotation, every submission sends the whole directory.
        if annotated == Some(Folder::ToSend) {
            let digest = folder::send(self.client, self.global, &manifest.directory).await?;
            manifest.folder = Some(digest);
            return Ok(());
        }

        let mut digests = Vec::new();
        for document in documents.iter().filter(|document| starts_jobs(document)) {
            digests.push(self.snapshot_for(document, &documents, manifest).await?);
        }

        let is_one_folder = digests.windows(2).all(|pair| pair[0] == pair[1]);
        if is_one_folder {
            manifest.folder = digests.first().cloned().flatten();
        }

        // The manifest stays as it was written if it can, so that errors name its lines.
        let mut is_changed = false;
        let starters = documents.iter_mut().filter(|document| starts_jobs(document));
        for (document, digest) in starters.zip(digests) {
            let written = JobOptions::of(document).workspace;
            let chosen = self.request.or_annotated(written).chosen();
            if let Some(workspace) = chosen
                && chosen != written
                && (digest.is_some() || workspace == Workspace::Shared)
            {
                is_changed |= annotate(document, WORKSPACE, workspace.to_string());
            }
            if !is_one_folder && let Some(digest) = digest {
                is_changed |= annotate(document, FOLDER, digest);
            }
        }
        if is_changed {
            manifest.set_documents(&documents);
        }
        Ok(())
    }

    /// Returns the digest of the snapshot that an object gets, if any. `all` are the documents of
    /// its manifest.
    async fn snapshot_for(
        &mut self,
        document: &Value,
        all: &[Value],
        manifest: &Manifest,
    ) -> Result<Option<String>, Failure> {
        let submitter = self.request.submitter;
        let options = JobOptions::of(document);
        let request = self.request.or_annotated(options.workspace);
        let is_chosen = request.chosen().is_some();
        if options.folder.is_some() || (options.submit_dir.is_some() && !is_chosen) {
            return Ok(None);
        }

        let directory = manifest.directory.join(options.submit_dir.unwrap_or_default());
        let directory: PathBuf = directory.components().collect();
        let names_file = all.iter().any(|it| names_any(it, &|text| has_file(&directory, text)));
        let needs_files = is_chosen || names_file;
        let is_experiment = document["kind"] == "Experiment";
        let may_harm_files =
            is_experiment || names_any(document, &|text| has_directory(&directory, text));
        if !needs_files && !may_harm_files && request.fetch.is_none() {
            return Ok(None);
        }

        if submitter == Submitter::Apply && self.exists(document, needs_files).await? {
            return Ok(None);
        }
        // If Muster has just started, wait for its node to join.
        if needs_files || submitter != Submitter::Apply {
            nodes::of(self.client).await?;
        }

        let placement = self.place(&directory, request).await?;
        if is_experiment && placement.is_in_place_by_default() {
            let command = shell_line(&["muster", "search", &manifest.name]);
            print_message(shared_trials_warning(&command));
        } else if may_harm_files && placement.is_in_place_by_default() {
            print_message(format!(
                "unlike in a container, {} can change and delete your files there; `--workspace \
                 private` gives it a copy",
                manifest.name
            ));
        }
        if placement.workspace == Workspace::Private && !needs_files && request.fetch.is_some() {
            print_message(format!(
                "warning: --fetch will find nothing: {} names no file beside it, so the nodes do \
                 not keep its working directory; add `--workspace private`",
                manifest.name
            ));
        }
        if placement.workspace == Workspace::Shared || !needs_files {
            return Ok(None);
        }

        match self.send(&placement, names_file).await {
            // The image may have the files.
            Err(failure) if submitter == Submitter::Apply && !is_chosen => {
                print_message(format!(
                    "warning: {} names files in {}, but nodes that do not see this folder run \
                     without them: {failure}",
                    manifest.name,
                    directory.display()
                ));
                Ok(None)
            }
            digest => digest.map(Some),
        }
    }

    /// Returns whether the object of a document exists. If it `needs_files`, says that it keeps
    /// those that it has.
    async fn exists(&self, document: &Value, needs_files: bool) -> Result<bool, Failure> {
        let Ok(resource) = Resource::of_manifest(document) else { return Ok(false) };
        let Some(name) = document.given_name() else { return Ok(false) };
        let namespace = document.namespace().unwrap_or(&self.global.namespace);
        let request = get_request(&resource.info().qualified(), namespace, name);
        let object = match self.client.get(request).await {
            Ok(object) => objects::parse(&object)?,
            Err(error) if error.is_transient() => return Err(error.into()),
            // If the name or the namespace is at fault, the submission says so.
            Err(_) => return Ok(false),
        };

        if needs_files && JobOptions::of(&object).sent_folder().is_some() {
            print_message(format!("{name} keeps the folder that was sent when it was created"));
        }
        Ok(true)
    }

    async fn place(
        &mut self,
        directory: &Path,
        request: Request<'a>,
    ) -> Result<Placement<'a>, Failure> {
        let workspace = request.workspace;
        let mut known = self.placements.iter();
        let known = known.find(|it| it.directory == directory && it.request.workspace == workspace);
        if let Some(placement) = known {
            return Ok(placement.clone());
        }

        let placement = Placement::find(self.client, self.global, directory, request).await?;
        if placement.workspace == Workspace::Shared {
            placement.announce_in_place();
        }
        self.placements.push(placement.clone());
        Ok(placement)
    }

    async fn send(
        &mut self,
        placement: &Placement<'_>,
        names_file: bool,
    ) -> Result<String, Failure> {
        let Self { client, global, .. } = *self;
        let directory = &placement.directory;
        if let Some(digest) = self.sent.get(directory) {
            return Ok(digest.clone());
        }
        if folder::is_withheld_home(directory) && !names_file {
            print_message("the job starts in an empty directory: a home directory is not sent");
            return folder::send_files(client, global, directory, BTreeMap::new()).await;
        }

        let digest = placement.send(client, global, BTreeMap::new(), &self.texts).await?;
        self.sent.insert(directory.clone(), digest.clone());
        Ok(digest)
    }
}

/// Returns false if the metadata is malformed, which the submission reports.
pub(crate) fn annotate(document: &mut Value, key: &str, value: String) -> bool {
    let annotations = document.meta(MetaField::Annotations);
    if !document.metadata().is_object() || !(annotations.is_null() || annotations.is_object()) {
        return false;
    }
    document.set_annotation(key, value);
    true
}

pub(crate) fn starts_jobs(document: &Value) -> bool {
    Resource::of_manifest(document).is_ok_and(Resource::starts_jobs)
}

/// Whether a job names a file, a folder or a Python module of a directory.
pub(crate) fn names_code_in(document: &Value, directory: &Path) -> bool {
    let is_code = |word: &str| {
        let module = word.replace('.', "/");
        let paths = [word, &module, &format!("{module}.py")].map(|path| directory.join(path));
        paths.iter().any(|path| path.starts_with(directory) && path.exists())
    };
    names_any(document, &|text| text.split_whitespace().any(is_code))
}

/// Splits the text into words, because an argument may be a shell command line.
fn has_file(directory: &Path, text: &str) -> bool {
    names_file_in(directory, text.split_whitespace())
}

fn has_directory(directory: &Path, text: &str) -> bool {
    let mut relative = text.split_whitespace().filter(|word| !word.starts_with('/'));
    relative.any(|word| directory.join(word).is_dir())
}

/// Returns whether `is_named` accepts a command, an entrypoint or a package list, or an initializer
/// reads a relative path.
pub(crate) fn names_any(manifest: &Value, is_named: &dyn Fn(&str) -> bool) -> bool {
    match manifest {
        Value::Object(fields) => fields.iter().any(|(name, value)| match (&**name, value) {
            ("command" | "args", Value::Array(words)) => {
                words.iter().filter_map(Value::as_str).any(is_named)
            }
            (PACKAGES | "entrypoint", Value::String(text)) => is_named(text),
            ("initializer", Value::Object(sources)) => sources.values().any(|source| {
                let path = source["storageUri"].as_str().and_then(|it| it.strip_prefix("file://"));
                path.is_some_and(|path| Path::new(path).is_relative())
            }),
            _ => names_any(value, is_named),
        }),
        Value::Array(items) => items.iter().any(|item| names_any(item, is_named)),
        _ => false,
    }
}
