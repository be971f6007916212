//! Loops that would multiply a large value.

use super::*;

const ITERATIONS: usize = 1000;

fn large_loop(spec: &Value) -> Pipeline {
    let items = json!((0..ITERATIONS).collect::<Vec<_>>()).to_string();
    let container = json!({"image": "busybox", "command": ["echo", spec["word"]]});
    let item = json!({"parameters": {"item": {"parameterType": "NUMBER_INTEGER"}}});
    let text = json!({"parameters": {"text": {"parameterType": "STRING"}}});
    let constant = json!({"parameters": {"text": {"runtimeValue": {"constant": spec["text"]}}}});
    let first = json!({"componentRef": {"name": "step"}, "inputs": constant});
    let mut second = first.clone();
    second["dependentTasks"] = json!(["first"]);

    let looping = json!({
        "componentRef": {"name": "body"},
        "parameterIterator": {"itemInput": "item", "items": {"raw": items}},
        "iteratorPolicy": {"parallelismLimit": spec["limit"]},
    });
    let pipeline = json!({
        "pipelineInfo": {"name": "large"},
        "schemaVersion": "2.1.0",
        "components": {
            "step": {"executorLabel": "step", "inputDefinitions": text},
            "body": {"inputDefinitions": item, "dag": {"tasks": {"first": first, "second": second}}},
        },
        "deploymentSpec": {"executors": {"step": {"container": container}}},
        "root": {"dag": {"tasks": {"loop": looping}}},
    });
    Pipeline::read(&pipeline).unwrap()
}

#[test]
fn a_loop_prepares_only_some_of_its_large_steps_and_never_starves_a_started_iteration() {
    let word = "x".repeat(300_000);
    let run = new_run(json!({}));
    let pipeline = large_loop(&json!({"word": word, "text": "", "limit": 0}));
    let progress = pipeline.progress(&run, &|_| None);
    assert_eq!((progress.state, progress.start.len()), (TaskState::Pending, 14));

    let pipeline = large_loop(&json!({"word": word, "text": "", "limit": 1}));
    let progress = pipeline.progress(&run, &|path| {
        let succeeded = Record::Succeeded { files: [].into() };
        (path == "loop.999/first").then(|| (Attempt::default(), succeeded))
    });
    let paths: Vec<&str> = progress.start.iter().map(|step| &*step.path).collect();
    assert_eq!(paths, ["loop.999/second"]);
}

#[test]
fn a_loop_whose_inputs_are_too_large_together_fails_before_it_starts() {
    let pipeline = large_loop(&json!({"word": "", "text": "x".repeat(300_000), "limit": 0}));
    let progress = pipeline.progress(&new_run(json!({})), &|_| None);
    assert_eq!((progress.state, progress.start.len()), (TaskState::Failed, 0));
    let error = progress.error.unwrap();
    assert!(error.contains("1000 iterations exceed 64 MiB"), "{error}");
}
