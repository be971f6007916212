//! `muster examples`: provides the `examples` folder to users without a checkout.

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::{fs, io};

use clap::Args;
use serde_json::json;

use crate::args::{Format, Output};
use crate::exit::Failure;
use crate::output::{line, print_message, print_value};

/// `muster examples`
#[derive(Debug, Args)]
pub(crate) struct Examples {
    /// The directory to write the examples to, which must not exist yet.
    #[arg(value_name = "DIR")]
    pub(crate) directory: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) output: Output,
}

/// The files of the folder `examples`, compiled in.
macro_rules! files {
    ($($path:literal),* $(,)?) => {
        &[$(($path, include_str!(concat!("../../../../examples/", $path)))),*]
    };
}

const FILES: &[(&str, &str)] = files![
    "checkpoints/kubernetes.yaml",
    "checkpoints/restartable.py",
    "checkpoints/sharded.py",
    "checkpoints/train.py",
    "checkpoints/with_keras.py",
    "checkpoints/with_lightning.py",
    "checkpoints/with_transformers.py",
    "experiments/architecture.py",
    "experiments/collector.py",
    "experiments/collector.yaml",
    "experiments/darts.yaml",
    "experiments/enas.yaml",
    "experiments/experiment.yaml",
    "experiments/pbt.yaml",
    "experiments/regression.py",
    "experiments/train.py",
    "fine-tuning/chat.jsonl",
    "fine-tuning/pipeline.py",
    "fine-tuning/tune.yaml",
    "jaxjob/jaxjob.yaml",
    "jaxjob/train.py",
    "job/job.yaml",
    "mpijob/mpijob.yaml",
    "mpijob/pi.py",
    "mxjob/mxjob.yaml",
    "mxjob/register.py",
    "paddlejob/paddlejob.yaml",
    "paddlejob/train.py",
    "pipelines/distributed.py",
    "pipelines/distributed.yaml",
    "pipelines/log_to_mlflow.py",
    "pipelines/log_to_mlflow.yaml",
    "pipelines/preprocess_train.py",
    "pipelines/preprocess_train.yaml",
    "pipelines/train_evaluate.py",
    "pipelines/train_evaluate.yaml",
    "pod/pod.yaml",
    "pytorch-ddp/pytorchjob.yaml",
    "queues/speech.yaml",
    "queues/teams.yaml",
    "queues/vision.yaml",
    "ray/pi.py",
    "ray/rayjob.yaml",
    "serving/iris.py",
    "serving/predictor.py",
    "serving/train_points.py",
    "tfjob/cluster.py",
    "tfjob/strategy.yaml",
    "tfjob/tfjob.yaml",
    "tfjob/train.py",
    "torchft/groups.yaml",
    "torchft/train.py",
    "tour/digits.py",
    "tour/tour.ipynb",
    "train.py",
    "trainjob/all_reduce.py",
    "trainjob/trainjob.yaml",
    "unmodified/train.py",
    "volumes/job.yaml",
    "xgboostjob/train.py",
    "xgboostjob/xgboostjob.yaml",
];

/// The example that the command suggests running.
const SUGGESTED_EXAMPLE: &str = "train.py";

pub(super) fn run(args: &Examples) -> Result<ExitCode, Failure> {
    let folder = args.directory.as_deref();
    if let Some(folder) = folder {
        write(folder).map_err(|error| {
            let hint = match error.kind() {
                io::ErrorKind::AlreadyExists => "; name a directory that does not exist yet",
                _ => "",
            };
            io::Error::other(format!("{}: {error}{hint}", folder.display()))
        })?;
    }
    let shown = folder.unwrap_or(Path::new(""));
    let paths = FILES.iter().map(|(path, _)| shown.join(path).display().to_string());
    match args.output.output {
        format @ (Format::Json | Format::Yaml) => {
            print_value(&json!(paths.collect::<Vec<_>>()), format)?;
        }
        _ if folder.is_some() && io::stdout().is_terminal() => {
            print_message(format!(
                "wrote all examples to {} ({} files)",
                shown.display(),
                FILES.len()
            ));
        }
        _ => paths.for_each(line),
    }
    match folder {
        Some(folder) => print_message(format!(
            "to try one: muster run -- python {}",
            folder.join(SUGGESTED_EXAMPLE).display()
        )),
        None => print_message("write them to a directory: muster examples DIR"),
    }
    Ok(ExitCode::SUCCESS)
}

/// Writes all files to a new directory, or nothing.
fn write(folder: &Path) -> io::Result<()> {
    fs::create_dir(folder)?;
    let written = FILES.iter().try_for_each(|(path, text)| {
        let file = folder.join(path);
        fs::create_dir_all(file.parent().unwrap_or(folder))?;
        fs::write(file, text)
    });
    if written.is_err() {
        // Report the write error, and not a failure to clean up.
        let _ = fs::remove_dir_all(folder);
    }
    written
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lists the files under a directory recursively, except for Python's caches.
    fn files(folder: &Path) -> Vec<std::path::PathBuf> {
        let entries = fs::read_dir(folder).expect("a directory").map(|entry| entry.unwrap().path());
        let sources = entries.filter(|path| !path.ends_with("__pycache__"));
        sources.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
    }

    #[test]
    fn every_example_is_written_to_a_new_directory_only() {
        let temporary = tempfile::tempdir().expect("room");
        let folder = temporary.path().join("examples");
        write(&folder).expect("room");
        let original = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples");
        let originals = files(&original);
        assert_eq!(files(&folder).len(), originals.len());
        for path in originals {
            let copy = folder.join(path.strip_prefix(&original).expect("it is in there"));
            assert_eq!(fs::read(copy).ok(), fs::read(&path).ok(), "{}", path.display());
        }
        let refused = write(&folder).expect_err("it exists");
        assert_eq!(refused.kind(), io::ErrorKind::AlreadyExists);
        assert!(folder.join(SUGGESTED_EXAMPLE).exists());
    }
}
