//! Models of transformers, sentence-transformers, timm and PEFT answer as their libraries do.

use std::path::Path;
use std::process::Command;

use muster_tests::{Instance, Outcome, cache, script_path};

/// The image whose environment has the server's libraries.
pub(crate) const SERVER_IMAGE: &str = "muster.dev/servers/huggingface";

/// Runs a script in the server's environment, as a client of `instance`.
fn compare(instance: &Instance, name: &str, arguments: &[&str]) {
    let environment = instance.muster(&["env", "build", SERVER_IMAGE]).ok().stdout;
    let folder = tempfile::tempdir().expect("a directory");
    let client = instance.command(&[]);

    let mut script = Command::new(Path::new(environment.trim()).join("bin/python"));
    script.arg(script_path(name)).args(arguments).current_dir(folder.path());
    script.envs(client.get_envs().filter_map(|(name, value)| Some((name, value?))));
    script.env("PYTHONPATH", concat!(env!("CARGO_MANIFEST_DIR"), "/../python"));
    script.env("HF_HUB_DISABLE_TELEMETRY", "1");
    if std::env::var_os("HF_HOME").is_none() {
        script.env("HF_HOME", cache().join("huggingface"));
    }
    Outcome::of(script.output().expect("Python runs")).ok();
}

#[test]
#[ignore = "long: downloads ten models"]
fn every_task_answers_as_its_library_or_as_kserve_does() {
    compare(&Instance::up(), "transformers_models.py", &[]);
}

#[test]
#[ignore = "long: downloads four models"]
fn served_models_and_adapters_answer_as_their_libraries_do() {
    let muster = muster_tests::muster_binary().display().to_string();
    let cases =
        ["embeddings", "reranker", "classifier", "resnet18", "adapters", "generating_adapter"];
    compare(
        &Instance::up(),
        "transformers_models.py",
        &[&["--muster", muster.as_str()], cases.as_slice()].concat(),
    );
}

#[test]
#[ignore = "long: installs transformers"]
fn each_field_of_openais_api_is_obeyed_or_refused() {
    compare(&Instance::up(), "openai_fields.py", &[]);
}
