//! A member fine-tunes and serves a language model on nodes that share no files.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use muster_tests::{Instance, Net, Outcome, TeamCluster, script_path, until};
use serde_json::{Value, json};

use super::{apply, run};
use crate::fine_tuning::{TRL_IMAGE, python_of};
use crate::language_models::SERVER_IMAGE;

pub(super) const HUB_FOLDER: &str = "/tmp/hub";
const HUB_PORT: u16 = 8099;
const CHAT: &str = include_str!("../../../examples/fine-tuning/chat.jsonl");
const HELD_OUT_ROWS: usize = 4;
const STEPS: u64 = 60;
const MAX_TOKENS: u32 = 12;

pub(super) fn hub_address() -> String {
    format!("http://{}:{HUB_PORT}", Net::address(TeamCluster::NODES[0]))
}

/// Returns the folder of the hub's model `team/NAME`, as the test sees it.
fn hub_model(cluster: &TeamCluster, name: &str) -> PathBuf {
    let folder = cluster.path(TeamCluster::NODES[0], format!("{HUB_FOLDER}/team/{name}"));
    fs::create_dir_all(&folder).expect("root may");
    folder
}

pub(super) fn start_hub(cluster: &TeamCluster) {
    cluster.shell_on(TeamCluster::NODES[0], &format!("chmod -R a+rX {HUB_FOLDER}")).ok();
    let script = include_str!("../../scripts/model_hub.py");
    let command = json!(["python", "-c", script, HUB_FOLDER, HUB_PORT.to_string()]);
    let container = json!({"name": "hub", "image": "python", "command": command});
    let hub = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "hub"},
        "spec": {"containers": [container], "nodeSelector": {"kubernetes.io/hostname": "node-1"}},
    });
    apply(cluster, &hub);
    cluster.wait_for_logs("hub", "The hub is ready\n", 1);
}

fn start_hub_with_tiny_model(cluster: &TeamCluster, python: &Path) -> PathBuf {
    let model = hub_model(cluster, "tiny");
    let mut save = Command::new(python);
    save.arg(script_path("tiny_language_model.py")).arg(&model).env("HF_HUB_OFFLINE", "1");
    Outcome::of(save.output().expect("Python runs")).ok();
    start_hub(cluster);
    model
}

/// A job of the runtime `trl` on both nodes. `dataset` is a path in the member's folder.
pub(super) fn tuning(name: &str, model: &str, dataset: &str) -> Value {
    let endpoint = json!([{"name": "HF_ENDPOINT", "value": hub_address()}]);
    let spread = json!({"annotations": {"muster.dev/spread": "true"}});
    json!({
        "apiVersion": "trainer.kubeflow.org/v1alpha1", "kind": "TrainJob",
        "metadata": {"name": name},
        "spec": {
            "runtimeRef": {"name": "trl"},
            "initializer": {
                "model": {"storageUri": format!("hf://team/{model}"), "env": endpoint},
                "dataset": {"storageUri": format!("file://{dataset}")},
            },
            "trainer": {"numNodes": 2},
            "podTemplateOverrides": [{"targetJobs": [{"name": "node"}], "metadata": spread}],
        },
    })
}

fn submit(cluster: &TeamCluster, job: &Value) {
    cluster.write("job.json", &job.to_string());
    run(cluster, "run job.json --detach");
}

#[test]
#[ignore = "verify: needs root"]
fn a_model_is_downloaded_once_for_all_nodes_and_a_local_file_is_sent() {
    let Some(cluster) = TeamCluster::up() else { return };
    // Smaller models are not taken from other nodes.
    fs::write(hub_model(&cluster, "large").join("weights"), vec![0; 17 << 20]).unwrap();
    start_hub(&cluster);

    // The third job finds the second one's file in its claim.
    for (node, rows) in [("node-1", "first"), ("node-2", "second"), ("node-2", "third")] {
        let file = cluster.write(&format!("data/{rows}.txt"), rows);
        let mut job = tuning(node, "large", "data");
        let script = "echo read $(cat /workspace/dataset/*) $(wc -c < /workspace/model/weights)";
        job["spec"]["trainer"] = json!({"image": "busybox", "command": ["sh", "-ec", script]});
        job["spec"]["podTemplateOverrides"] = json!([{
            "targetJobs": [{"name": "dataset-initializer"}, {"name": "model-initializer"}],
            "spec": {"nodeSelector": {"kubernetes.io/hostname": node}},
        }]);
        cluster.write("job.json", &job.to_string());
        let output = run(&cluster, "run job.json").stdout;
        assert!(output.contains(&format!("read {rows} {}", 17 << 20)), "{output}");
        fs::remove_file(file).unwrap();
    }

    let requests = cluster.wait_for_logs("hub", "/resolve/main/weights", 1);
    assert_eq!(requests.matches("/resolve/main/weights").count(), 1, "{requests}");
}

