//! Tests of whole runs with simulated steps.

mod cache_keys;
mod failures;
mod large_loops;
mod references;
mod unwritten_outputs;

use std::cell::RefCell;
use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use crate::{Attempt, FailureCause, Pipeline, Progress, Record, Run, Step, TaskState};

/// Returns a component that runs `image` and has the parameter `x` as input and output.
fn program(image: &str) -> Value {
    json!({
        "executorLabel": image,
        "inputDefinitions": {"parameters": {"x": {"parameterType": "STRING", "isOptional": true}}},
        "outputDefinitions": {"parameters": {"x": {"parameterType": "STRING"}}},
    })
}

/// Returns a pipeline with this root and these components, plus the components `say` and `fail`.
fn pipeline(root: &Value, components: &Value) -> Pipeline {
    let mut merged = json!({"say": program("say"), "fail": program("fail")});
    merged.as_object_mut().unwrap().extend(components.as_object().unwrap().clone());
    let container = |image: &str| json!({"container": {"image": image, "args": ["{{$.inputs.parameters['x']}}"]}});
    let spec = json!({
        "pipelineInfo": {"name": "test"},
        "schemaVersion": "2.1.0",
        "root": root,
        "components": merged,
        "deploymentSpec": {"executors": {"say": container("say"), "fail": container("fail")}},
    });
    Pipeline::read(&spec).unwrap()
}

fn task(component: &str, more: Value) -> Value {
    let mut task = json!({"componentRef": {"name": component}});
    task.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    task
}

fn constant(value: impl Into<Value>) -> Value {
    json!({"parameters": {"x": {"runtimeValue": {"constant": value.into()}}}})
}

fn output_of(task: &str) -> Value {
    json!({"parameters": {"x": {"taskOutputParameter": {"producerTask": task, "outputParameterKey": "x"}}}})
}

fn new_run(parameters: Value) -> Run {
    let Value::Object(parameters) = parameters else { panic!("no object") };
    Run {
        id: "run".into(),
        pipeline: "test".into(),
        root: "/root".into(),
        parameters: parameters.into_iter().collect(),
        ..Run::default()
    }
}

/// Simulates a run to its end: `say` outputs its argument, and `fail` fails. Also returns the steps
/// started in each round.
fn play(pipeline: &Pipeline, parameters: Value) -> (Progress, Vec<Vec<String>>) {
    let run = new_run(parameters);
    let records: RefCell<BTreeMap<String, Record>> = RefCell::default();
    let mut rounds = Vec::new();
    for _ in 0..100 {
        let progress = pipeline.progress(&run, &|path| {
            Some((Attempt::default(), records.borrow().get(path)?.clone()))
        });
        if progress.start.is_empty() {
            assert!(progress.state.is_final(), "it hangs: {progress:?}");
            return (progress, rounds);
        }
        rounds.push(progress.start.iter().map(|step| step.path.clone()).collect());
        for Step { path, program, .. } in progress.start {
            let record = match &*program.image {
                "fail" => Record::permanent_failure("exit code 1".into()),
                _ => Record::Succeeded {
                    files: [("x".into(), program.args.concat().replace("$$", "$"))].into(),
                },
            };
            records.borrow_mut().insert(path, record);
        }
    }
    panic!("it does not end");
}

fn failure(cause: FailureCause) -> Record {
    Record::Failed { reason: "exit code 1".into(), at: Some(500), cause }
}

fn states(progress: &Progress) -> BTreeMap<&str, TaskState> {
    progress.tasks.iter().map(|task| (&*task.path, task.state)).collect()
}

#[test]
fn steps_follow_each_other_and_hand_on_what_they_give() {
    let root = json!({
        "inputDefinitions": {"parameters": {"who": {"parameterType": "STRING", "defaultValue": "you"}}},
        "dag": {
            "tasks": {
                "a": task("say", json!({"inputs": {"parameters": {
                    "pipelinechannel--who": {"componentInputParameter": "who"},
                    "x": {"runtimeValue": {"constant": "hi \
                        \"{{$.inputs.parameters['pipelinechannel--who']}}\""}},
                }}})),
                "b": task("say", json!({"inputs": output_of("a")})),
                "c": task("say", json!({"inputs": constant("end"), "dependentTasks": ["b"]})),
            },
            "outputs": {"parameters": {"y": {"valueFromParameter": {"producerSubtask": "b", "outputParameterKey": "x"}}}},
        },
    });
    let pipeline = pipeline(&root, &json!({}));
    let given = pipeline.parameters(json!({"who": "{{$}}"}).as_object().unwrap()).unwrap();
    let (progress, rounds) = play(&pipeline, serde_json::to_value(given).unwrap());
    assert_eq!(rounds, [["a"], ["b"], ["c"]]);
    assert_eq!(progress.state, TaskState::Succeeded);
    assert_eq!(
        progress.outputs.parameters["y"],
        json!("hi \"{{$}}\""),
        "a substituted value is not resolved again"
    );
}

