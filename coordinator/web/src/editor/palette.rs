//! The components that the editor offers: those of a namespace's uploaded pipelines and recent
//! runs.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use muster_apimachinery::Query;
use muster_apiserver::response::driver_status;
use muster_apiserver::{Caller, RestContext};
use muster_kinds::pipelines::{Package, RUNS, VERSIONS, VersionSpec};
use muster_state::{Object, State};
use serde::Serialize;
use serde_json::{Value, json};

use super::in_background;
use crate::subject::{Result, Subject, is_allowed};

/// How many of the newest versions, and of the newest runs, are searched.
const MAX_SOURCES: usize = 200;
const MAX_ENTRIES: usize = 300;
const MAX_TOTAL_BYTES: usize = 4 << 20;
/// Settings with these texts refer to other parts of their pipeline, and mean nothing in another.
const OUTSIDE_REFERENCES: [&str; 3] =
    ["pipelinechannel--", "\"producerTask\"", "\"componentInputParameter\""];

/// A component with all that a step copies from it.
#[derive(Serialize)]
pub(super) struct Entry {
    name: String,
    /// The name of the pipeline in which it was found.
    source: String,
    /// The component without its `executorLabel`.
    component: Value,
    executor: Value,
    /// The executor's platform settings, or null.
    platform: Value,
}

impl Entry {
    /// Returns a text that is equal for components that behave equally.
    fn content(&self) -> String {
        let mut content = json!([self.component, self.executor, self.platform]);
        content.sort_all_objects();
        content.to_string()
    }
}

/// Responds with the components of the namespace in the query, the newest first.
pub(crate) async fn components(context: &RestContext, caller: &Caller, query: &Query) -> Result {
    let subject = Subject::new("PipelineRun", query.get("namespace").unwrap_or_default(), "")?;
    subject.require(caller, "list")?;
    let mut resources = vec![RUNS];
    if is_allowed(caller, "list", "PipelineVersion", Some(&subject.namespace)) {
        resources.insert(0, VERSIONS);
    }
    let state = context.driver.snapshot().await.map_err(|error| driver_status(&error))?;
    in_background(move || collect(&state, subject.namespace.as_str(), &resources)).await
}

fn collect(state: &State, namespace: &str, resources: &[&str]) -> Value {
    let mut sources: Vec<&Object> = Vec::new();
    for resource in resources {
        let mut objects: Vec<&Object> =
            state.objects_in(resource, namespace).map(|(_, object)| object).collect();
        objects.sort_by_key(|object| Reverse(object.created));
        sources.extend(objects.into_iter().take(MAX_SOURCES));
    }

    let mut listed = Vec::new();
    let mut seen = BTreeSet::new();
    let mut total_bytes = 0;
    // Runs hold their pipeline in the same fields as versions do.
    for source in sources {
        let Ok(spec) = source.spec::<VersionSpec>(&source.uid) else { continue };
        let package = Package { pipeline: spec.pipeline_spec, platform: spec.platform_spec };
        for entry in entries(&package) {
            let content = entry.content();
            if seen.contains(&content) {
                continue;
            }
            total_bytes += content.len();
            if listed.len() == MAX_ENTRIES || total_bytes > MAX_TOTAL_BYTES {
                return json!({"components": listed, "isComplete": false});
            }
            seen.insert(content);
            listed.push(entry);
        }
    }
    json!({"components": listed, "isComplete": true})
}

/// Returns the distinct components of a package that run a container.
pub(super) fn entries(package: &Package) -> Vec<Entry> {
    let Package { pipeline, platform } = package.respelled();
    let settings = &platform["platforms"]["kubernetes"]["deploymentSpec"]["executors"];
    let mut components: Vec<_> = pipeline["components"].as_object().into_iter().flatten().collect();
    // The SDK numbers the copies of a component, so the shortest name is the original one.
    components.sort_by_key(|(name, _)| name.len());

    let mut entries = Vec::new();
    let mut seen = BTreeSet::new();
    for (name, component) in components {
        let Some(label) = component["executorLabel"].as_str() else { continue };
        let mut component = component.clone();
        if let Some(fields) = component.as_object_mut() {
            fields.shift_remove("executorLabel");
        }
        let entry = Entry {
            name: name.strip_prefix("comp-").unwrap_or(name).to_owned(),
            source: pipeline["pipelineInfo"]["name"].as_str().unwrap_or_default().to_owned(),
            component,
            executor: pipeline["deploymentSpec"]["executors"][label].clone(),
            platform: settings[label].clone(),
        };

        let content = entry.content();
        let is_portable = !OUTSIDE_REFERENCES.iter().any(|text| content.contains(text));
        if entry.executor["container"].is_object() && is_portable && seen.insert(content) {
            entries.push(entry);
        }
    }
    entries
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_importers_groups_and_steps_that_depend_on_their_pipeline_are_not_offered() {
        let container = json!({"container": {"image": "python"}});
        let pipeline = json!({
            "components": {
                "comp-say-2": {"executorLabel": "exec-say-2"},
                "comp-say": {"executorLabel": "exec-say"},
                "comp-mounts": {"executorLabel": "exec-mounts"},
                "comp-importer": {"executorLabel": "exec-importer"},
                "comp-for-loop-1": {"dag": {}},
            },
            "deploymentSpec": {"executors": {
                "exec-say": container,
                "exec-say-2": container,
                "exec-mounts": container,
                "exec-importer": {"importer": {}},
            }},
        });
        let mount = json!({"pvcMount": [{"taskOutputParameter": {"producerTask": "createpvc"}}]});
        let platform = json!({"platforms": {"kubernetes": {"deploymentSpec": {"executors": {
            "exec-mounts": mount,
        }}}}});

        let offered = entries(&Package { pipeline, platform });
        assert_eq!(offered.iter().map(|entry| &entry.name).collect::<Vec<_>>(), ["say"]);
    }
}
