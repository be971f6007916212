//! Reads the folders that transformers, sentence-transformers, timm and PEFT save.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use muster_blobs::Hasher;
use muster_model::StorageUri;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Inspection, Libraries};

const CONFIG: &str = "config.json";
const ADAPTER_CONFIG: &str = "adapter_config.json";
const BASE_WEIGHTS: &str = "muster_base.json";
const MODULES: &str = "modules.json";
const WEIGHTS: [&str; 4] = [
    "model.safetensors",
    "model.safetensors.index.json",
    "pytorch_model.bin",
    "pytorch_model.bin.index.json",
];
/// A configuration may list tens of thousands of labels.
const MAX_JSON_BYTES: u64 = 16 << 20;

const DECODER_ENDINGS: [&str; 3] = ["CausalLM", "LMHeadModel", "ConditionalGeneration"];

/// The hub's oldest models had no owner, and adapters still name them so. By the start of a name.
const LATER_OWNERS: [(&str, &str); 8] = [
    ("albert-", "albert"),
    ("bert-", "google-bert"),
    ("distil", "distilbert"),
    ("gpt2", "openai-community"),
    ("roberta-", "FacebookAI"),
    ("t5-", "google-t5"),
    ("xlm-", "FacebookAI"),
    ("xlnet-", "xlnet"),
];

/// What decides which server runs a model of transformers.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Transformers {
    /// Whether its architecture continues a text.
    pub(crate) is_decoder: bool,
    /// Whether sentence-transformers saved it, which makes embeddings or scores of any model.
    pub(crate) has_modules: bool,
    /// The folder of an adapter's base model.
    pub(crate) base: Option<PathBuf>,
    pub(crate) base_weights: Option<BaseWeights>,
}

/// The weights that an adapter was trained on, as `muster.trl` records them.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BaseWeights {
    files: Vec<String>,
    /// The digest of the files, one after the other.
    sha256: String,
}

impl BaseWeights {
    pub(crate) fn check(&self, folder: &Path) -> io::Result<()> {
        let mut hasher = Hasher::default();
        for path in self.files.iter().map(|name| folder.join(name)) {
            let Some(file) = muster_disk::optional(&path, File::open(&path))? else { break };
            hasher.update_from(file, |_| {})?;
        }
        if hasher.finish().digits() == self.sha256 {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "its weights have changed since the adapter was trained on them; restore them, or \
             serve a copy of the adapter without {BASE_WEIGHTS}"
        )))
    }
}

impl Inspection {
    /// Completes an adapter with the model that `base_model` names.
    pub(crate) fn set_base(&mut self, base: Self) {
        let own = &mut self.libraries.transformers;
        own.is_decoder &= base.libraries.transformers.is_decoder;
        own.has_modules |= base.libraries.transformers.has_modules;
        own.base = Some(base.path);
    }
}

/// Whether a file marks its folder as a model. Only one file of a folder does.
pub(super) fn is_marker(file: &Path) -> bool {
    let Some(folder) = file.parent() else { return false };
    let read = |name: &str| read_json(&folder.join(name)).unwrap_or_default();

    // timm writes `pretrained_cfg` in place of `model_type`.
    let config = read(CONFIG);
    if config["model_type"].is_string() || config["pretrained_cfg"].is_object() {
        return file.ends_with(CONFIG);
    }
    if read(ADAPTER_CONFIG)["peft_type"].is_string() {
        return file.ends_with(ADAPTER_CONFIG);
    }
    file.ends_with(MODULES) && read(MODULES)[0]["type"].is_string()
}

pub(super) fn libraries(marker: &Path) -> io::Result<Libraries> {
    // An adapter or a pipeline of modules may have no configuration of its own.
    let file = marker.with_file_name(CONFIG);
    let config = muster_disk::optional(&file, read_json(&file))?.unwrap_or_default();
    let architecture = config["architectures"][0].as_str().unwrap_or_default();
    let mut found = Libraries::default();
    let model = &mut found.transformers;
    model.is_decoder = config["is_encoder_decoder"] != true && is_decoder(architecture);
    model.has_modules = marker.with_file_name(MODULES).is_file();

    let adapter = marker.with_file_name(ADAPTER_CONFIG);
    if !adapter.is_file() {
        return Ok(found);
    }
    let adapter = read_json(&adapter)?;
    let adapts_decoder = match adapter["task_type"].as_str() {
        Some(task) => task == "CAUSAL_LM",
        None => adapter["auto_mapping"]["base_model_class"].as_str().is_none_or(is_decoder),
    };
    if WEIGHTS.iter().any(|name| marker.with_file_name(name).is_file()) {
        // As in transformers, the base model beside an adapter replaces the one that it names.
        model.is_decoder &= adapts_decoder;
    } else {
        model.is_decoder = adapts_decoder && !model.has_modules;
        let file = marker.with_file_name(BASE_WEIGHTS);
        let weights = read_json(&file).and_then(|json| Ok(serde_json::from_value(json)?));
        model.base_weights = muster_disk::optional(&file, weights)?;
        found.base_model = Some(base_address(&adapter)?);
    }
    Ok(found)
}

fn is_decoder(architecture: &str) -> bool {
    DECODER_ENDINGS.iter().any(|ending| architecture.ends_with(ending))
}

fn read_json(file: &Path) -> io::Result<Value> {
    let mut text = String::new();
    File::open(file)?.take(MAX_JSON_BYTES).read_to_string(&mut text)?;

    // Python writes these numbers, which JSON lacks.
    let text = text.replace(" Infinity", " 0").replace(" -Infinity", " 0").replace(" NaN", " 0");
    serde_json::from_str(&text).map_err(|error| {
        let name = file.file_name().unwrap_or_default().display();
        io::Error::other(format!("{name} is not JSON: {error}"))
    })
}

