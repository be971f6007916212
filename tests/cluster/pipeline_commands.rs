//! `muster pipeline`, with the examples and with shell steps.

use std::fs;

use muster_tests::{Instance, Outcome, Role, free_port, image_archive, skip, until};
use serde_json::{Value, json};

pub(crate) fn example(name: &str) -> String {
    format!("{}/../examples/pipelines/{name}.yaml", env!("CARGO_MANIFEST_DIR"))
}

/// Returns the task states of a run that was printed as JSON.
pub(crate) fn states(run: &Outcome) -> Vec<Value> {
    run.json()["tasks"]
        .as_array()
        .expect("a list")
        .iter()
        .map(|task| task["state"].clone())
        .collect()
}

/// Writes a pipeline that runs `script` for each item, two at a time, and returns its path. The
/// item is `$0` and the output file is `$1`.
fn loop_pipeline(instance: &Instance, items: &str, image: &str, script: &str) -> String {
    let text = json!({"parameterType": "STRING"});
    let command = [
        "sh",
        "-ec",
        script,
        "{{$.inputs.parameters['item']}}",
        "{{$.outputs.parameters['result'].output_file}}",
    ];
    let pipeline = json!({
        "pipelineInfo": {"name": "each"},
        "schemaVersion": "2.1.0",
        "deploymentSpec": {"executors": {"shell": {"container": {"image": image, "command": command}}}},
        "components": {"shell": {
            "executorLabel": "shell",
            "inputDefinitions": {"parameters": {"item": text}},
            "outputDefinitions": {"parameters": {"result": text}},
        }},
        "root": {"dag": {"tasks": {"each": {
            "componentRef": {"name": "shell"},
            "parameterIterator": {"items": {"raw": items}, "itemInput": "item"},
            "iteratorPolicy": {"parallelismLimit": 2},
        }}}},
    });
    let file = instance.data().join("each.json");
    fs::write(&file, pipeline.to_string()).expect("the file system is writable");
    file.display().to_string()
}

#[test]
#[ignore = "verify: starts daemons"]
fn results_are_taken_again_as_long_as_their_files_are_there() {
    let instance = Instance::up();
    let file = example("preprocess_train");
    let run = |name: &str, epochs: &str| {
        instance.muster(&["pipeline", "run", &file, "--name", name, "-p", epochs, "-o", "json"])
    };
    assert_eq!(run("first", "epochs=20").ok().json()["outputs"]["parameters"]["Output"], 3);
    assert_eq!(states(&run("second", "epochs=2")), ["CACHED", "SUCCEEDED"]);
    assert!(
        instance.muster(&["pipeline", "logs", "second", "train"]).ok().stdout.contains("epoch 1:")
    );
    let mistyped = instance.muster(&["pipeline", "logs", "second", "trian"]);
    assert!(mistyped.code == 2 && mistyped.stderr.contains("train"), "{mistyped:?}");
    let lineage = instance.muster(&["pipeline", "lineage", "second"]).ok().stdout;
    assert!(
        lineage.lines().any(|line| line.split_whitespace().eq(["train.model", "preprocess.data"])),
        "{lineage}"
    );

    let artifacts = instance.muster(&["pipeline", "artifacts", "first", "-o", "json"]).ok().json();
    let [data, model] = ["data", "model"].map(|name| {
        let found = artifacts["items"]
            .as_array()
            .and_then(|all| all.iter().find(|artifact| artifact["name"] == name));
        found.and_then(|artifact| artifact["uri"].as_str()).expect("it is listed")
    });
    fs::remove_file(data).expect("it exists");
    assert_eq!(states(&run("third", "epochs=20")), ["SUCCEEDED", "SUCCEEDED"]);
    fs::write(data, "").expect("the file system is writable");
    instance.muster(&["delete", "pipelinerun", "first"]).ok();
    until("what only it needed is deleted", || fs::metadata(model).err());
    assert!(fs::metadata(data).is_ok(), "the second run has taken it");
    let refused = run("fourth", "epochs=many");
    assert!(refused.code == 2 && refused.stderr.contains("-p epochs"), "{refused:#?}");
}

#[test]
fn a_result_whose_directory_has_lost_contents_is_computed_again() {
    let instance = Instance::up();
    let write = r#"mkdir -p "$0/part"; echo 1 > "$0/part/a"; echo 2 > "$0/part/b""#;
    let file = instance.data().join("pipeline.yaml");
    let pipeline = muster_tests::ShellPipeline::new("rows").step("write", &[], write);
    fs::write(&file, pipeline.to_yaml()).expect("the file system is writable");
    let run = |name: &str| {
        let file = file.display().to_string();
        states(&instance.muster(&["pipeline", "run", &file, "--name", name, "-o", "json"]))
    };
    let part = |name: &str| {
        let artifacts = instance.muster(&["pipeline", "artifacts", name, "-o", "json"]).ok().json();
        format!("{}/part", artifacts["items"][0]["uri"].as_str().expect("it is listed"))
    };

    assert_eq!(run("first"), ["SUCCEEDED"]);
    assert_eq!(run("intact"), ["CACHED"]);

    fs::remove_file(format!("{}/a", part("first"))).expect("it exists");
    assert_eq!(run("deleted"), ["SUCCEEDED"]);

    fs::write(format!("{}/b", part("deleted")), "").expect("the file system is writable");
    assert_eq!(run("truncated"), ["SUCCEEDED"]);
    assert_eq!(run("repaired"), ["CACHED"]);
}

