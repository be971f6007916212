//! The examples and the callbacks, with the real frameworks.

use std::process::Stdio;

use muster_tests::{Instance, Job, script_path, until};
use rustix::process::Signal;
use serde_json::json;

use super::storage::Nodes;
use super::{JOB, Training, contains, outcome, send_signal};

pub(super) fn example(name: &str) -> String {
    format!("{}/../examples/checkpoints/{name}", env!("CARGO_MANIFEST_DIR"))
}

fn with_frameworks(job: Job) -> Job {
    job.each_template(|template| {
        template["metadata"]["annotations"] =
            json!({"muster.dev/packages": "lightning, torchdata, accelerate, transformers, keras"});
    })
}

fn kill_second_rank(instance: &Instance) {
    let logs = instance.wait_for_logs(JOB, "starts at step", 2);
    let pid = logs.split("rank 1 (pid ").nth(1).and_then(|rest| rest.split(')').next());
    send_signal(pid.expect("it has printed its pid"), Signal::KILL);
}

#[test]
#[ignore = "verify: needs torch"]
fn after_a_kill_the_loss_of_ddp_goes_on_exactly_from_the_committed_step() {
    let instance = Instance::up();
    // On a new machine, the download can take longer than a wait may.
    instance.muster(&["env", "build", "pytorch/pytorch:latest"]).ok();
    let job = Job::new(
        JOB,
        0,
        &[
            "python",
            &example("train.py"),
            "--steps=9999999",
            "--save-every=9999999",
            "--print-every=10",
        ],
    )
    .image("pytorch/pytorch:latest")
    .with("/spec/nprocPerNode", "2".into())
    .with("/metadata/annotations", json!({"muster.dev/launcher": "agent"}));

    let training = Training::submit(&instance, job);
    until("it steps", || training.listing()["generations"][0]["lastStep"].as_u64());
    let step = training.save();
    let later = format!("step {}: loss ", step / 10 * 10 + 20);
    let loss = || {
        // Wait for the following line, to be sure that the wanted line is complete.
        let logs = instance.wait_for_logs(JOB, &format!("step {}: ", step / 10 * 10 + 30), 1);
        logs.lines()
            .find_map(|line| Some(line.split_once(&later)?.1.to_owned()))
            .expect("it was printed")
    };

    let before = loss();
    kill_second_rank(&instance);
    instance.wait_for_logs(JOB, &format!("starts at step {}\n", step + 1), 2);
    assert_eq!(loss(), before);
}

#[test]
#[ignore = "long: checkpoints of four frameworks"]
fn the_other_examples_save_when_they_are_asked_and_resume_after_a_kill() {
    for (launcher, script) in [
        ("torchrun", "sharded.py"),
        ("python", "with_keras.py"),
        ("python", "with_lightning.py"),
        ("python", "with_transformers.py"),
    ] {
        let instance = Instance::up();
        let job = Job::new(JOB, 1, &[launcher, &example(script)]).image("pytorch/pytorch:latest");
        let job = with_frameworks(job.with("/spec/nprocPerNode", "1".into()));
        let training = Training::submit(&instance, job);
        until("it steps", || training.listing()["generations"][0]["lastStep"].as_u64());
        let step = training.save();
        assert!(training.listing()["checkpoints"][0]["bytes"].as_u64() > Some(1000));
        kill_second_rank(&instance);
        until("it steps again", || training.listing()["generations"][1]["lastStep"].as_u64());
        contains(
            &instance.wait_for_logs(JOB, "starts at step", 2),
            &format!("starts at step {}\n", step + 1),
        );
        assert!(training.save() > step);
        instance.muster(&["checkpoints", "verify", JOB]).ok();
    }
}

#[test]
#[ignore = "long: torch.distributed.checkpoint on the nodes' own disks"]
fn torch_distributed_checkpoint_resumes_from_the_disks_of_two_nodes() {
    let nodes = Nodes::start(2);
    let script = format!(
        "mkdir -p $MUSTER_NODE && cd $MUSTER_NODE && exec torchrun '{}'",
        example("sharded.py")
    );
    let job = Job::shell(JOB, 1, &script)
        .image("pytorch/pytorch:latest")
        .with("/spec/nprocPerNode", "1".into());
    let training = nodes.submit(job.env("MUSTER_CHECKPOINT_UPLOAD", "../storage"));
    until("it steps", || training.listing()["generations"][0]["lastStep"].as_u64());
    let step = training.save_until("uploaded");
    std::fs::rename(training.folder(), nodes.path("lost")).expect("it exists");
    kill_second_rank(&nodes.instance);
    nodes.instance.wait_for_logs(JOB, &format!("starts at step {}\n", step + 1), 2);
}