/// Waits until rank 1 pauses and a checkpoint of the job is on both nodes, and kills that rank.
fn kill_a_rank_after_a_checkpoint(cluster: &TeamCluster, job: &str) {
    let logs = cluster.wait_for_logs(job, "rank 1 (pid ", 1);
    let (_, rest) = logs.split_once("rank 1 (pid ").unwrap();
    let (pid, _) = rest.split_once(')').unwrap();
    let pod = run(cluster, &format!("get pod {job}-node-0-1 -o json")).json();
    let node = TeamCluster::NODES[usize::from(pod["spec"]["nodeName"] == "node-2")];

    cluster.wait_for_logs(job, "rank 1 pauses", 1);
    until("a checkpoint is copied", || {
        run(cluster, &format!("checkpoints ls {job}")).stdout.contains("copied").then_some(())
    });
    cluster.shell_on(node, &format!("kill -9 {pid}")).ok();
}

/// Copies the model of a job's last checkpoint to the workstation.
fn fetch_adapter(cluster: &TeamCluster, job: &str) -> PathBuf {
    run(cluster, &format!("cp {job}:checkpoints ../{job}"));
    let find = format!("find /home/ada/{job} -type d -name model");
    cluster.path(TeamCluster::WORKSTATION, cluster.shell(&find).ok().stdout.trim())
}

/// Continues from a checkpoint of the Trainer, outside the cluster.
fn resume(python: &Path, checkpoint: &Path, model: &Path, dataset: &Path) -> Outcome {
    let folder = tempfile::tempdir().expect("a directory");
    let mut train = Command::new(python);
    train.args(["-B", "-m", "muster.trl", "--resume_from_checkpoint"]).arg(checkpoint);
    train.arg("--model_name_or_path").arg(model).arg("--dataset_name").arg(dataset);
    train.env("PYTHONPATH", Path::new(env!("CARGO_MANIFEST_DIR")).join("../python"));
    train.env("HF_HUB_OFFLINE", "1").current_dir(folder.path());
    Outcome::of(train.output().expect("Python runs"))
}

