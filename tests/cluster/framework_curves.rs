//! What is observed in the real frameworks, in scripts that do not import Muster.

use muster_tests::{Instance, Job, script_path};
use serde_json::json;

const EPOCH_ENDS: &[u64] = &[20, 40, 60];
const EVERY_TENTH: &[u64] = &[10, 20, 30, 40, 50, 60];

/// Runs a training in each replica's `folder`.
fn train(instance: &Instance, workers: u32, folder: &str, frameworks: &str) {
    let script = script_path("logging_frameworks.py");
    let script =
        format!("mkdir -p {folder} && cd {folder} && exec torchrun '{script}' {frameworks}");
    let job = Job::shell("train", workers, &script).image("pytorch/pytorch:latest");
    let job = job.with("/spec/nprocPerNode", "1".into());
    let job = job.each_template(|template| {
        template["metadata"]["annotations"] =
            json!({"muster.dev/packages": "lightning, torchdata, accelerate, transformers, keras"});
        template["spec"]["containers"][0]["workingDir"] = json!(instance.data());
    });
    instance.muster(&["run", &job.write(instance.data()).to_string_lossy()]).ok();
}

fn check(frameworks: &str, expected: &[(&str, &[u64])]) {
    let instance = Instance::up();
    train(&instance, 0, "run", frameworks);
    for (name, steps) in expected {
        let csv = instance.muster(&["curves", "train", name, "--csv"]).ok().stdout;
        let rows = csv.lines().skip(1).map(|row| row.split(',').collect::<Vec<_>>());
        let found: Vec<String> = rows.map(|cells| cells[2..4].join(" ")).collect();
        let steps: Vec<String> = steps.iter().map(|step| format!("step {step}")).collect();
        assert_eq!(found, steps, "{name}");
    }
}

#[test]
#[ignore = "long: Trainer and both packages of Lightning"]
fn trainer_and_lightning_give_training_and_validation_their_true_steps() {
    let every_step: Vec<u64> = (1..=60).collect();
    check(
        "trainer lightning.pytorch pytorch_lightning",
        &[
            ("loss", EVERY_TENTH),
            ("eval_loss", EPOCH_ENDS),
            ("lightning/loss", &every_step),
            ("lightning/quiet", &[30, 60]),
            ("lightning/val_loss", EPOCH_ENDS),
            ("pytorch_lightning/val_loss", EPOCH_ENDS),
        ],
    );
}

#[test]
#[ignore = "long: Keras"]
fn keras_gives_its_true_steps_and_its_evaluation_stays_apart() {
    check("keras", &[("loss", EVERY_TENTH), ("val_mae", EPOCH_ENDS)]);
}

#[test]
#[ignore = "long: Trainer with two ranks"]
fn a_rank_that_cannot_see_the_best_model_of_trainer_is_found() {
    for (folder, is_found) in [("$RANK", true), ("shared", false)] {
        let instance = Instance::up();
        train(&instance, 1, folder, "trainer");
        let description = instance.muster(&["describe", "train"]).ok().stdout;
        assert_eq!(description.contains("SeparateFolders"), is_found, "{description}");
    }
}
