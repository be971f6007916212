//! Chooses the server for a model of transformers.

use muster_model::ContainerSpec;

use crate::inspect::Transformers;
use crate::server::option;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Engine {
    Vllm,
    /// `transformers serve`, which generates text.
    Transformers,
    /// Muster's own server, for all other tasks.
    BuiltIn,
}

impl Engine {
    pub(crate) fn choose(model: &Transformers, container: &ContainerSpec, has_gpu: bool) -> Self {
        let generates = match option(container, "--task") {
            None | Some("auto") => {
                let pools = model.has_modules || option(container, "--runner") == Some("pooling");
                model.is_decoder && !pools
            }
            Some(task) => ["text_generation", "generate"].contains(&task),
        };

        // vLLM also makes the embeddings and scores of a decoder.
        if has_gpu && model.is_decoder && option(container, "--backend") != Some("huggingface") {
            Self::Vllm
        } else if generates && model.is_decoder {
            Self::Transformers
        } else {
            Self::BuiltIn
        }
    }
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
