//! Measures the tokens per second of a LoRA fine-tune on two ranks: as a TrainJob of the runtime
//! `trl`, and with TRL's own script under `torchrun`.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use muster_benches::{Cluster, Samples, compare, describe_machine, is_measurement, rounds, timed};
use serde_json::json;

const MODEL: &str = "HuggingFaceTB/SmolLM2-135M-Instruct";
const ROWS: &str = include_str!("../../examples/fine-tuning/chat.jsonl");
const VARIABLES: [(&str, &str); 2] = [("OMP_NUM_THREADS", "1"), ("HF_HUB_DISABLE_TELEMETRY", "1")];

/// Returns the last value of a metric that the Trainer has printed, as in `'loss': '2.5'`.
fn metric(output: &Output, name: &str) -> f64 {
    let text = String::from_utf8_lossy(&output.stdout);
    let (_, rest) = text.rsplit_once(&format!("'{name}': '")).expect("the Trainer prints it");
    rest.split('\'').next().and_then(|value| value.parse().ok()).expect("a number")
}

/// Returns the time that a run has trained for each 1,000 tokens.
fn time_for_1000_tokens(command: &mut Command) -> Duration {
    let (_, output) = timed(command);
    let seconds = metric(&output, "train_runtime");
    Duration::from_secs_f64(1000.0 * seconds / metric(&output, "num_tokens"))
}

fn main() {
    println!("{}", describe_machine());
    let cluster = Cluster::start(1, "");
    let data = cluster.path().join("data");
    fs::create_dir(&data).expect("room for a directory");
    fs::write(data.join("train.jsonl"), ROWS).expect("room for a file");

    let steps = if is_measurement() { 20 } else { 1 };
    let arguments = format!(
        "--model_name_or_path {MODEL} --dataset_name {} --max_steps {steps} --use_peft \
         --lora_target_modules all-linear --per_device_train_batch_size 2 --learning_rate 2e-4 \
         --use_cpu --bf16 false --disable_tqdm true --save_strategy no --logging_steps {steps}",
        data.display()
    );
    let arguments: Vec<&str> = arguments.split(' ').collect();
    let variables = VARIABLES.map(|(name, value)| json!({"name": name, "value": value}));
    let job = json!({
        "apiVersion": "trainer.kubeflow.org/v1alpha1", "kind": "TrainJob",
        "metadata": {"name": "tune"},
        "spec": {
            "runtimeRef": {"name": "trl"},
            "trainer": {"numProcPerNode": 2, "args": arguments, "env": variables},
        },
    });
    let manifest = cluster.path().join("job.json");
    fs::write(&manifest, job.to_string()).expect("room for a file");
    let mut on_muster =
        cluster.muster(&["run", "--rm", "--workspace=shared", &manifest.to_string_lossy()]);
    // The job writes its checkpoints into the folder that it is submitted from.
    on_muster.current_dir(cluster.path());

    let (_, built) = timed(&mut cluster.muster(&["env", "build", "muster.dev/trainers/trl"]));
    let environment = String::from_utf8_lossy(&built.stdout);
    let mut bare = Command::new(Path::new(environment.trim()).join("bin/torchrun"));
    bare.args(["--standalone", "--nproc-per-node", "2", "-m", "trl.scripts.sft"]).args(&arguments);
    bare.envs(VARIABLES).current_dir(cluster.path());

    let mut ours = Samples::default();
    let mut theirs = Samples::default();
    for _ in 0..rounds(5) {
        ours.add(time_for_1000_tokens(&mut on_muster));
        theirs.add(time_for_1000_tokens(&mut bare));
    }
    compare("1,000 tokens", &ours, "torchrun", &theirs);
    let rates = [&ours, &theirs].map(|times| 1000.0 / times.median());
    println!("| tokens per second | {:.1} | torchrun: {:.1} | |", rates[0], rates[1]);
}
