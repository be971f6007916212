//! Whether what earlier steps made is still there: a result without its files is of no use.

use std::collections::{BTreeMap, BTreeSet};

use muster_kinds::pipeline::Taken;
use muster_pipelines::{Progress, TaskProgress, in_bucket, written};

use crate::controller::View;
use crate::question::{Answer, Question};

/// What is known of the files of results.
#[derive(Debug, Default)]
pub(super) struct Found {
    /// The places of those that are gone.
    pub(super) gone: BTreeSet<String>,
    /// What has to be asked first.
    pub(super) questions: Vec<Question>,
}

/// Looks at results that were taken just now, by their places in the run.
pub(super) fn check(
    view: &View<'_>,
    progress: &Progress,
    taken: &BTreeMap<&String, &Taken>,
) -> Found {
    let mut found = Found::default();
    for task in &progress.tasks {
        let Some(result) = taken.get(&task.path) else { continue };
        let mut files = files(task);
        // Also what lies beside its artifacts, such as `model.path + ".pt"`.
        files.extend(written(&result.files).map(|name| format!("{}/{name}", result.folder)));
        if files.is_empty() {
            continue;
        }
        let question = Question::FilesExist { uris: files };
        match view.answers.get(&question) {
            Some(Answer::FilesExist(true)) => {}
            Some(_) => drop(found.gone.insert(task.path.clone())),
            None => found.questions.push(question),
        }
    }
    found
}

fn files(task: &TaskProgress) -> BTreeSet<String> {
    let all = task.outputs.artifacts.values().flatten();
    let uris = all.filter(|one| !one.no_file).map(|one| one.uri.clone());
    uris.filter(|uri| uri.starts_with('/') || in_bucket(uri)).collect()
}