#[test]
fn one_branch_runs_and_gives_the_output() {
    let branch = |text: &str| {
        json!({
            "dag": {
                "tasks": {"say": task("say", json!({"inputs": constant(text)}))},
                "outputs": {"parameters": {"out": {"valueFromParameter": {"producerSubtask": "say", "outputParameterKey": "x"}}}},
            },
            "outputDefinitions": {"parameters": {"out": {"parameterType": "STRING"}}},
        })
    };

    let when = |condition: &str| {
        json!({
            "inputs": {"parameters": {"n": {"componentInputParameter": "n"}}},
            "triggerPolicy": {"condition": condition},
        })
    };

    let selector = |task: &str| json!({"producerSubtask": task, "outputParameterKey": "out"});
    let branches = json!({
        "dag": {
            "tasks": {
                "condition-2": task("two", when("int(inputs.parameter_values['n']) > 1")),
                "condition-3": task("three", when("!(int(inputs.parameter_values['n']) > 1)")),
            },
            "outputs": {"parameters": {"out": {"valueFromOneof": {"parameterSelectors": [selector("condition-2"), selector("condition-3")]}}}},
        },
    });

    let root = json!({"dag": {"tasks": {
        "condition-branches-1": task("branches", json!({"inputs": {"parameters": {"n": {"componentInputParameter": "n"}}}})),
        "end": task("say", json!({"inputs": {"parameters": {"x": {"taskOutputParameter": {
            "producerTask": "condition-branches-1", "outputParameterKey": "out",
        }}}}})),
    }}});

    let components = json!({"branches": branches, "two": branch("many"), "three": branch("few")});
    let pipeline = pipeline(&root, &components);
    for (n, expected) in [(5, "many"), (0, "few")] {
        let (progress, rounds) = play(&pipeline, json!({"n": n}));
        assert_eq!(progress.state, TaskState::Succeeded, "{:?}", progress.error);
        assert_eq!(rounds.len(), 2);
        let end = progress.tasks.iter().find(|task| task.path == "end").unwrap();
        assert_eq!(end.inputs["parameters"]["x"], expected);
    }
}

/// Returns a task that runs the component `body` for each of `items`.
fn looping(items: Value, limit: u32, body: &str) -> Value {
    task(
        body,
        json!({
            "parameterIterator": {"items": items, "itemInput": "item"},
            "iteratorPolicy": {"parallelismLimit": limit},
            "inputs": {"parameters": {"list": {"componentInputParameter": "list"}}},
        }),
    )
}

fn body(task_of: Value) -> Value {
    json!({
        "inputDefinitions": {"parameters": {"item": {"parameterType": "STRING"}}},
        "outputDefinitions": {"parameters": {"out": {"parameterType": "LIST"}}},
        "dag": {
            "tasks": {"inner": task_of},
            "outputs": {"parameters": {"out": {"valueFromParameter": {"producerSubtask": "inner", "outputParameterKey": "x"}}}},
        },
    })
}

#[test]
fn loops_run_as_many_at_a_time_as_they_may_and_collect() {
    let item = json!({"inputs": {"parameters": {"x": {"componentInputParameter": "item"}}}});
    let components = json!({"body": body(task("say", item))});
    let input = json!({"inputParameter": "list"});
    let root = json!({"dag": {
        "tasks": {"loop": looping(input, 2, "body")},
        "outputs": {"parameters": {"all": {"valueFromParameter": {"producerSubtask": "loop", "outputParameterKey": "out"}}}},
    }});
    let pipeline = pipeline(&root, &components);
    let (progress, rounds) = play(&pipeline, json!({"list": ["a", "b", 3]}));
    assert_eq!(rounds, [vec!["loop.0/inner", "loop.1/inner"], vec!["loop.2/inner"]]);
    assert_eq!(progress.outputs.parameters["all"], json!(["a", "b", "3"]));
    let (progress, _) = play(&pipeline, json!({"list": "[\"a\"]"}));
    assert_eq!(progress.outputs.parameters["all"], json!(["a"]));
    let (progress, rounds) = play(&pipeline, json!({"list": []}));
    assert_eq!((progress.state, rounds.len()), (TaskState::Succeeded, 0));
    assert_eq!(progress.outputs.parameters["all"], json!([]));
    let (progress, _) = play(&pipeline, json!({"list": 7}));
    assert_eq!(progress.error.unwrap(), "loop: the loop needs a list, not 7");
}

