//! Recognizes the files from which a program may resume, and the program that a command runs.

use std::path::Path;

/// The annotation of a repetition that lists what its run has written outside the project. Each
/// line has a modification time in nanoseconds, a space and an absolute path.
pub const REPEATED_RESULTS: &str = "runs.muster.dev/results";

const EXTENSIONS: [&str; 8] =
    [".safetensors", ".pt", ".pth", ".pth.tar", ".ckpt", ".keras", ".h5", ".msgpack"];
/// No training resumes from these.
const EXPORT_EXTENSIONS: [&str; 2] = [".gguf", ".onnx"];
/// Prepared data often has this extension too.
const AMBIGUOUS_EXTENSION: &str = ".bin";
const WORDS: [&str; 4] = ["checkpoint", "ckpt", "model", "weights"];

/// Whether a file has one of the extensions that weights are saved with.
pub fn is_weights(path: &Path) -> bool {
    let path = path.to_string_lossy();
    path.ends_with(AMBIGUOUS_EXTENSION) || EXTENSIONS.iter().any(|it| path.ends_with(it))
}

/// Whether a file has the extension of a model that was converted for inference.
pub fn is_export(path: &Path) -> bool {
    EXPORT_EXTENSIONS.iter().any(|it| path.to_string_lossy().ends_with(it))
}

/// Whether the name of a file, or of one of its folders, suggests a model or a checkpoint.
pub fn may_hold_weights(path: &Path) -> bool {
    let path = path.to_string_lossy().to_lowercase();
    WORDS.iter().any(|word| path.contains(word)) || EXTENSIONS.iter().any(|it| path.ends_with(it))
}

/// Returns the names of the scripts and modules among the words of a command, or else that of its
/// first word.
pub fn programs_of<'w>(words: &[&'w str]) -> Vec<&'w str> {
    let mut programs = Vec::new();
    let mut previous = "";
    for &word in words {
        let extension = Path::new(word).extension();
        if previous == "-m" || extension.is_some_and(|it| it == "py" || it == "sh") {
            programs.push(word);
        }
        previous = word;
    }
    if programs.is_empty() {
        programs.extend(words.first().copied());
    }
    programs.into_iter().filter_map(|program| program.rsplit('/').next()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_binary_file_suggests_a_model_only_by_its_name() {
        assert!(is_weights(Path::new("train.bin")) && !may_hold_weights(Path::new("train.bin")));
        for name in ["pytorch_model.bin", "best.pth.tar", "Checkpoint-5/state.json"] {
            assert!(may_hold_weights(Path::new(name)), "{name}");
        }
    }

    #[test]
    fn the_programs_of_a_command_are_its_scripts_and_modules() {
        let launched = ["python", "-m", "launch", "src/fit.py", "--lr", "1"];
        assert_eq!(programs_of(&launched), ["launch", "fit.py"]);
        assert_eq!(programs_of(&["/usr/bin/make", "fit"]), ["make"]);
    }
}
