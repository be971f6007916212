//! Every field of a compiled pipeline changes what a run does, or causes a warning or a refusal.

use std::cell::RefCell;
use std::collections::BTreeMap;

use muster_pipelines::{Attempt, FailureCause, Pipeline, Platform, Record, Run};
use serde_json::json;

use super::*;
use crate::pipelines::Package;
use crate::schema::coverage::Coverage;
use crate::schema::used;

static SPECS: Object = Object {
    name: "Specs",
    fields: &[
        used("pipelineSpec", Type::Object(&spec::PIPELINE_SPEC)),
        used("platformSpec", Type::Object(&platform::PLATFORM_SPEC)),
    ],
};

fn warnings(specs: &Value) -> Vec<String> {
    let mut findings = Findings::default();
    check_fields(&JsonCursor::root(specs), &mut findings);
    findings.finish().unwrap().iter().map(ToString::to_string).collect()
}

/// Plays a run in which steps with the image `fail` fail, and returns all that it has done.
fn play(manifest: &Value) -> Option<Vec<String>> {
    let specs = &manifest["spec"];
    let pipeline = Pipeline::read(&specs["pipelineSpec"]).ok()?;
    let parameters = |given: Value| pipeline.parameters(given.as_object().expect("an object"));
    let platform = Platform::read(&specs["platformSpec"]);
    let mut history = vec![format!(
        "{:?} {:?}",
        platform.deadline(),
        parameters(json!({"word": "not allowed"})).is_ok()
    )];

    let run = Run {
        pipeline: pipeline.spec().pipeline_info.name.clone(),
        root: pipeline.spec().default_pipeline_root.clone(),
        parameters: parameters(json!({})).ok()?,
        platform: platform.into(),
        keep_going: true,
        ..Run::default()
    };

    let records: RefCell<BTreeMap<String, (Attempt, Record)>> = RefCell::default();
    loop {
        let progress = pipeline.progress(&run, &|path| records.borrow().get(path).cloned());
        history.push(format!("{progress:?}"));
        if progress.start.is_empty() {
            return Some(history);
        }

        for step in progress.start {
            let record = match &*step.program.image {
                "fail" => {
                    Record::Failed { reason: "1".into(), at: Some(0), cause: FailureCause::Program }
                }
                _ => Record::Succeeded {
                    files: step
                        .outputs
                        .parameters
                        .into_keys()
                        .map(|name| (name, "7".into()))
                        .collect(),
                },
            };
            let mut records = records.borrow_mut();
            let step_retries = records.get(&step.path).map_or(0, |(last, _)| last.step_retries + 1);
            records.insert(step.path, (Attempt { run_retries: 0, step_retries }, record));
        }
    }
}

#[test]
fn every_used_field_of_a_pipeline_has_an_effect() {
    let text = include_bytes!("../../../testdata/every_pipeline_field.yaml");
    let Package { pipeline, platform } = Package::read(text).unwrap();
    let specs = json!({"pipelineSpec": pipeline, "platformSpec": platform});
    assert_eq!(warnings(&specs), [""; 0]);
    let mut coverage = Coverage::default();
    coverage.examine(&SPECS, &json!({"spec": specs}), play);
    coverage.assert_complete();
}

#[test]
fn fields_without_effect_and_unknown_ones_get_a_warning_in_either_spelling() {
    let executor = json!({"pod_affinity": [{"anti": true}], "nodeSelecter": {}});
    let platform = json!({"deployment_spec": {"executors": {"exec_a": executor}}});
    let found = warnings(&json!({"platformSpec": {"platforms": {"kubernetes": platform}}}));
    assert!(found[0].contains("podAffinity: accepted, but not acted on"), "{found:?}");
    assert!(found[1].ends_with("did you mean \"nodeSelector\"?") && found.len() == 2, "{found:?}");
}
