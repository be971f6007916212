//! Checks that the files of cached results still exist, since a result is useless without them.

use std::collections::{BTreeMap, BTreeSet};

use muster_kinds::pipelines::CachedResult;
use muster_pipelines::{Progress, TaskProgress, in_bucket, written_entries, written_sizes};

use crate::controller::View;
use crate::question::{Answer, Question};

/// The result of the check.
#[derive(Debug, Default)]
pub(super) struct FileCheck {
    /// The paths of the steps whose files are gone.
    pub(super) gone: BTreeSet<String>,
    /// The questions that must be answered first.
    pub(super) questions: Vec<Question>,
}

/// Checks the newly reused results, which are keyed by step path.
pub(super) fn check(
    view: &View<'_>,
    progress: &Progress,
    reused: &BTreeMap<&String, &CachedResult>,
) -> FileCheck {
    let mut check = FileCheck::default();
    for task in &progress.tasks {
        let Some(result) = reused.get(&task.path) else { continue };
        let mut files = artifact_uris(task);
        // Include files next to the artifacts, such as `model.path + ".pt"`.
        files
            .extend(written_entries(&result.files).map(|name| format!("{}/{name}", result.folder)));
        if files.is_empty() {
            continue;
        }
        let question = Question::FilesExist {
            uris: files,
            folder: result.folder.clone(),
            sizes: written_sizes(&result.files),
        };
        match view.answers.get(&question) {
            Some(Answer::FilesExist(true)) => {}
            Some(_) => drop(check.gone.insert(task.path.clone())),
            None => check.questions.push(question),
        }
    }
    check
}

fn artifact_uris(task: &TaskProgress) -> BTreeSet<String> {
    let artifacts = task.outputs.artifacts.values().flatten();
    let uris = artifacts.filter(|artifact| !artifact.no_file).map(|artifact| artifact.uri.clone());
    uris.filter(|uri| uri.starts_with('/') || in_bucket(uri)).collect()
}
