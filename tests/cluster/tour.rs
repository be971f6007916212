//! Follows docs/getting-started/tutorial.md with its own commands, and tests where its parts meet.

use std::path::Path;
use std::process::Command;

use muster_tests::{Instance, Outcome, free_port, muster_binary};
use serde_json::{Value, json};

/// Runs the tutorial's shell block that contains `text`, with `options` after that text.
pub(crate) fn run_block(instance: &Instance, text: &str, options: &str) {
    let block = crate::readme::block("docs/getting-started/tutorial.md", text);
    // The test starts and stops the instance itself.
    let block = block.replace("muster up -d", "").replace("muster down", "");
    shell(instance, &block.replace(text, &format!("{text} {options}")));
}

/// Runs a script in which `muster` is a client of the instance, and returns its output.
pub(crate) fn shell(instance: &Instance, script: &str) -> String {
    let client = instance.command(&[]);
    let mut shell = Command::new("sh");
    for (name, value) in client.get_envs() {
        match value {
            Some(value) => shell.env(name, value),
            None => shell.env_remove(name),
        };
    }
    let programs = muster_binary().parent().expect("a folder").display();
    let path = format!("{programs}:{}", std::env::var("PATH").unwrap_or_default());
    shell.args(["-ec", script]).env("PATH", path).current_dir(instance.data());
    Outcome::of(shell.output().expect("a shell")).ok().stdout
}

/// Returns what each cell with code has printed or returned.
fn cell_outputs(notebook: &Value) -> Vec<String> {
    let lines = |output: &Value| {
        let texts = [&output["text"], &output["data"]["text/plain"]];
        let lines = texts.into_iter().filter_map(Value::as_array).flatten();
        lines.filter_map(Value::as_str).collect::<String>()
    };
    let cells = notebook["cells"].as_array().expect("a notebook").iter();
    let outputs = cells.filter_map(|cell| cell["outputs"].as_array());
    outputs.map(|outputs| outputs.iter().map(lines).collect()).collect()
}

/// Returns the counts of a printed `Counter`, which are in descending order.
fn counts(counter: &str) -> Vec<u32> {
    let counts = counter.split(": ").skip(1).filter_map(|rest| rest.split([',', '}']).next());
    counts.map(|count| count.parse().expect("a count")).collect()
}

#[test]
#[ignore = "long: the tutorial"]
fn a_notebook_trains_and_serves_a_model_and_rolls_out_a_canary() {
    let instance = Instance::up();
    let mlflow_port = free_port();
    run_block(&instance, "muster pipeline mlflow", &format!("--port {mlflow_port}"));
    let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/tour");
    let options = format!("--no-open --workdir '{}'", example.display());
    run_block(&instance, "muster notebook create", &options);
    let execute = "jupyter execute --inplace tour.ipynb >&2 && cat tour.ipynb";
    let notebook = shell(&instance, &format!("muster exec pod/tour-0 -- sh -c '{execute}'"));

    let outputs = cell_outputs(&serde_json::from_str(&notebook).expect("it is JSON"));
    let [first, _, second, comparison, canary, promoted] = &outputs[..] else {
        panic!("{outputs:#?}")
    };
    assert!(first.contains("deploy: succeeded") && !first.contains("warning:"), "{first}");
    assert!(second.contains("prepare: cached"), "{second}");
    let accuracies = comparison.lines().find_map(|line| line.split_once("train.accuracy"));
    let accuracies = accuracies.expect(comparison).1.split_whitespace();
    let is_accurate = accuracies.map(|text| text.parse::<f64>().is_ok_and(|value| value > 0.9));
    assert_eq!(is_accurate.collect::<Vec<_>>(), [true, true], "{comparison}");
    assert!(matches!(counts(canary)[..], [_, 15..=70]), "{canary}");
    assert_eq!(counts(promoted), [200]);

    let job = "$(muster get --all -o name | grep -m1 -e -train-)";
    assert!(shell(&instance, &format!("muster checkpoints ls {job}")).contains("step-00003000"));
    let search = r#"
import sys, urllib.request as request
search = request.Request(sys.argv[1], b'{"experiment_ids": ["1"]}', {"Content-Type": "application/json"})
print(request.urlopen(search).read().decode())"#;
    let url = format!("http://127.0.0.1:{mlflow_port}/api/2.0/mlflow/runs/search");
    let runs = Command::new("python3").args(["-c", search, &url]).output();
    let runs = Outcome::of(runs.expect("python is installed")).ok().stdout;
    assert!(runs.contains("width-8") && runs.contains("width-64"), "{runs}");
    run_block(&instance, "muster delete isvc", "");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_step_restarts_when_a_rank_is_killed_and_its_run_is_found_by_display_name() {
    let instance = Instance::up();
    let script = "[ $RANK$MUSTER_GENERATION = 11 ] && exit 137; [ $MUSTER_GENERATION = 1 ] && \
        sleep 300; echo restarted";
    let task = json!({"taskInfo": {"name": "train"}, "componentRef": {"name": "train"}});
    let container = json!({"image": "busybox", "command": ["sh", "-c", script]});
    let ranks = json!({"podMetadata": {"annotations": {"muster.dev/world-size": "2"}}});
    let run = json!({
        "apiVersion": "muster.dev/v1",
        "kind": "PipelineRun",
        "metadata": {"name": "generated"},
        "spec": {
            "displayName": "My run",
            "pipelineSpec": {
                "pipelineInfo": {"name": "ranks"},
                "schemaVersion": "2.1.0",
                "root": {"dag": {"tasks": {"train": task}}},
                "components": {"train": {"executorLabel": "train"}},
                "deploymentSpec": {"executors": {"train": {"container": container}}},
            },
            "platformSpec": {"platforms": {"kubernetes": {"deploymentSpec": {"executors": {"train": ranks}}}}},
        },
    });
    instance.apply("run.json", &run.to_string()).ok();

    let followed = instance.muster(&["pipeline", "follow", "My run"]).ok();
    assert!(!followed.stderr.contains("warning"), "{followed:#?}");
    let logs = instance.muster(&["pipeline", "logs", "My run"]).ok().stdout;
    assert_eq!(logs.matches("restarted").count(), 2, "{logs}");
}