/// Runs `callbacks.py`, which first resumes from each checkpoint of each save mode. Its training in
/// the job then saves on request, loses a rank, is suspended, and loads its best model at the end.
fn check_callback(framework: &str, ranks: usize) {
    let instance = Instance::up();
    let job = Job::new(JOB, 0, &["python", &script_path("callbacks.py"), framework])
        .image("pytorch/pytorch:latest")
        .with("/spec/nprocPerNode", ranks.to_string().into())
        .with("/metadata/annotations", json!({"muster.dev/launcher": "agent"}))
        .each_template(|template| template["spec"]["terminationGracePeriodSeconds"] = 200.into());
    let training = Training::submit(&instance, with_frameworks(job));
    let request_while_paused = |generation: usize, verb: &str| {
        instance.wait_for_logs(JOB, &format!("pauses in generation {generation}"), ranks);
        let requests = training.listing()["requested"].as_u64();
        let mut command = instance.command(&[verb, JOB]);
        let pending =
            command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it runs");
        until("a checkpoint is requested", || {
            (training.listing()["requested"].as_u64() > requests).then_some(())
        });
        training.set_marker(&format!("release-{generation}"));
        outcome(pending).ok();
        until("the generation has ended", || {
            let entry = &training.listing()["generations"][generation - 1];
            if entry["end"].is_null() { None } else { entry["savedStep"].as_u64() }
        })
    };

    let requested = request_while_paused(1, "checkpoint");
    assert!(requested >= 6, "step {requested} precedes the request");
    instance.wait_for_logs(JOB, &format!("resumes from step {requested}."), ranks);
    let suspended = request_while_paused(2, "suspend");
    assert!(suspended >= 10, "step {suspended} precedes the suspension");
    instance.wait_for_phase(JOB, "Suspended");
    instance.muster(&["resume", JOB]).ok();
    instance.wait_for_logs(JOB, &format!("resumes from step {suspended}."), ranks);
    instance.wait_for_logs(JOB, "ends with the weights of an undisturbed run", ranks);
    instance.wait_for_phase(JOB, "Succeeded");

    let steps = training.committed_steps();
    assert_eq!((steps.first(), steps.last()), (Some(&4), Some(&20)), "{steps:?}");
    assert_eq!(training.listing()["checkpoints"][0]["pins"], json!(["best"]));
    instance.muster(&["checkpoints", "verify", JOB]).ok();

    // The scripts have neither a logger nor a progress bar, so only the callback reports this.
    let monitor = match framework {
        "lightning" => "loss",
        "keras" => "val_loss",
        _ => return,
    };
    until("the monitored metric is a curve", || {
        let curves = instance.muster(&["curves", JOB, "--csv"]).stdout;
        curves.contains(&format!(",{monitor},step,20,")).then_some(())
    });
}

#[test]
#[ignore = "long: the callback for Hugging Face's Trainer"]
fn the_transformers_callback_resumes_exactly_in_every_save_mode() {
    check_callback("transformers", 1);
    check_callback("transformers", 2);
}

#[test]
#[ignore = "long: the callback for Lightning"]
fn the_lightning_callback_resumes_exactly_in_every_save_mode() {
    check_callback("lightning", 1);
    check_callback("lightning", 2);
}

#[test]
#[ignore = "long: the best model on the disks of two nodes"]
fn every_rank_loads_the_best_model_on_nodes_that_share_nothing() {
    for framework in ["transformers", "lightning"] {
        let nodes = Nodes::start(2);
        let job = Job::new(JOB, 1, &["python", &script_path("callbacks.py"), framework, "nodes"])
            .image("pytorch/pytorch:latest")
            .with("/spec/nprocPerNode", "1".into())
            .with("/metadata/annotations", json!({"muster.dev/launcher": "agent"}));
        nodes.submit(with_frameworks(job));

        // Only a first generation that has ended with the right weights leads to these lines.
        nodes.instance.wait_for_logs(JOB, "has the best weights after the move", 2);
        nodes.instance.wait_for_logs(JOB, "fails without the best weights", 2);
        nodes.instance.wait_for_phase(JOB, "Succeeded");
    }
}

#[test]
#[ignore = "long: the callback for Keras"]
fn the_keras_callback_resumes_exactly_in_every_save_mode() {
    check_callback("keras", 1);
    check_callback("keras", 2);
}