#[test]
fn what_loops_within_loops_collect_is_a_list_of_lists() {
    let item = json!({"inputs": {"parameters": {"x": {"componentInputParameter": "item"}}}});
    let mut outer = body(looping(json!({"raw": "[1, 2]"}), 0, "body"));
    outer["dag"]["outputs"]["parameters"]["out"]["valueFromParameter"]["outputParameterKey"] =
        "out".into();
    let components = json!({"body": body(task("say", item)), "outer": outer});
    let root = json!({"dag": {
        "tasks": {"loop": looping(json!({"raw": "[true, false]"}), 0, "outer")},
        "outputs": {"parameters": {"all": {"valueFromParameter": {"producerSubtask": "loop", "outputParameterKey": "out"}}}},
    }});
    let (progress, rounds) = play(&pipeline(&root, &components), json!({"list": []}));
    assert_eq!(rounds[0].len(), 4);
    assert_eq!(progress.outputs.parameters["all"], json!([["1", "2"], ["1", "2"]]));
}

#[test]
fn exit_tasks_run_whatever_happened_and_hear_of_it() {
    let root = json!({"dag": {"tasks": {
        "exit-handler-1": task("body", json!({})),
        "other": task("say", json!({"inputs": constant("other")})),
        "after": task("say", json!({"inputs": constant("after"), "dependentTasks": ["other"]})),
        "exit": task("say", json!({
            "dependentTasks": ["exit-handler-1"],
            "triggerPolicy": {"strategy": "ALL_UPSTREAM_TASKS_COMPLETED"},
            "inputs": {"parameters": {"x": {"taskFinalStatus": {"producerTask": "exit-handler-1"}}}},
        })),
    }}});
    let components = json!({"body": {"dag": {"tasks": {
        "bad": task("fail", json!({"inputs": constant("x")})),
        "next": task("say", json!({"inputs": output_of("bad")})),
    }}}});
    let (progress, rounds) = play(&pipeline(&root, &components), json!({}));
    assert_eq!(rounds, [vec!["exit-handler-1/bad", "other"], vec!["exit"]]);
    assert_eq!(progress.state, TaskState::Failed);
    assert_eq!(progress.error.as_deref(), Some("exit-handler-1: bad: exit code 1"));
    let states = states(&progress);
    assert_eq!(states["exit-handler-1/next"], TaskState::Skipped);
    assert_eq!(states["after"], TaskState::Skipped);
    assert_eq!(states["exit"], TaskState::Succeeded);
    let exit = progress.tasks.iter().find(|task| task.path == "exit").unwrap();
    let final_status: Value =
        serde_json::from_str(exit.inputs["parameters"]["x"].as_str().unwrap()).unwrap();
    assert_eq!(final_status["state"], "FAILED");
    assert_eq!(final_status["error"]["message"], "bad: exit code 1");
}

#[test]
fn a_task_after_a_group_waits_for_its_exit_task() {
    let after_group = json!({"dependentTasks": ["exit-handler-1"]});
    let mut regardless = after_group.clone();
    regardless["triggerPolicy"] = json!({"strategy": "ALL_UPSTREAM_TASKS_COMPLETED"});
    let mut after_both = regardless.clone();
    after_both["dependentTasks"] = json!(["exit-handler-1", "other"]);
    let rounds_with = |exit_component| {
        let root = json!({"dag": {"tasks": {
            "announce": task("say", after_group.clone()),
            "exit-handler-1": task("say", json!({})),
            "other": task("say", json!({})),
            "report": task("say", after_both.clone()),
            "upload": task(exit_component, regardless.clone()),
        }}});
        play(&pipeline(&root, &json!({})), json!({})).1
    };

    assert_eq!(rounds_with("say")[1..], [vec!["upload"], vec!["announce", "report"]]);
    assert_eq!(rounds_with("fail")[1..], [["upload"], ["report"]]);
}

