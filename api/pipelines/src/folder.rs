//! The path of the folder in which a step leaves its outputs.

use crate::contract::step_folder;

/// The pipeline root that stands for the claim with a namespace's artifacts.
pub const CLAIM_ROOT: &str = "/pipeline-artifacts/";

/// An absolute path of the form `ROOT/PIPELINE/RUN/TASK/STEP`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct StepFolder<'p> {
    /// The whole path.
    pub path: &'p str,
    /// `ROOT/PIPELINE`.
    pub pipeline: &'p str,
    /// The uid of the run.
    pub run: &'p str,
    pub task: &'p str,
    /// The id of the step, which is the uid of its job.
    pub step: &'p str,
}

impl<'p> StepFolder<'p> {
    /// Returns `None` if the path has another form.
    pub fn parse(path: &'p str) -> Option<Self> {
        if !path.starts_with('/') || path.split('/').any(|part| part == "..") {
            return None;
        }
        let (rest, step) = path.rsplit_once('/')?;
        let (rest, task) = rest.rsplit_once('/')?;
        let (pipeline, run) = rest.rsplit_once('/')?;
        let is_valid = is_uid(run) && is_uid(step) && !["", "."].contains(&task);
        is_valid.then_some(Self { path, pipeline, run, task, step })
    }

    /// Returns the folder of an artifact that a step has written to a node.
    pub fn of_artifact(uri: &'p str) -> Option<Self> {
        Self::parse(step_folder(uri)?)
    }

    /// Returns the path in the namespace's claim for artifacts, if the folder is there.
    pub fn in_claim(self) -> Option<&'p str> {
        self.path.strip_prefix(CLAIM_ROOT)
    }
}

pub(crate) fn is_uid(name: &str) -> bool {
    name.split('-').map(str::len).eq([8, 4, 4, 4, 12])
}

#[cfg(test)]
mod tests {
    use super::*;

    const UID: &str = "01234567-0123-4123-8123-0123456789ab";

    #[test]
    fn only_a_path_below_a_run_and_a_task_is_a_step_folder() {
        let uri = format!("/pipeline-artifacts/train/{UID}/fit/{UID}/model/weights");
        let folder = StepFolder::of_artifact(&uri).unwrap();
        assert_eq!((folder.pipeline, folder.task), ("/pipeline-artifacts/train", "fit"));
        assert_eq!(folder.in_claim().unwrap(), format!("train/{UID}/fit/{UID}"));

        for other in [
            format!("/data/{UID}/rows"),
            format!("/root/train/{UID}/_workspace/files/rows"),
            format!("/pipeline-artifacts/../other/{UID}/fit/{UID}/model"),
            format!("s3://bucket/train/{UID}/fit/{UID}/model"),
        ] {
            assert_eq!(StepFolder::of_artifact(&other), None, "{other}");
        }
    }
}