/// Returns the address of the model that an adapter was trained on.
fn base_address(adapter: &Value) -> io::Result<String> {
    let name = adapter["base_model_name_or_path"].as_str().unwrap_or_default();
    if name.starts_with('/') {
        return Ok(snapshot_address(name).unwrap_or_else(|| format!("file://{name}")));
    }

    let later_owner = LATER_OWNERS.iter().find(|(start, _)| name.starts_with(start));
    let repository = match later_owner {
        Some((_, owner)) if !name.contains('/') => format!("{owner}/{name}"),
        _ => name.to_owned(),
    };
    let address = match adapter["revision"].as_str() {
        Some(revision) => format!("hf://{repository}:{revision}"),
        None => format!("hf://{repository}"),
    };
    // An address may have a path in a repository, but transformers reads such a name as a folder.
    let is_folder = name.starts_with('.') || name.matches('/').count() > 1;
    if is_folder || StorageUri::parse(&address).is_err() {
        return Err(io::Error::other(format!(
            "the adapter's base model {name:?} cannot be located; set base_model_name_or_path in \
             {ADAPTER_CONFIG} to OWNER/MODEL or to an absolute path, or save the base model into \
             the adapter's folder"
        )));
    }
    Ok(address)
}

/// Translates a folder in the hub's cache, which only the machine that trained the adapter has.
fn snapshot_address(path: &str) -> Option<String> {
    let (_, inside) = path.trim_end_matches('/').split_once("/models--")?;
    let (repository, commit) = inside.split_once("/snapshots/")?;
    let (owner, model) = repository.split_once("--")?;
    (!commit.contains('/')).then(|| format!("hf://{owner}/{model}:{commit}"))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::json;

    use super::*;
    use crate::inspect::inspect;

    const LLAMA: &str = r#"{"architectures": ["LlamaForCausalLM"], "model_type": "llama"}"#;

    fn inspected(files: &[(&str, &str)]) -> Inspection {
        let root = tempfile::tempdir().unwrap();
        for (name, content) in files {
            fs::write(root.path().join(name), content).unwrap();
        }
        inspect(root.path(), None).unwrap()
    }

    #[test]
    fn the_folders_of_each_library_are_recognized() {
        let labelled = json!({"id2label": "x".repeat(100_000), "model_type": "vit"}).to_string();
        let timm = r#"{"architecture": "resnet18", "pretrained_cfg": {}}"#;
        for config in [labelled.as_str(), timm] {
            assert!(!inspected(&[(CONFIG, config)]).libraries.transformers.is_decoder);
        }

        let mamba = r#"{"architectures": ["Mamba2ForCausalLM"], "model_type": "m", "a": Infinity}"#;
        assert!(inspected(&[(CONFIG, mamba)]).libraries.transformers.is_decoder);

        let modules = (MODULES, r#"[{"type": "sentence_transformers.models.Transformer"}]"#);
        assert!(inspected(&[modules]).libraries.transformers.has_modules);
        assert!(inspected(&[modules, (CONFIG, LLAMA)]).libraries.transformers.has_modules);
    }

    #[test]
    fn an_adapter_generates_text_only_if_it_was_trained_to() {
        for (task, is_decoder) in [("CAUSAL_LM", true), ("SEQ_CLS", false)] {
            let config =
                json!({"peft_type": "LORA", "task_type": task, "base_model_name_or_path": "a/b"});
            let config = config.to_string();

            let mut adapter = inspected(&[(ADAPTER_CONFIG, &config)]);
            assert_eq!(adapter.libraries.base_model.as_deref(), Some("hf://a/b"));
            adapter.set_base(inspected(&[(CONFIG, LLAMA)]));
            assert_eq!(adapter.libraries.transformers.is_decoder, is_decoder);

            let whole = inspected(&[(ADAPTER_CONFIG, &config), (CONFIG, LLAMA), (WEIGHTS[0], "")]);
            assert_eq!(whole.libraries.base_model, None);
            assert_eq!(whole.libraries.transformers.is_decoder, is_decoder);
        }
    }

    #[test]
    fn the_name_of_a_base_model_becomes_an_address_or_is_refused() {
        let address = |name: &str| base_address(&json!({"base_model_name_or_path": name}));
        assert_eq!(address("gpt2").unwrap(), "hf://openai-community/gpt2");
        assert_eq!(address("distilbert/distilgpt2").unwrap(), "hf://distilbert/distilgpt2");
        assert_eq!(address("/data/base").unwrap(), "file:///data/base");
        assert_eq!(address("/hub/models--a--b/snapshots/12ab/").unwrap(), "hf://a/b:12ab");
        let tagged = json!({"base_model_name_or_path": "a/b", "revision": "v2"});
        assert_eq!(base_address(&tagged).unwrap(), "hf://a/b:v2");

        for name in ["", "base", "./base", "out/run/base"] {
            let error = address(name).unwrap_err().to_string();
            assert!(error.contains("set base_model_name_or_path"), "{error}");
        }
    }

    #[test]
    fn a_damaged_configuration_is_not_a_missing_one() {
        let folder = tempfile::tempdir().unwrap();
        let marker = folder.path().join(MODULES);
        std::fs::write(&marker, "[]").unwrap();
        std::fs::write(folder.path().join(CONFIG), "{").unwrap();

        let error = libraries(&marker).err().unwrap().to_string();
        assert!(error.contains("config.json is not JSON"), "{error}");
    }
}
