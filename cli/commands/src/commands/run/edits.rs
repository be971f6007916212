//! Decides whether the repeated command of a manifest continues a job that Ctrl-C has suspended.
//!
//! Usually the user has interrupted it to correct something, and the corrected program must not
//! continue from what the wrong one has written.

use std::path::Path;

use muster_client::{Client, api};
use muster_folders::may_be_redacted;
use muster_kinds::parse_documents;
use muster_model::ObjectMeta;
use muster_model::observation::{PROGRAM_EXTENSIONS, SETTINGS_EXTENSIONS};
use muster_model::run_record::RunRecord;
use muster_web::comparison::FileChange;

use super::configuration::Configuration;
use super::earlier_run::EarlierRun;
use super::notes::Notes;
use crate::args::Global;
use crate::cluster::recording::Recording;
use crate::commands::diff::compare_with_folder;
use crate::exit::Failure;
use crate::files::Manifest;
use crate::json::decode;
use crate::output::print_message;

/// Whether Ctrl-C has suspended the job, and its commands, variables or code differ now.
pub(super) async fn follow_interruption(
    client: &Client,
    global: &Global,
    manifest: &Manifest,
    recording: &Recording,
    job: &api::Ref,
) -> Result<bool, Failure> {
    let Some(run) = EarlierRun::fetch(client, job.clone()).await? else { return Ok(false) };
    if !Notes::of(global, job)?.was_interrupted(&run.manifest, &run.summary) {
        return Ok(false);
    }

    let documents = parse_documents(&manifest.bytes)
        .map_err(|error| Failure::usage(format!("{}: {error}", manifest.name)))?;
    let mut documents = documents.iter().map(|document| &document.value);
    let document = documents.find(|it| it["kind"] == job.kind && it.name() == job.name);
    if document.is_some_and(|document| Configuration::of(document) != run.configuration) {
        return Ok(true);
    }

    let Some(directory) = recording.directory_of(&job.name) else { return Ok(false) };
    has_edited_code(client, global, manifest, &run, directory).await.or_else(|failure| {
        print_message(format!("warning: the code of {} is not compared: {failure}", job.name));
        Ok(false)
    })
}

/// Only programs and settings count. Any other file may be a result of the run itself.
async fn has_edited_code(
    client: &Client,
    global: &Global,
    manifest: &Manifest,
    run: &EarlierRun,
    directory: &Path,
) -> Result<bool, Failure> {
    let api::Ref { kind, namespace, name, .. } = run.job.clone();
    let name = api::RunName { kind, namespace, name };
    let record: RunRecord = decode(&client.run_record(name.clone()).await?.json)?;
    let read = record.observation.map(|seen| seen.settings_read).unwrap_or_default();
    let is_input = |path: &str| {
        let extension = path.rsplit_once('.').map_or("", |(_, extension)| extension);
        let is_manifest = Path::new(path).file_name() == Path::new(&manifest.name).file_name();
        // A job in a copy of the folder cannot have changed the user's settings.
        let is_settings = read.contains(path)
            || run.has_sent_folder() && SETTINGS_EXTENSIONS.contains(&extension);
        PROGRAM_EXTENSIONS.contains(&extension) || is_settings && !is_manifest
    };

    let comparison = Box::pin(compare_with_folder(client, global, name, directory)).await?;
    let mut files = comparison.code.iter().flat_map(|changes| &changes.files);
    Ok(files.any(|file| is_input(&file.path) && is_edited(file, run.has_sent_folder())))
}

fn is_edited(file: &FileChange, was_sent: bool) -> bool {
    let has_only_secrets = was_sent && file.diff.as_deref().is_some_and(shows_only_secrets);
    file.change == "changed" && !has_only_secrets
}

/// A sent folder keeps its secrets, and the sources that it is compared with do not.
fn shows_only_secrets(diff: &str) -> bool {
    // The first two lines name the file.
    let lines = |sign| diff.lines().skip(2).filter(move |line| line.starts_with(sign));
    lines('+').all(|line| may_be_redacted(line.as_bytes()))
        && lines('+').count() == lines('-').count()
}
