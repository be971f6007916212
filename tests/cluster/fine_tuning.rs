//! The SDK's built-in trainer with the real torchtune, and the example in
//! docs/guides/fine-tuning.md.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use muster_tests::{Instance, Outcome, script_path};
use serde_json::json;

use crate::kubernetes::clients;
use crate::tour::shell;

pub(crate) const TRL_IMAGE: &str = "muster.dev/trainers/trl";
/// The ids of Qwen's special tokens are fixed in torchtune.
const QWEN_VOCABULARY: &str = "151936";

/// Returns the interpreter of an image's environment.
pub(crate) fn python_of(instance: &Instance, image: &str) -> PathBuf {
    Path::new(instance.muster(&["env", "build", image]).ok().stdout.trim()).join("bin/python")
}

#[test]
#[ignore = "long: installs torchtune and TRL"]
fn torchtune_trains_with_the_recipe_and_the_paths_that_muster_adds() {
    let instance = Instance::up();
    let folder = tempfile::tempdir().expect("a directory");
    let mut save = Command::new(python_of(&instance, TRL_IMAGE));
    save.arg(script_path("tiny_language_model.py")).arg(folder.path().join("base"));
    Outcome::of(save.arg(QWEN_VOCABULARY).output().expect("Python runs")).ok();
    let rows = "{\"input\": \"a\", \"output\": \"b\"}\n".repeat(4);
    fs::write(folder.path().join("rows.jsonl"), rows).unwrap();

    // The SDK's arguments for LoRA, and those that shrink the model.
    let arguments = format!(
        "dtype=fp32 epochs=1 model.lora_rank=4 model.lora_attn_modules=[q_proj,v_proj] \
         dataset=torchtune.datasets.instruct_dataset dataset.source=json \
         dataset.data_files=/workspace/dataset/rows.jsonl device=cpu \
         gradient_accumulation_steps=1 model._component_=torchtune.models.qwen2.lora_qwen2 \
         model.vocab_size={QWEN_VOCABULARY} model.num_layers=2 model.num_heads=2 \
         model.num_kv_heads=2 model.embed_dim=32 model.intermediate_dim=64 model.max_seq_len=128"
    );
    let job = json!({
        "apiVersion": "trainer.kubeflow.org/v1alpha1", "kind": "TrainJob",
        "metadata": {"name": "tune"},
        "spec": {
            "runtimeRef": {"name": "torchtune-qwen2.5-1.5b"},
            "initializer": {
                "model": {"storageUri": "file://base"},
                "dataset": {"storageUri": "file://rows.jsonl"},
            },
            "trainer": {
                "command": ["tune", "run"],
                "args": arguments.split(' ').collect::<Vec<_>>(),
                "env": [{"name": "HF_HUB_OFFLINE", "value": "1"}],
                "resourcesPerNode": {"limits": {"nvidia.com/gpu": 0}},
            },
        },
    });
    let manifest = folder.path().join("job.json");
    fs::write(&manifest, job.to_string()).unwrap();

    let output = instance.muster(&["run", manifest.to_str().unwrap()]).ok().stdout;
    let adapter = "saved to /workspace/output/epoch_0/adapter_model.safetensors";
    assert!(output.contains("1|2|Loss: ") && output.contains(adapter), "{output}");
}

#[test]
#[ignore = "long: downloads a language model, and trains it twice"]
fn the_pipeline_serves_a_better_adapter_and_keeps_it_against_a_worse_one() {
    const CHAT: &str = "import sys, openai
client = openai.OpenAI(base_url=sys.argv[1] + '/openai/v1', api_key='none')
messages = [{'role': 'user', 'content': 'Where is the gym?'}]
reply = client.chat.completions.create(model='chat', messages=messages, temperature=0, max_tokens=8)
print(reply.choices[0].message.content)";
    let Some(clients) = clients("model-clients") else { return };
    let instance = Instance::up();
    let guide = include_str!("../../docs/guides/fine-tuning.md");
    let (_, rest) = guide.split_once("```sh\nTOKEN=").expect("the guide has the commands");
    let (commands, _) = rest.split_once("\n```").expect("the block ends");
    let commands = commands.replace("http://127.0.0.1:7450", &instance.server());
    shell(&instance, &format!("muster examples files; cd files/fine-tuning; TOKEN={commands}"));

    let again = "muster pipeline run pipeline.py -p data=$PWD/chat.jsonl -p steps=2";
    let output = shell(&instance, &format!("cd files/fine-tuning; {again}"));
    assert!(output.contains("and the version in production has"), "{output}");
    let versions = instance.muster(&["model", "list", "-o", "json"]).ok().json();
    assert_eq!(versions["items"].as_array().map(Vec::len), Some(1), "{versions:#}");

    let service = instance.muster(&["get", "isvc", "chat", "-o", "json"]).ok().json();
    let mut chat = Command::new(clients.join("python"));
    chat.args(["-c", CHAT, service["status"]["url"].as_str().expect("a URL")]);
    let answer = Outcome::of(chat.output().expect("Python runs")).ok().stdout;
    assert!(answer.starts_with("Ahoy!"), "{answer}");
}

