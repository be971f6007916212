//! Compares the weights in the files of a version with those of a checkpoint.

use std::collections::BTreeSet;
use std::path::Path;

use muster_outputs::weights::is_weights;

/// The Trainer's arguments, which have the extension of weights and name the folder they are in.
const TRAINER_ARGUMENTS: &str = "training_args.bin";

/// Whether there are weights among files with these paths and digests, and all of them have one of
/// the `known` digests. One is not enough: a shard with frozen layers is in every checkpoint.
pub(super) fn are_among<'a>(
    files: impl Iterator<Item = (&'a Path, String)>,
    known: &BTreeSet<String>,
) -> bool {
    let mut weights = files.filter(|(path, _)| holds_weights(path)).peekable();
    weights.peek().is_some() && weights.all(|(_, digest)| known.contains(&digest))
}

fn holds_weights(path: &Path) -> bool {
    is_weights(path) && !path.ends_with(TRAINER_ARGUMENTS)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn are_the_best(files: &[(&str, &str)]) -> bool {
        let known = ["best", "frozen", "config"].map(str::to_owned).into();
        let files = files.iter().map(|(path, digest)| (Path::new(*path), (*digest).to_owned()));
        are_among(files, &known)
    }

    #[test]
    fn files_belong_to_a_checkpoint_only_if_it_has_all_their_weights() {
        let saved = [("model.safetensors", "best"), ("training_args.bin", "a"), ("log.json", "b")];
        assert!(are_the_best(&saved));
        assert!(!are_the_best(&[("model.safetensors", "last"), ("config.json", "config")]));
        assert!(!are_the_best(&[("1.safetensors", "frozen"), ("2.safetensors", "last")]));
        assert!(!are_the_best(&[("model.onnx", "last"), ("config.json", "config")]));
    }
}