#[test]
fn everything_that_is_wrong_is_said_at_once() {
    let spec = json!({
        "pipelineInfo": {"name": "T"},
        "schemaVersion": "2.0.0",
        "root": {"dag": {"tasks": {
            "a": {"componentRef": {"name": "missing"}, "dependentTasks": ["b", "none"]},
            "b": {"componentRef": {"name": "c"}, "dependentTasks": ["a"], "triggerPolicy": {"condition": "1 +"}},
        }}},
        "components": {"c": {"executorLabel": "x"}},
    });
    let problems = Pipeline::read(&spec).unwrap_err().0;
    let fields: Vec<&str> = problems.iter().map(|problem| &*problem.field).collect();
    assert_eq!(
        fields,
        [
            "schemaVersion",
            "pipelineInfo.name",
            "root.dag.tasks.a",
            "root.dag",
            "root.dag.tasks.a.componentRef.name",
            "root.dag.tasks.b.triggerPolicy.condition",
            "components.c.executorLabel",
        ]
    );
    let odd =
        json!({"root": {"dag": {"tasks": {"a": {"iteratorPolicy": {"parallelismLimit": "x"}}}}}});
    let problem = Pipeline::read(&odd).unwrap_err().to_string();
    assert!(problem.starts_with("root.dag.tasks.a.iteratorPolicy.parallelismLimit "), "{problem}");
}

#[test]
fn components_do_not_contain_themselves() {
    let spec = json!({
        "pipelineInfo": {"name": "t"},
        "schemaVersion": "2.1.0",
        "root": {"dag": {"tasks": {"a": {"componentRef": {"name": "c"}}}}},
        "components": {"c": {"dag": {"tasks": {"again": {"componentRef": {"name": "c"}}}}}},
    });
    let problems = Pipeline::read(&spec).unwrap_err();
    assert!(problems.to_string().contains("contain themselves"), "{problems}");
}

#[test]
fn parameters_of_a_run_are_checked() {
    let root = json!({
        "inputDefinitions": {"parameters": {
            "n": {"parameterType": "NUMBER_INTEGER"},
            "mode": {"parameterType": "STRING", "defaultValue": "a", "literals": ["a", "b"]},
            "rate": {"parameterType": "NUMBER_DOUBLE", "defaultValue": 1.0},
            "more": {"parameterType": "LIST", "isOptional": true},
        }},
        "dag": {"tasks": {}},
    });
    let pipeline = pipeline(&root, &json!({}));
    let parameters = |given: Value| pipeline.parameters(given.as_object().unwrap());
    let good = parameters(json!({"n": 3.0})).unwrap();
    assert_eq!(serde_json::to_value(good).unwrap(), json!({"n": 3, "mode": "a", "rate": 1}));
    let problems = parameters(json!({"mode": "c", "rate": "1", "other": 1})).unwrap_err();
    assert_eq!(problems.0.len(), 4, "{problems}");
    assert_eq!(
        parameters(Map::new().into()).unwrap_err().to_string(),
        "parameters.n is missing; it must be a whole number"
    );
}

#[test]
fn arguments_depend_on_what_is_there() {
    let if_present = |name: &str| json!({"IfPresent": {"InputName": name, "Then": ["--x", {"Concat": ["<", "{{$.inputs.parameters['x']}}", ">"]}], "Else": ["none"]}});
    let spec = json!({
        "pipelineInfo": {"name": "t"},
        "schemaVersion": "2.1.0",
        "root": {"dag": {"tasks": {"a": task("c", json!({"inputs": constant(7)}))}}},
        "components": {"c": {
            "executorLabel": "c",
            "inputDefinitions": {"parameters": {"x": {"parameterType": "NUMBER_INTEGER"}}},
            "outputDefinitions": {"artifacts": {"model": {"artifactType": {"schemaTitle": "system.Model"}}}},
        }},
        "deploymentSpec": {"executors": {"c": {"container": {
            "image": "i",
            "command": ["{{$.outputs.artifacts['model'].path}}", "{{$.other}}"],
            "args": [if_present("x").to_string(), if_present("y").to_string()],
            "resources": {"resourceCpuRequest": "500m", "cpuRequest": 0.5, "memoryLimit": 2.5, "accelerator": {"type": "NVIDIA_L4", "count": "2"}},
        }}}},
    });
    let progress = Pipeline::read(&spec).unwrap().progress(&new_run(json!({})), &|_| None);
    let [step] = &progress.start[..] else { panic!("{progress:?}") };
    assert_eq!(step.program.args, ["--x", "<7>", "none"]);
    assert_eq!(step.program.command, [format!("{}/model", step.folder), "{{$.other}}".into()]);
    assert_eq!(step.program.requests, [("cpu".into(), "500m".into())].into());
    let limits = [("memory".into(), "2.5G".into()), ("nvidia.com/gpu".into(), "2".into())];
    assert_eq!(step.program.limits, limits.into());
}