#[test]
fn a_failure_is_told_and_only_what_has_failed_runs_again() {
    let instance = Instance::up();
    let script = format!(
        "cd {}; echo >> ran$0; [ $0 = 1 ] || . ./second; echo > $1",
        instance.data().display()
    );
    let second = |text: &str| {
        fs::write(instance.data().join("second"), text).expect("the file system is writable")
    };
    second("echo out of luck; exit 42");

    let failed = instance.muster(&[
        "pipeline",
        "run",
        &loop_pipeline(&instance, "[1, 2]", "busybox", &script),
        "--name",
        "it",
    ]);
    assert_eq!(failed.code, 1);
    assert!(
        failed.stderr.contains("exit code 42") && failed.stderr.contains("out of luck"),
        "{failed:#?}"
    );

    second("exit 0");
    let silent = instance.muster(&["pipeline", "retry", "it"]);
    assert!(silent.stderr.contains("output result: the step wrote none"), "{silent:#?}");
    second("true");
    instance.muster(&["pipeline", "retry", "it"]).ok();

    let ran =
        ["ran1", "ran2"].map(|name| fs::read(instance.data().join(name)).expect("it ran").len());
    assert_eq!(ran, [1, 3]);
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_coordinator_that_is_killed_on_the_way_loses_no_step_and_runs_none_twice() {
    let mut instance = Instance::up_separately();
    let file = instance.data().join("ran");
    let ran = || fs::read(&file).unwrap_or_default();
    let script = format!("printf $0 >> {}; sleep 0.3; echo > $1", file.display());
    let pipeline = loop_pipeline(&instance, "[0, 1, 2, 3, 4, 5, 6, 7, 8, 9]", "busybox", &script);
    instance.muster(&["pipeline", "run", &pipeline, "--name", "it", "--detach"]).ok();
    for some in [1, 4, 7] {
        until("some steps have run", || (ran().len() >= some).then_some(()));
        instance.kill(Role::Coordinator);
        instance.start(Role::Coordinator);
        instance.wait_until_ready();
    }
    instance.muster(&["pipeline", "follow", "it"]).ok();
    let mut items = ran();
    items.sort_unstable();
    assert_eq!(items, b"0123456789");
}

#[test]
#[ignore = "verify: needs root"]
fn the_user_of_an_image_can_write_what_its_step_gives() {
    let folder = tempfile::tempdir().expect("the file system is writable");
    let image = image_archive(folder.path(), json!({"Env": ["PATH=/bin"], "User": "1001"}));
    let (Ok(image), true) = (image, rustix::process::geteuid().is_root()) else {
        return skip!(Machine, "images need root and busybox");
    };
    let instance = Instance::up_with(&["--runtime", "auto", "--engine", "/none"]);
    // A command that contains `custom_path` runs under `muster step`.
    let pipeline = loop_pipeline(
        &instance,
        "[1]",
        &image.to_string_lossy(),
        "[ $(id -u) = 1001 ]; echo custom_path > $1",
    );
    instance.muster(&["pipeline", "run", &pipeline]).ok();
}

#[test]
#[ignore = "long: pipelines with scikit-learn, torch and MLflow"]
fn the_other_examples_give_their_results() {
    let instance = Instance::up();
    let run = |name: &str| {
        instance.muster(&["pipeline", "run", &example(name), "--name", &name[..3]]).ok().stdout
    };
    assert!(run("train_evaluate").starts_with("Output=0.9"));
    assert_eq!(run("distributed"), "Output=slope 3.0 from 4 ranks\n");
    let server =
        instance.muster(&["pipeline", "mlflow", "--port", &free_port().to_string()]).ok().stdout;
    let page = run("log_to_mlflow");
    let id = page.trim().rsplit('/').next().expect("an address");
    let url = format!("{}/api/2.0/mlflow/runs/get?run_id={id}", server.trim());
    let get = "import sys, urllib.request as r; print(r.urlopen(sys.argv[1]).read().decode())";
    let logged = std::process::Command::new("python3").args(["-c", get, &url]).output();
    let logged = Outcome::of(logged.expect("python is installed")).ok().stdout;
    for part in ["\"loss\"", "log/train", "muster.artifacts"] {
        assert!(logged.contains(part), "{part}: {logged}");
    }
}
