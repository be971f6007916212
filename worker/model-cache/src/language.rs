//! Chooses the server for a model of transformers.

use muster_model::ContainerSpec;

use crate::inspect::Transformers;
use crate::server::option;

/// The name under which the image map has vLLM's environment.
pub const VLLM_IMAGE: &str = "muster.dev/servers/vllm";
/// The major version of CUDA that the vLLM of the built-in rule was built for.
pub(crate) const VLLM_CUDA: u32 = 13;
/// The options that only vLLM takes, one on each line.
const VLLM_OPTIONS: &str = include_str!("../../../python/muster_serving/vllm_options.txt");

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Engine {
    Vllm,
    /// `transformers serve`, which generates text.
    Transformers,
    /// Muster's own server, for all other tasks.
    BuiltIn,
}

impl Engine {
    pub(crate) fn choose(model: &Transformers, container: &ContainerSpec, has_vllm: bool) -> Self {
        let generates = match option(container, "--task") {
            None | Some("auto") => {
                let pools = model.has_modules || option(container, "--runner") == Some("pooling");
                model.is_decoder && !pools
            }
            Some(task) => ["text_generation", "generate"].contains(&task),
        };

        // vLLM also makes the embeddings and scores of a decoder.
        if has_vllm && model.is_decoder && option(container, "--backend") != Some("huggingface") {
            Self::Vllm
        } else if generates && model.is_decoder {
            Self::Transformers
        } else {
            Self::BuiltIn
        }
    }
}

/// Returns an argument that no other server than vLLM can honour.
pub(crate) fn argument_for_vllm(container: &ContainerSpec) -> Option<String> {
    if option(container, "--backend") == Some("vllm") {
        return Some("--backend=vllm".into());
    }
    container.args.iter().find_map(|word| {
        let name = word.strip_prefix("--")?.split(['=', '.']).next()?.replace('_', "-");
        VLLM_OPTIONS.lines().any(|line| line == name).then(|| format!("--{name}"))
    })
}

/// Whether the user's arguments name a file below `mount`, such as a chat template.
pub(crate) fn names_file_in(container: &ContainerSpec, mount: &str) -> bool {
    let mut previous = "";
    for word in &container.args {
        let is_model = previous == "--model_dir" || word.starts_with("--model_dir=");
        if !is_model && word.contains(mount) {
            return true;
        }
        previous = word;
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    fn container(args: &str) -> ContainerSpec {
        let args = args.split_whitespace().map(str::to_owned).collect();
        ContainerSpec { args, ..ContainerSpec::default() }
    }

    #[test]
    fn the_task_and_the_gpu_choose_the_engine() {
        let decoder = Transformers { is_decoder: true, ..Transformers::default() };
        let embedder = Transformers { is_decoder: true, has_modules: true, ..Default::default() };
        let encoder = Transformers::default();
        let cases = [
            (&decoder, "", false, Engine::Transformers),
            (&decoder, "", true, Engine::Vllm),
            (&decoder, "--backend=huggingface", true, Engine::Transformers),
            (&decoder, "--task text_embedding", false, Engine::BuiltIn),
            (&decoder, "--runner=pooling", false, Engine::BuiltIn),
            (&embedder, "", false, Engine::BuiltIn),
            (&embedder, "--task=text_generation", false, Engine::Transformers),
            (&encoder, "", true, Engine::BuiltIn),
        ];
        for (model, args, has_gpu, engine) in cases {
            assert_eq!(Engine::choose(model, &container(args), has_gpu), engine, "{args}");
        }
    }

    #[test]
    fn the_mount_is_needed_only_for_the_files_that_arguments_name() {
        let names_file = |args| names_file_in(&container(args), "/mnt/models");
        assert!(!names_file("--model_dir=/mnt/models --model_dir /mnt/models/a --dtype half"));
        assert!(names_file("--model_dir=/mnt/models --chat-template=/mnt/models/chat.jinja"));
        assert!(names_file("--lora-modules sql=/mnt/models/sql"));
    }
}
