//! References to inputs and outputs: the fields of a loop's item, and those that are undefined.

use serde_json::{Value, json};

use super::{constant, output_of, pipeline, play, task};
use crate::{Pipeline, Platform, TaskState};

const ITEM: &str = "pipelinechannel--settings-loop-item";
const RATE: &str = "pipelinechannel--settings-loop-item-subvar-lr";

fn from_input(name: &str) -> Value {
    json!({"componentInputParameter": name})
}

/// Returns what kfp 2.18 compiles for `say(x=f"--lr={setting.lr}")` in a condition in a loop.
fn rates() -> Pipeline {
    let text = format!("--lr={{{{$.inputs.parameters['{RATE}']}}}}");
    let inputs = json!({"x": {"runtimeValue": {"constant": text}}, RATE: from_input(RATE)});
    let step = task("say", json!({"inputs": {"parameters": inputs}}));
    let handed_down = json!({"inputs": {"parameters": {RATE: from_input(RATE)}}});
    let components = json!({
        "comp-condition-2": {"dag": {"tasks": {"say": step}}},
        "comp-for-loop-1": {"dag": {"tasks": {"if": task("comp-condition-2", handed_down)}}},
    });
    let group = json!({
        "inputs": {"parameters": {
            "pipelinechannel--settings": from_input("settings"),
            RATE: from_input("settings-loop-item-subvar-lr"),
        }},
        "parameterIterator":
            {"itemInput": ITEM, "items": {"inputParameter": "pipelinechannel--settings"}},
    });
    let root = json!({
        "inputDefinitions": {"parameters": {"settings": {"parameterType": "LIST"}}},
        "dag": {"tasks": {"loop": task("comp-for-loop-1", group)}},
    });
    pipeline(&root, &components)
}

#[test]
fn the_field_of_an_item_arrives_in_an_f_string() {
    let rates = rates();
    assert_eq!(rates.check_references(&Platform::default()), Ok(()));
    let (progress, _) = play(&rates, json!({"settings": [{"lr": 0.1}, {"lr": 0.01}]}));
    let said = progress.tasks.iter().filter_map(|task| task.outputs.parameters.get("x"));
    assert_eq!(said.collect::<Vec<_>>(), ["--lr=0.1", "--lr=0.01"]);
}

#[test]
fn an_item_without_the_field_fails_its_step() {
    for item in [json!({"rate": 0.1}), json!({"lr": null}), json!(3)] {
        let (progress, rounds) = play(&rates(), json!({"settings": [item]}));
        assert_eq!((progress.state, rounds.len()), (TaskState::Failed, 0));
        assert!(progress.error.unwrap().ends_with("has no value for the field lr"));
    }
}

#[test]
fn every_undefined_reference_is_refused_with_its_name() {
    let input = |source: Value| json!({"inputs": {"parameters": {"x": source}}});
    let artifact = |source: Value| json!({"inputs": {"artifacts": {"data": source}}});
    let output = json!({"producerTask": "a", "outputParameterKey": "typo"});
    let file = json!({"producerTask": "a", "outputArtifactKey": "typo"});
    let condition = json!({"condition": "inputs.parameter_values['typo'] == 1"});
    let iterator = json!({"itemInput": "x", "items": {"inputParameter": "typo"}});
    let problems = |dag: Value, platform: &Value| {
        let result =
            pipeline(&json!({"dag": dag}), &json!({})).check_references(&Platform::read(platform));
        result.unwrap_err().0
    };

    let mut found = Vec::new();
    for fields in [
        input(from_input("typo")),
        input(json!({"taskOutputParameter": output})),
        artifact(json!({"componentInputArtifact": "typo"})),
        artifact(json!({"taskOutputArtifact": file})),
        json!({"inputs": constant("{{$.inputs.parameters['typo']}}")}),
        json!({"inputs": constant("{{$.outputs.artifacts['typo'].uri}}")}),
        json!({"triggerPolicy": condition}),
        json!({"parameterIterator": iterator}),
    ] {
        let tasks = json!({"a": task("say", json!({})), "b": task("say", fields)});
        found.push(problems(json!({"tasks": tasks}), &Value::Null));
    }

    let tasks = json!({"a": task("say", json!({}))});
    let selector = json!({"producerSubtask": "a", "outputParameterKey": "typo"});
    let outputs = json!({"parameters": {"y": {"valueFromParameter": selector}}});
    found.push(problems(json!({"tasks": tasks, "outputs": outputs}), &Value::Null));
    let settings = json!({"say": {"nodeSelector": {"nodeSelectorJson": from_input("typo")}}});
    let platform =
        json!({"platforms": {"kubernetes": {"deploymentSpec": {"executors": settings}}}});
    found.push(problems(json!({"tasks": tasks}), &platform));

    for problems in found {
        assert!(matches!(&problems[..], [only] if only.message.contains("typo")), "{problems:?}");
    }
}

#[test]
fn a_placeholder_of_a_container_must_name_an_input_of_its_component() {
    let root = json!({"dag": {"tasks": {"a": task("bare", json!({}))}}});
    let pipeline = pipeline(&root, &json!({"bare": {"executorLabel": "say"}}));
    let problems = pipeline.check_references(&Platform::default()).unwrap_err().to_string();
    assert!(
        problems.starts_with("deploymentSpec.executors.say refers to the input x"),
        "{problems}"
    );
}

#[test]
fn an_optional_input_may_be_absent() {
    let optional = json!({"inputs": {"parameters": {"x": from_input("note")}}});
    let root = json!({
        "inputDefinitions": {"parameters": {"note": {"isOptional": true}}},
        "dag": {"tasks": {
            "a": task("say", optional),
            "b": task("say", json!({"inputs": output_of("a")})),
        }},
    });
    let pipeline = pipeline(&root, &json!({}));
    assert_eq!(pipeline.check_references(&Platform::default()), Ok(()));
    assert_eq!(play(&pipeline, json!({})).0.state, TaskState::Succeeded);
}
