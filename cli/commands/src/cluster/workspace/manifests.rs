//! Gives the objects of manifests their workspace.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use muster_client::{Client, JobPhases as _};
use muster_host::paths::{names_file_in, without_parent_steps};
use muster_kinds::{Resource, parse_documents};
use muster_model::annotations::{FOLDER, Folder, JobOptions, PACKAGES, WORKSPACE, Workspace};
use muster_model::{MetaField, ObjectMeta};
use serde_json::Value;

use super::{Placement, Request, Submitter, words_of};
use crate::args::Global;
use crate::cluster::{folder, nodes, objects};
use crate::exit::Failure;
use crate::files::Manifest;
use crate::output::{print_message, printable};
use crate::target::get_request;

/// Uploads a snapshot for each object of the manifests that gets a private workspace.
pub(crate) async fn attach(
    client: &Client,
    global: &Global,
    manifests: &mut [Manifest],
    request: Request<'_>,
) -> Result<(), Failure> {
    let mut texts = Vec::new();
    for document in manifests.iter().flat_map(|it| parse_documents(&it.bytes).unwrap_or_default()) {
        add_texts(&document.value, &mut texts);
    }
    let mut submission = Submission {
        client,
        global,
        request,
        texts,
        placements: Vec::new(),
        sent: BTreeMap::new(),
    };
    for manifest in manifests {
        submission.attach(manifest).await?;
    }

    if submission.placements.is_empty() && !request.share.is_empty() {
        print_message("warning: --share has no effect: nothing gets a new private workspace");
    }
    Ok(())
}

/// Remembers what was done for earlier manifests, because several may be in one directory.
struct Submission<'a> {
    client: &'a Client,
    global: &'a Global,
    request: Request<'a>,
    /// The commands and variables of all manifests.
    texts: Vec<String>,
    placements: Vec<Placement<'a>>,
    /// The digests of snapshots, by their directory.
    sent: BTreeMap<PathBuf, String>,
}

enum Existing {
    /// The object stays, with this snapshot. `None` leaves its workspace as it is.
    Keeps(Option<String>),
    /// The object is new, is replaced, or resumes with the present files.
    NeedsWorkspace,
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
        let options = JobOptions::of(document);
        let request = self.request.or_annotated(options.workspace);
        if options.folder.is_some() || request.workspace == Some(Workspace::Shared) {
            return Ok(None);
        }
        match self.existing(document).await? {
            Existing::Keeps(digest) => return Ok(digest),
            Existing::NeedsWorkspace => {}
        }

        let directory = manifest.directory.join(options.submit_dir.unwrap_or_default());
        let directory: PathBuf = directory.components().collect();
        let names_file = all.iter().any(|it| names_any(it, &|text| has_file(&directory, text)));
        let is_chosen = request.chosen().is_some() || !request.share.is_empty();
        // Only the nodes have this directory, so nothing can be copied.
        if !is_chosen && options.submit_dir.is_some() && !directory.is_dir() {
            return Ok(None);
        }
        // A service has no results, and follows the edits of its code when it restarts.
        let is_plain_service = document["kind"] == "InferenceService" && !is_chosen;
        if is_plain_service && (!names_file || options.submit_dir.is_some()) {
            return Ok(None);
        }
        let is_default = request.workspace.is_none() && request.share.is_empty();
        // An experiment gets its directory even if it names nothing there.
        if is_default
            && !is_plain_service
            && !names_entry(all, &directory, manifest)?
            && !names_file
            && !is_chosen
        {
            return self.send_empty(manifest, "names no file beside it").await.map(Some);
        }

        // If Muster has just started, wait for its node to join.
        nodes::of(self.client).await?;
        let placement = self.place(&directory, request).await?;
        if is_plain_service && placement.is_shared {
            return Ok(None);
        }
        if folder::is_withheld_home(&directory) && !names_file {
            return self.send_empty(manifest, "is in a home directory").await.map(Some);
        }
        if let Some(digest) = self.sent.get(&directory) {
            return Ok(Some(digest.clone()));
        }

