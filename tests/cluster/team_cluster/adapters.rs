//! A member serves a LoRA adapter whose base model only the nodes have.

use std::path::Path;
use std::process::Command;

use muster_tests::{Instance, Outcome, TeamCluster};
use serde_json::{Value, json};

use super::run;
use crate::language_models::SERVER_IMAGE;

const BASE_MODEL: &str = "/tmp/base-model";
/// Saves a small model and an adapter, and prints the adapted model's embedding of "a b".
const TRAINING: &str = r#"
import hashlib, json, sys, peft, sentence_transformers, torch, transformers
torch.manual_seed(0)
words = "[PAD] [UNK] [CLS] [SEP] [MASK] a b".split()
config = transformers.BertConfig(
    vocab_size=7, hidden_size=12, intermediate_size=8, num_hidden_layers=1, initializer_range=0.5)
transformers.BertModel(config).save_pretrained("bare")
transformers.BertTokenizer({word: i for i, word in enumerate(words)}).save_pretrained("bare")
model = sentence_transformers.SentenceTransformer("bare")
model.save("base", create_model_card=False)
adapted = peft.get_peft_model(model.transformers_model, peft.LoraConfig(init_lora_weights=False))
adapted.peft_config["default"].base_model_name_or_path = sys.argv[1]
adapted.save_pretrained("adapter", save_embedding_layers=False)
digest = hashlib.sha256(open("base/model.safetensors", "rb").read()).hexdigest()
with open("adapter/muster_base.json", "w") as file:
    json.dump({"files": ["model.safetensors"], "sha256": digest}, file)
print(json.dumps(model.encode("a b").tolist()))
"#;

fn numbers(list: &Value) -> Vec<f64> {
    serde_json::from_value(list.clone()).expect("a list of numbers")
}

fn copy(from: &Path, to: &Path) {
    for command in
        [Command::new("cp").arg("-r").arg(from), Command::new("chmod").args(["-R", "a+rX"])]
    {
        Outcome::of(command.arg(to).output().expect("it runs")).ok();
    }
}

#[test]
#[ignore = "long: installs sentence-transformers, and needs root"]
fn an_adapter_answers_openais_embeddings_with_its_base_model() {
    let environment = Instance::new().muster(&["env", "build", SERVER_IMAGE]).ok().stdout;
    let Some(cluster) = TeamCluster::up() else { return };
    let folder = tempfile::tempdir().expect("a directory");
    let mut training = Command::new(Path::new(environment.trim()).join("bin/python"));
    training.args(["-c", TRAINING, BASE_MODEL]).current_dir(folder.path());
    training.env("HF_HUB_OFFLINE", "1");
    let expected = numbers(&Outcome::of(training.output().expect("Python runs")).ok().json());

    let body = json!({"model": "adapter", "input": "a b"});
    let project = cluster.write("body.json", &body.to_string());
    copy(&folder.path().join("adapter"), &project.with_file_name("adapter"));
    for node in TeamCluster::NODES {
        copy(&folder.path().join("base"), &cluster.path(node, BASE_MODEL));
    }

    let served = run(&cluster, "serve adapter -o json").json();
    let example = served["curl"].as_str().expect("a command");
    let (curl, _) = example.split_once("/v1/models/").expect("it calls the model");
    let answer = cluster.shell(&format!("{curl}/openai/v1/embeddings -d @body.json")).ok().json();

    let embedding = numbers(&answer["data"][0]["embedding"]);
    assert_eq!(embedding.len(), expected.len());
    for (value, wanted) in embedding.iter().zip(&expected) {
        assert!((value - wanted).abs() < 1e-5, "{embedding:?} is not {expected:?}");
    }
}