#[test]
fn a_step_that_fails_is_tried_again_later_each_time_in_a_new_folder() {
    let policy = json!({"retryPolicy": {
        "maxRetryCount": 3, "backoffDuration": "10s", "backoffFactor": 3.0, "backoffMaxDuration": "60s",
    }});
    let pipeline = pipeline(&json!({"dag": {"tasks": {"a": task("fail", policy)}}}), &json!({}));
    let after = |step_retries| {
        let failed = failure(FailureCause::Program);
        let known = |_: &str| Some((Attempt { run_retries: 0, step_retries }, failed.clone()));
        pipeline.progress(&new_run(json!({})), &known)
    };
    let steps = [0, 1, 2].map(|retries| after(retries).start.remove(0));
    assert_ne!(steps[0].folder, steps[1].folder);
    assert_eq!(steps.map(|step| step.not_before), [10_500, 30_500, 60_500]);
    assert_eq!((after(2).state, after(3).state), (TaskState::Running, TaskState::Failed));
}

#[test]
fn a_step_with_another_default_is_not_the_same() {
    let fingerprint = |default: &str| {
        let mut say = program("say");
        say["inputDefinitions"]["parameters"]["x"]["defaultValue"] = default.into();
        let root = json!({"dag": {"tasks": {"a": task("say", json!({}))}}});
        let pipeline = pipeline(&root, &json!({"say": say}));
        pipeline.progress(&new_run(json!({})), &|_| None).start.remove(0).fingerprint
    };
    assert_ne!(fingerprint("1"), fingerprint("2"));
}

#[test]
fn a_group_sees_the_parameters_of_its_own_pipeline_even_if_they_are_not_handed_down() {
    let input = json!({"parameters": {"x": {"componentInputParameter": "pipelinechannel--x"}}});
    let dag = |task: Value| json!({"dag": {"tasks": {"a": task}}});
    let components = json!({
        "comp-condition-1": dag(task("say", json!({"inputs": input}))),
        "comp-inner": dag(task("comp-condition-1", json!({}))),
    });
    let argument = |outermost: Value| {
        let pipeline = pipeline(&dag(outermost), &components);
        let run = new_run(json!({"x": "outer"}));
        pipeline.progress(&run, &|_| None).start.remove(0).program.args.concat()
    };
    assert_eq!(argument(task("comp-condition-1", json!({}))), "outer");
    assert_eq!(argument(task("comp-inner", json!({"inputs": constant("inner")}))), "inner");
    assert_eq!(argument(task("comp-inner", json!({}))), "");
}

#[test]
fn a_step_with_other_settings_is_not_the_same() {
    let cached = task("say", json!({"cachingOptions": {"enableCache": true}}));
    let pipeline = pipeline(&json!({"dag": {"tasks": {"a": cached}}}), &json!({}));
    let volume =
        json!({"configMapNameParameter": {"componentInputParameter": "stage"}, "mountPath": "/c"});
    let executors = json!({"executors": {"say": {"configMapAsVolume": [volume]}}});
    let platform =
        crate::Platform::read(&json!({"platforms": {"kubernetes": {"deploymentSpec": executors}}}));
    let fingerprint = |stage: &str| {
        let run = Run { platform: platform.clone().into(), ..new_run(json!({"stage": stage})) };
        pipeline.progress(&run, &|_| None).start.remove(0).fingerprint
    };
    assert_eq!(fingerprint("dev"), fingerprint("dev"));
    assert_ne!(fingerprint("dev"), fingerprint("prod"));
}