#[test]
#[ignore = "long: installs TRL"]
fn a_training_resumes_with_its_base_model_anywhere_but_not_with_other_weights() {
    let python = python_of(&Instance::new(), TRL_IMAGE);
    let folder = tempfile::tempdir().expect("a directory");
    let run = |command: &mut Command| {
        command.env("PYTHONPATH", Path::new(env!("CARGO_MANIFEST_DIR")).join("../python"));
        command.env("HF_HUB_OFFLINE", "1").current_dir(folder.path());
        Outcome::of(command.output().expect("Python runs"))
    };
    let train = |arguments: &[&str]| {
        let mut command = Command::new(&python);
        command.args(["-B", "-m", "muster.trl", "--dataset_name=chat.jsonl"]);
        run(command.args(arguments))
    };
    let chat = include_str!("../../examples/fine-tuning/chat.jsonl");
    fs::write(folder.path().join("chat.jsonl"), chat).expect("room");
    run(Command::new(&python).arg(script_path("tiny_language_model.py")).arg("base")).ok();
    train(&[
        "--model_name_or_path=base",
        "--max_steps=2",
        "--checkpoint_dir=first",
        "--eos_token=!",
    ])
    .ok();
    let settings = fs::read(folder.path().join("first/step-00000002/model/generation_config.json"));
    let settings: serde_json::Value = serde_json::from_slice(&settings.unwrap()).unwrap();
    assert_eq!(settings["eos_token_id"], json!([0, 256]), "the result ends at the new token too");
    let recorded =
        "grep $(sha256sum <base/model.safetensors | cut -c-64) first/*/model/muster_base.json";
    run(Command::new("sh").args(["-c", recorded])).ok();
    let checkpoint = "--resume_from_checkpoint=first/step-00000002/trainer/checkpoint-2";
    let resume = || train(&["--model_name_or_path=moved", "--max_steps=3", checkpoint]);

    fs::rename(folder.path().join("base"), folder.path().join("moved")).expect("it exists");
    resume().ok();

    let file = folder.path().join("moved/model.safetensors");
    let mut weights = fs::read(&file).expect("it exists");
    *weights.last_mut().expect("it is not empty") ^= 1;
    fs::write(&file, weights).expect("room");
    let errors = resume().stderr;
    assert!(errors.contains("InputError: the base model has changed"), "{errors}");
}

#[test]
#[ignore = "long: installs TRL"]
fn the_check_names_a_short_length_and_a_row_that_cannot_be_rendered() {
    let python = python_of(&Instance::new(), TRL_IMAGE);
    let folder = tempfile::tempdir().expect("a directory");
    let run = |command: &mut Command| {
        command.env("PYTHONPATH", Path::new(env!("CARGO_MANIFEST_DIR")).join("../python"));
        command.env("HF_HUB_OFFLINE", "1").current_dir(folder.path());
        Outcome::of(command.output().expect("Python runs"))
    };
    let check = |rows: &str, length: &str| {
        fs::write(folder.path().join("rows.jsonl"), rows).expect("room");
        let mut command = Command::new(&python);
        command.args(["-B", "-m", "muster.trl", "--check_only", "--model_name_or_path=base"]);
        run(command.args(["--dataset_name=rows.jsonl", "--max_length", length]))
    };
    run(Command::new(&python).arg(script_path("tiny_language_model.py")).arg("base")).ok();

    // The tokenizer has a token for each byte.
    let row = json!({"prompt": "abcd", "completion": "e"}).to_string();
    check(&row, "5").ok();
    let errors = check(&row, "4").stderr;
    assert!(errors.contains("--max_length=4 cuts off the answer in every row"), "{errors}");

    let template = "{% for message in messages %}{{ message.role + message.content }}{% endfor %}";
    fs::write(folder.path().join("base/chat_template.jinja"), template).expect("room");
    let call = json!({"role": "assistant", "tool_calls": [{"name": "find"}]});
    let row = json!({"messages": [{"role": "user", "content": "a"}, call]}).to_string();
    let errors = check(&row, "100").stderr;
    assert!(errors.contains("row 1 cannot be rendered"), "{errors}");
}