#[test]
#[ignore = "long: installs TRL and trains twice, and needs root"]
fn an_adapter_is_the_same_after_a_kill_and_is_served_as_peft_runs_it() {
    let python = python_of(&Instance::new(), TRL_IMAGE);
    let Some(cluster) = TeamCluster::up_with(&[TRL_IMAGE, SERVER_IMAGE], &[]) else { return };
    let base = start_hub_with_tiny_model(&cluster, &python);
    let rows: Vec<&str> = CHAT.lines().collect();
    let (held_out, training) = rows.split_at(HELD_OUT_ROWS);
    cluster.write("data/train.jsonl", &format!("\u{feff}{}\r\n", training.join("\r\n\r\n")));
    let test_file = cluster.write("data/test.jsonl", &held_out.join("\n"));
    cluster.write("pause.py", include_str!("../../scripts/trl_with_pause.py"));

    for name in ["calm", "killed"] {
        let mut job = tuning(name, "tiny", "data");
        let mut arguments = vec![
            format!("--max_steps={STEPS}"),
            "--per_device_train_batch_size=2".to_owned(),
            "--learning_rate=1e-2".to_owned(),
            "--lora_dropout=0.1".to_owned(),
        ];
        if name == "killed" {
            job["spec"]["trainer"]["command"] = json!(["torchrun", "pause.py"]);
            arguments.push("--save_strategy=steps".to_owned());
            arguments.push(format!("--save_steps={}", STEPS / 3));
        }
        job["spec"]["trainer"]["args"] = json!(arguments);
        job["spec"]["trainer"]["env"] = json!([{"name": "OMP_NUM_THREADS", "value": "1"}]);
        submit(&cluster, &job);
    }
    kill_a_rank_after_a_checkpoint(&cluster, "killed");
    cluster.wait_for_phase("calm", "Succeeded");
    cluster.wait_for_phase("killed", "Succeeded");

    let logs = run(&cluster, "logs killed").stdout;
    let (_, last_start) = logs.rsplit_once("starts at step ").unwrap();
    let resumed: u64 = last_start.lines().next().unwrap().parse().unwrap();
    assert!((2..STEPS).contains(&resumed), "{logs}");
    let adapters = ["calm", "killed"].map(|job| fetch_adapter(&cluster, job));
    let weights = |folder: &Path| fs::read(folder.join("adapter_model.safetensors")).unwrap();
    assert!(weights(&adapters[0]) == weights(&adapters[1]), "the adapters differ");

    let checkpoint = adapters[0].with_file_name(format!("trainer/checkpoint-{STEPS}"));
    let errors = resume(&python, &checkpoint, &base, &test_file).stderr;
    assert!(errors.contains("InputError: the training data has changed"), "{errors}");

    let mut reference = Command::new(python);
    reference.arg(script_path("peft_answers.py")).args([&base, &adapters[1], &test_file]);
    reference.arg(MAX_TOKENS.to_string()).env("HF_HUB_OFFLINE", "1");
    let expected = Outcome::of(reference.output().expect("Python runs")).ok().json();
    let loss = expected["loss"].as_f64().unwrap();
    assert!(loss < 0.8 * expected["base_loss"].as_f64().unwrap(), "{expected}");

    run(&cluster, "model add chat checkpoint://killed/model");
    let serve = format!("serve chat@1 --name chat -e HF_ENDPOINT={} -o json", hub_address());
    let served = run(&cluster, &serve).json();
    let (curl, _) = served["curl"].as_str().unwrap().split_once("/openai/").expect("it is a chat");
    for (row, answer) in held_out.iter().zip(expected["answers"].as_array().unwrap()) {
        let row: Value = serde_json::from_str(row).unwrap();
        let body = json!({
            "model": "chat", "messages": row["prompt"], "temperature": 0, "max_tokens": MAX_TOKENS,
        });
        cluster.write("body.json", &body.to_string());
        let reply = cluster.shell(&format!("{curl}/openai/v1/chat/completions -d @body.json"));
        assert_eq!(&reply.ok().json()["choices"][0]["message"]["content"], answer);
    }
}

#[test]
#[ignore = "long: installs TRL and waits for six restarts, and needs root"]
fn bad_input_is_named_before_a_gpu_is_held() {
    const TOKEN: &str = "hf_not_for_any_log";
    let python = python_of(&Instance::new(), TRL_IMAGE);
    let Some(cluster) = TeamCluster::up_with(&[TRL_IMAGE], &[]) else { return };
    start_hub_with_tiny_model(&cluster, &python);
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": {"name": "hub"},
        "stringData": {"ACCESS_TOKEN": TOKEN},
    });
    apply(&cluster, &secret);
    cluster.write("chat.jsonl", CHAT);
    cluster.write("broken.jsonl", "{\"text\": \"a\"}\n\n{\"text\": \n{\"txt\": \"b\"}\n");

    let cases = [
        ("gated", "chat.jsonl", ["hf://team/gated", "is restricted"]),
        ("tinny", "chat.jsonl", ["hf://team/tinny", "check the spelling"]),
        ("huge", "chat.jsonl", ["hf://team/huge", "free on the node's disk"]),
        ("tiny", "broken.jsonl", ["broken.jsonl", "line 3: not JSON"]),
    ];
    for (model, dataset, _) in cases {
        let mut job = tuning(model, model, dataset);
        job["spec"]["initializer"]["model"]["secretRef"] = json!({"name": "hub"});
        // No node has a GPU, so a job that asked for one would wait instead of failing.
        job["spec"]["trainer"]["resourcesPerNode"] = json!({"limits": {"nvidia.com/gpu": 1}});
        submit(&cluster, &job);
    }

    for (name, _, causes) in cases {
        cluster.wait_for_phase(name, "Failed");
        let description = run(&cluster, &format!("describe trainjob {name}")).stdout;
        assert!(causes.iter().all(|cause| description.contains(cause)), "{description}");
        let logs = cluster.muster(&["logs", name]).stdout;
        assert!(!description.contains(TOKEN) && !logs.contains(TOKEN));
    }
    assert!(run(&cluster, "logs tiny").stdout.contains("line 4: the column 'text' is missing"));
    for machine in TeamCluster::COORDINATOR..TeamCluster::WORKSTATION {
        assert!(!cluster.machines.log(machine).contains(TOKEN));
    }
}
