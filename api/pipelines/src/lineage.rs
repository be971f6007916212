//! Which steps of a run produced and consumed each artifact.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize as _;
use serde_json::Value;

use crate::artifact::{Artifact, Artifacts};
use crate::run::TaskProgress;

/// The artifacts that one task consumed and produced.
#[derive(Debug, Clone, PartialEq)]
pub struct TaskArtifacts {
    /// The path of the task in the run.
    pub path: String,
    pub inputs: Artifacts,
    pub outputs: Artifacts,
}

impl TaskArtifacts {
    /// Reads the artifacts from the JSON form of a task's inputs and outputs.
    pub fn from_json(path: &str, inputs: &Value, outputs: &Value) -> Self {
        Self { path: path.to_owned(), inputs: artifacts_in(inputs), outputs: artifacts_in(outputs) }
    }
}

impl From<&TaskProgress> for TaskArtifacts {
    fn from(task: &TaskProgress) -> Self {
        let outputs = task.outputs.artifacts.clone();
        Self { path: task.path.clone(), inputs: artifacts_in(&task.inputs), outputs }
    }
}

fn artifacts_in(values: &Value) -> Artifacts {
    Artifacts::deserialize(&values["artifacts"]).unwrap_or_default()
}

/// Whether a step consumed or produced an artifact.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    Input,
    Output,
}

/// One use of an artifact by a step.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ArtifactLink<'l> {
    pub step: &'l TaskArtifacts,
    pub direction: Direction,
    /// The name of the step's input or output.
    pub key: &'l str,
    pub artifact: &'l Artifact,
}

/// Where one artifact came from and where it went.
#[derive(Debug, Clone, PartialEq)]
pub struct ArtifactHistory<'l> {
    pub artifact: &'l Artifact,
    /// `None` if no step of this run produced it.
    pub producer: Option<ArtifactLink<'l>>,
    /// The paths of the steps that consumed it.
    pub consumers: Vec<&'l str>,
}

impl<'l> ArtifactHistory<'l> {
    /// The artifacts that its producer consumed.
    pub fn sources(&self) -> impl Iterator<Item = &'l Artifact> + use<'l> {
        self.producer.into_iter().flat_map(|link| link.step.inputs.values().flatten())
    }
}

/// The flow of artifacts between the steps of a run.
#[derive(Debug, Clone, PartialEq)]
pub struct Lineage {
    steps: Vec<TaskArtifacts>,
}

impl Lineage {
    /// Takes all tasks of a run. Groups are left out, because they only pass on the artifacts of
    /// their steps.
    pub fn new(tasks: impl IntoIterator<Item = TaskArtifacts>) -> Self {
        let mut steps: Vec<TaskArtifacts> = tasks.into_iter().collect();
        let groups: BTreeSet<String> = steps
            .iter()
            .flat_map(|task| {
                task.path.match_indices(['/', '.']).map(|(end, _)| task.path[..end].to_owned())
            })
            .collect();
        steps.retain(|task| !groups.contains(&task.path));
        Self { steps }
    }

    /// Every use of an artifact, step by step, with inputs before outputs.
    pub fn links(&self) -> Vec<ArtifactLink<'_>> {
        let mut links = Vec::new();
        for step in &self.steps {
            for (direction, artifacts) in
                [(Direction::Input, &step.inputs), (Direction::Output, &step.outputs)]
            {
                for (key, list) in artifacts {
                    links.extend(list.iter().map(|artifact| ArtifactLink {
                        step,
                        direction,
                        key,
                        artifact,
                    }));
                }
            }
        }
        links
    }

    /// The numbers in the metadata of the artifacts that the steps produced, as `STEP.NAME`.
    pub fn metrics(&self) -> BTreeMap<String, &Value> {
        let mut metrics = BTreeMap::new();
        for link in self.links().into_iter().filter(|link| link.direction == Direction::Output) {
            let ArtifactLink { step, key, artifact, .. } = link;
            for (name, value) in artifact.metadata.iter().filter(|(_, value)| value.is_number()) {
                let mut full_name = format!("{}.{name}", step.path);
                if metrics.contains_key(&full_name) {
                    full_name = format!("{}.{key}.{name}", step.path);
                }
                metrics.insert(full_name, value);
            }
        }
        metrics
    }

    /// The history of every artifact, by its id.
    pub fn artifacts(&self) -> BTreeMap<&str, ArtifactHistory<'_>> {
        let mut histories = BTreeMap::new();
        for link in self.links() {
            let artifact = link.artifact;
            let history = histories.entry(artifact.id.as_str()).or_insert_with(|| {
                ArtifactHistory { artifact, producer: None, consumers: Vec::new() }
            });
            match link.direction {
                Direction::Input => history.consumers.push(&link.step.path),
                Direction::Output => {
                    history.artifact = artifact;
                    history.producer = Some(link);
                }
            }
        }
        histories
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn task(path: &str, input: &str, output: &str) -> TaskArtifacts {
        let values = |id| json!({"artifacts": {"data": [{"id": id, "name": "data", "type": {}, "uri": ""}]}});
        TaskArtifacts::from_json(path, &values(input), &values(output))
    }

    #[test]
    fn artifacts_are_attributed_to_steps_and_not_to_their_groups() {
        let lineage = Lineage::new([
            task("clean", "raw", "table"),
            task("loop", "table", "model"),
            task("loop.0/train", "table", "model"),
            task("loop-2", "table", "report"),
        ]);
        assert_eq!(lineage.links().len(), 6);
        let artifacts = lineage.artifacts();
        assert_eq!(artifacts["raw"].producer, None);
        assert_eq!(artifacts["table"].consumers, ["loop.0/train", "loop-2"]);
        let model = &artifacts["model"];
        assert_eq!(model.producer.unwrap().step.path, "loop.0/train");
        assert_eq!(model.sources().map(|source| &source.id).collect::<Vec<_>>(), ["table"]);
    }
}