        let sending = placement.send(self.client, self.global, BTreeMap::new(), &self.texts);
        let digest = Box::pin(sending).await?;
        self.sent.insert(directory, digest.clone());
        Ok(Some(digest))
    }

    /// Returns what the object that has the name of a document means for its workspace.
    async fn existing(&self, document: &Value) -> Result<Existing, Failure> {
        let Some((resource, name)) =
            Resource::of_manifest(document).ok().zip(document.given_name())
        else {
            return Ok(Existing::NeedsWorkspace);
        };
        let namespace = document.namespace().unwrap_or(&self.global.namespace);
        let request = get_request(&resource.info().qualified(), namespace, name);
        let object = match self.client.get(request).await {
            Ok(object) => object,
            Err(error) if error.is_transient() => return Err(error.into()),
            // If the name or the namespace is at fault, the submission says so.
            Err(_) => return Ok(Existing::NeedsWorkspace),
        };

        let stored = objects::parse(&object)?;
        let sent = JobOptions::of(&stored).sent_folder().map(str::to_owned);
        let submitter = self.request.submitter;
        let job = object.summary.filter(|job| !job.deleting);
        let continues = job.as_ref().is_some_and(|job| job.is_suspended());
        let continues = continues || submitter == Submitter::Resume;
        let is_active = job.is_some_and(|job| !job.is_finished() && !job.is_suspended());
        if submitter != Submitter::Apply && !is_active {
            // A job that has run in place has its checkpoints there.
            let stays_in_place = continues && sent.is_none() && self.request.workspace.is_none();
            return Ok(if stays_in_place {
                Existing::Keeps(None)
            } else {
                Existing::NeedsWorkspace
            });
        }

        if sent.is_some() && sent != Some(folder::empty()?.digest.to_string()) {
            print_message(format!("{name} keeps the folder that was sent when it was created"));
        }
        Ok(Existing::Keeps(if submitter == Submitter::Apply { None } else { sent }))
    }

    /// Gives a job an empty workspace, in which its nodes keep what it writes.
    async fn send_empty(&self, manifest: &Manifest, reason: &str) -> Result<String, Failure> {
        if self.request.submitter != Submitter::Apply {
            print_message(format!(
                "folder: an empty one, because {} {reason}; `--workspace private` runs in a copy of \
                 its directory, and `--workspace shared` in the directory itself",
                manifest.name
            ));
        }
        folder::send_empty(self.client, &self.global.namespace).await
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
        self.placements.push(placement.clone());
        Ok(placement)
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

/// Whether documents name a file, a folder or a module of a directory. Fails if they name a file
/// or a folder outside it, which a snapshot would lack.
fn names_entry(
    documents: &[Value],
    directory: &Path,
    manifest: &Manifest,
) -> Result<bool, Failure> {
    let mut texts = Vec::new();
    for document in documents {
        add_texts(document, &mut texts);
    }
    let mut is_named = false;
    for word in texts.iter().flat_map(|text| words_of(text)).filter(|it| !it.starts_with('/')) {
        let path = without_parent_steps(&directory.join(word));
        let is_beside = !path.starts_with(directory) && !directory.starts_with(&path);
        if word.starts_with("../") && is_beside && path.exists() {
            return Err(Failure::usage(printable(&format!(
                "{} names {word}, but runs in a copy of only {}; add `--workspace shared` to run \
                 it in that directory itself, or `--workspace private` if it does not need yours",
                manifest.name,
                directory.display()
            ))));
        }
        let top = word.split('/').next().unwrap_or(word);
        let module = top.split('.').next().unwrap_or(top);
        let names = [top, module, &format!("{module}.py")];
        is_named |= names.iter().any(|it| !["", ".."].contains(it) && directory.join(it).exists());
    }
    Ok(is_named)
}

/// Adds the texts of a manifest through which its programs can get paths.
fn add_texts(value: &Value, texts: &mut Vec<String>) {
    const FIELDS: [&str; 6] = ["command", "args", "entrypoint", "value", "workingDir", PACKAGES];
    let fields = value.as_object().into_iter().flatten();
    for (name, field) in fields {
        let items = field.as_array().map_or(std::slice::from_ref(field), Vec::as_slice);
        if FIELDS.contains(&name.as_str()) {
            texts.extend(items.iter().filter_map(Value::as_str).map(str::to_owned));
        } else if name == "data" && value["kind"] == "ConfigMap" {
            let scripts = field.as_object().into_iter().flat_map(|data| data.values());
            texts.extend(scripts.filter_map(Value::as_str).map(str::to_owned));
        } else if let Some(path) = field.as_str().and_then(|text| text.strip_prefix("file://")) {
            texts.push(path.to_owned());
        } else {
            for item in items {
                add_texts(item, texts);
            }
        }
    }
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
