//! Decides whether the repeated command of a manifest continues a job that Ctrl-C has suspended.
//!
//! Usually the user has interrupted it to correct something, and the corrected program must not
//! continue from what the wrong one has written.

use std::path::Path;

use muster_client::{Client, api};
use muster_kinds::parse_documents;
use muster_model::ObjectMeta;
use muster_model::annotations::JobOptions;
use muster_model::observation::{PROGRAM_EXTENSIONS, SETTINGS_EXTENSIONS};
use muster_model::run_record::RunRecord;
use muster_runs::configuration::Configuration;
use serde_json::Value;

use super::notes::Notes;
use crate::args::Global;
use crate::cluster::recording::Recording;
use crate::commands::diff::compare_with_folder;
use crate::exit::Failure;
use crate::files::Manifest;
use crate::json::decode;
use crate::output::print_message;

/// Whether Ctrl-C has suspended the job, and its commands, variables or code differ now.
pub(super) async fn is_edited_after_interrupt(
    client: &Client,
    global: &Global,
    manifest: &Manifest,
    recording: &Recording,
    job: &api::Ref,
    object: api::Object,
) -> Result<bool, Failure> {
    let old: Value = decode(&object.json)?;
    if !Notes::of(global, job)?.was_interrupted(&old, &object.summary.unwrap_or_default()) {
        return Ok(false);
    }

    let documents = parse_documents(&manifest.bytes)
        .map_err(|error| Failure::usage(format!("{}: {error}", manifest.name)))?;
    let mut documents = documents.iter().map(|document| &document.value);
    let document = documents.find(|it| it["kind"] == job.kind && it.name() == job.name);
    if document.is_some_and(|document| Configuration::of(document) != Configuration::of(&old)) {
        return Ok(true);
    }

    let Some(directory) = recording.directory_of(&job.name) else { return Ok(false) };
    has_edited_code(client, global, manifest, job, directory).await.or_else(|failure| {
        print_message(format!("warning: the code of {} is not compared: {failure}", job.name));
        Ok(false)
    })
}

/// Only programs and settings count. Any other file may be a result of the run itself.
async fn has_edited_code(
    client: &Client,
    global: &Global,
    manifest: &Manifest,
    job: &api::Ref,
    directory: &Path,
) -> Result<bool, Failure> {
    let api::Ref { kind, namespace, name, .. } = job.clone();
    let name = api::RunName { kind, namespace, name };
    let record: RunRecord = decode(&client.run_record(name.clone()).await?.json)?;
    let was_sent = JobOptions::of(&record.manifest).sent_folder().is_some();
    let is_input = |path: &str| {
        let extension = path.rsplit_once('.').map_or("", |(_, extension)| extension);
        let is_manifest = Path::new(path).file_name() == Path::new(&manifest.name).file_name();
        // A job in a copy of the folder cannot have changed the user's settings.
        let is_settings = record.observation.iter().any(|seen| seen.settings_read.contains(path))
            || was_sent && SETTINGS_EXTENSIONS.contains(&extension);
        PROGRAM_EXTENSIONS.contains(&extension) || is_settings && !is_manifest
    };

    let comparison =
        Box::pin(compare_with_folder(client, global, name, &record, directory)).await?;
    let mut files = comparison.code.iter().flat_map(|changes| &changes.files);
    Ok(files.any(|file| file.change == "changed" && !file.only_mode && is_input(&file.path)))
}
