//! Finds the model among a folder's files, and the libraries that saved it. Nothing is unpickled.

mod choice;
mod companions;
mod libraries;
pub(crate) mod onnx;
mod transformers;

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, BufReader, ErrorKind, Read as _};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::format::Format;
use choice::{Candidate, choose};
pub use companions::companions;
pub(crate) use libraries::Libraries;
use muster_pickles::find;
pub(crate) use transformers::{BaseWeights, Transformers};

const MAX_DEPTH: usize = 4;
const MAX_ENTRIES: usize = 10_000;
const MAX_NAMES_SHOWN: usize = 8;
const SNIFFED_BYTES: u64 = 1 << 16;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Inspection {
    pub(crate) format: Format,
    /// The file or folder that the server loads.
    pub(crate) path: PathBuf,
    pub(crate) libraries: Libraries,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("it holds {found}, but {wanted}{advice}")]
    NoModel { found: String, wanted: String, advice: String },
    #[error("it holds no file; put the model there, or correct the address")]
    Empty,
    #[error(
        "it holds several models ({0}); name one of them in the address, or combine them in a \
         predictor: muster serve predictor.py FOLDER"
    )]
    Ambiguous(String),
}

pub(crate) fn inspect(root: &Path, wanted: Option<Format>) -> Result<Inspection, Error> {
    if wanted == Some(Format::Python) {
        // The user's code knows which files it needs.
        let libraries = Libraries::of(Format::Python, root)?;
        return Ok(Inspection { format: Format::Python, path: root.to_owned(), libraries });
    }

    let files = walk(root)?;
    let recognize =
        |file: &PathBuf| Some(Candidate { format: classify(file)?, file: file.clone() });
    let all: Vec<Candidate> = files.iter().filter_map(recognize).collect();
    let of_format = |format: Option<Format>| -> Vec<Candidate> {
        let fits = |found: &&Candidate| format.is_none_or(|format| found.format == format);
        all.iter().filter(fits).cloned().collect()
    };
    let mut candidates = of_format(wanted);
    if candidates.is_empty() && matches!(wanted, Some(Format::Xgboost | Format::LightGbm)) {
        // Their scikit-learn estimators are often pickled.
        candidates = of_format(Some(Format::Sklearn));
    }

    if let (Some(format), [file], []) = (wanted, files.as_slice(), all.as_slice())
        && file.extension().is_none()
    {
        // The artifact of a pipeline has no ending.
        candidates.push(Candidate { format, file: file.clone() });
    }

    if candidates.is_empty() {
        return Err(no_model(root, &files, wanted, &all));
    }

    let best = choose(&candidates, wanted.is_some())
        .map_err(|models| Error::Ambiguous(names(root, &models)))?;
    let libraries = Libraries::of(best.format, &best.file)?;
    Ok(Inspection { format: best.format, path: best.path().to_owned(), libraries })
}

/// Lists the files that are not hidden, those near the root first.
fn walk(root: &Path) -> io::Result<Vec<PathBuf>> {
    if fs::metadata(root)?.is_file() {
        return Ok(vec![root.to_owned()]);
    }
    let mut pending = VecDeque::from([(root.to_owned(), 1)]);
    let mut files = Vec::new();
    let mut seen = 0;
    while let Some((folder, depth)) = pending.pop_front() {
        let entries = match fs::read_dir(&folder) {
            Ok(entries) => entries,
            // A volume may have folders such as `lost+found`, and a job may be deleting others.
            Err(error)
                if depth > 1
                    && matches!(
                        error.kind(),
                        ErrorKind::PermissionDenied | ErrorKind::NotFound
                    ) =>
            {
                continue;
            }
            Err(error) => return Err(muster_disk::unreadable(&folder, error)),
        };
        let is_shown = |entry: &fs::DirEntry| !entry.file_name().to_string_lossy().starts_with('.');
        let entries = entries.flatten().filter(is_shown).take(MAX_ENTRIES - seen);
        let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
        seen += paths.len();
        paths.sort();
        for path in paths {
            if path.is_file() {
                files.push(path);
            } else if depth < MAX_DEPTH && path.is_dir() {
                pending.push_back((path, depth + 1));
            }
        }
    }
    Ok(files)
}

fn classify(file: &Path) -> Option<Format> {
    let name = file.file_name()?.to_str()?;
    let head = || {
        let mut head = Vec::new();
        File::open(file).and_then(|file| file.take(SNIFFED_BYTES).read_to_end(&mut head)).ok()?;
        Some(head)
    };

    match name {
        "MLmodel" => return Some(Format::Mlflow),
        "saved_model.pb" => return Some(Format::TensorFlow),
        "explainer.dill" => return Some(Format::Alibi),
        "config.json" | "adapter_config.json" | "modules.json" => {
            return transformers::is_marker(file).then_some(Format::HuggingFace);
        }
        _ => {}
    }

    let ending = without_compression(name).rsplit_once('.').map_or("", |(_, ending)| ending);
    match ending {
        "joblib" | "pkl" | "pickle" | "sav" => Some(Format::Sklearn),
        "onnx" => Some(Format::Onnx),
        "ubj" | "xgb" => Some(Format::Xgboost),
        "pt2" | "pt" | "pth" | "ts" | "torchscript" => has_program(file).then_some(Format::PyTorch),
        "" | "bst" | "json" | "txt" | "model" | "lgb" => {
            let head = head()?;
            let start = &head[..head.len().min(64)];
            if start.starts_with(b"tree\n") || start.starts_with(b"tree\r\n") {
                Some(Format::LightGbm)
            } else if ending == "bst"
                || start.starts_with(b"{") && find(start, b"learner").is_some()
            {
                Some(Format::Xgboost)
            } else if start.starts_with(b"PK") {
                has_program(file).then_some(Format::PyTorch)
            } else {
                matches!(start, [0x80, 2..=5, ..]).then_some(Format::Sklearn)
            }
        }
        _ => None,
    }
}

fn without_compression(name: &str) -> &str {
    let plain = [".gz", ".z", ".xz", ".bz2", ".lz4"].iter().find_map(|end| name.strip_suffix(end));
    plain.unwrap_or(name)
}

/// Whether a file of torch holds the model's code, and not only its weights.
fn has_program(file: &Path) -> bool {
    let archive =
        File::open(file).ok().and_then(|file| zip::ZipArchive::new(BufReader::new(file)).ok());
    let markers = ["constants.pkl", "archive_format", "serialized_exported_program.json"];
    archive.is_some_and(|archive| {
        archive
            .file_names()
            .flatten()
            .any(|name| markers.iter().any(|marker| name.ends_with(marker)))
    })
}

fn names(root: &Path, files: &[PathBuf]) -> String {
    let name = |file: &PathBuf| {
        let inside = if file != root { file.strip_prefix(root).ok() } else { None };
        inside.map_or(file.file_name().unwrap_or_default(), Path::as_os_str).display().to_string()
    };
    let shown = files.iter().take(MAX_NAMES_SHOWN).map(name).collect::<Vec<_>>().join(", ");
    if files.len() > MAX_NAMES_SHOWN {
        return format!("{shown} and {} more", files.len() - MAX_NAMES_SHOWN);
    }
    shown
}

fn no_model(root: &Path, files: &[PathBuf], wanted: Option<Format>, others: &[Candidate]) -> Error {
    if files.is_empty() {
        return Error::Empty;
    }

    let has = |endings: &[&str]| {
        let mut found = files.iter().filter_map(|file| file.extension()?.to_str());
        found.any(|ending| endings.contains(&ending))
    };
    let advice = if let Some(other) = others.first() {
        format!(". It looks like a model of the format {}", other.format.name())
    } else if has(&["mar"]) {
        ". A TorchServe archive needs a ServingRuntime with TorchServe's image".to_owned()
    } else if has(&["pt", "pth", "ckpt", "safetensors", "distcp"]) {
        ". Weights do not include a model's code. Load them in a Python file with load() and \
         predict(), and run `muster serve predictor.py WEIGHTS`, or use torch.export.save()"
            .to_owned()
    } else if has(&["py"]) {
        ". For a Python file with load() and predict(), name that file, or the format python"
            .to_owned()
    } else if has(&["keras", "h5"]) {
        ". Write a SavedModel with model.export()".to_owned()
    } else {
        ". For another library, write a Python file with load() and predict(), and run `muster \
         serve predictor.py MODEL`"
            .to_owned()
    };
    let wanted = match wanted {
        Some(format) => format!("the format {} needs {}", format.name(), format.layout()),
        None => {
            "no model of scikit-learn, XGBoost, LightGBM, ONNX, TensorFlow, PyTorch, MLflow or \
                 transformers"
                .to_owned()
        }
    };
    Error::NoModel { found: names(root, files), wanted, advice }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choose(files: &[(&str, &str)], format: Option<Format>) -> String {
        let root = tempfile::tempdir().unwrap();
        for (name, content) in files {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
        match inspect(root.path(), format) {
            Ok(found) => {
                let path = found.path.strip_prefix(root.path()).unwrap();
                format!("{} {}", found.format.name(), path.display())
            }
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn the_model_is_found_among_other_files() {
        let versions = [("m/9/saved_model.pb", ""), ("m/10/saved_model.pb", "")];
        assert_eq!(choose(&versions, None), "tensorflow m/10");
        let pickles = [("labels.pkl", ""), ("model.joblib", ""), ("notes.txt", "x")];
        assert_eq!(choose(&pickles, None), "sklearn model.joblib");
        let logged = [("MLmodel", ""), ("model.pkl", "")];
        assert_eq!(choose(&logged, None), "mlflow ");
        assert_eq!(choose(&logged, Some(Format::Sklearn)), "sklearn model.pkl");
        assert_eq!(choose(&[("model.bst", "tree\nversion=v4")], None), "lightgbm model.bst");
        let json = [("metrics.json", "{}"), ("trees.json", r#"{"learner":{}}"#)];
        assert_eq!(choose(&json, Some(Format::Xgboost)), "xgboost trees.json");
        assert_eq!(choose(&[("output", "?")], Some(Format::Onnx)), "onnx output");
    }

    #[test]
    fn an_unknown_file_leads_to_a_predictor() {
        assert!(choose(&[("model.cbm", "CBM1")], None).contains("muster serve predictor.py"));
    }

    #[test]
    fn of_several_models_only_the_one_named_model_is_taken() {
        let trees = r#"{"learner":{}}"#;
        let beside = [("scaler.pkl", ""), ("model.json", trees)];
        assert_eq!(choose(&beside, None), "xgboost model.json");
        let parts = [("MLmodel", ""), ("data/model.pkl", ""), ("model.onnx", "")];
        assert_eq!(choose(&parts, None), "mlflow ");
        let explained = [("explainer.dill", ""), ("forest.pkl", "")];
        assert_eq!(choose(&explained, None), "sklearn forest.pkl");

        for files in [
            [("scaler.pkl", ""), ("trees.json", trees)],
            [("scaler.pkl", ""), ("out/model.json", trees)],
            [("model.pkl", ""), ("model.onnx", "")],
            [("model.scaler.pkl", ""), ("trees.json", trees)],
            [("scaler.pkl", ""), ("out/forest.pkl", "")],
        ] {
            let answer = choose(&files, None);
            assert!(answer.starts_with("it holds several models"), "{answer}");
            assert!(files.iter().all(|(name, _)| answer.contains(name)), "{answer}");
        }
        let deeper = [("final.pkl", ""), ("old/model.pkl", "")];
        assert_eq!(choose(&deeper, Some(Format::Sklearn)), "sklearn final.pkl");
    }

    #[test]
    fn earlier_models_in_subfolders_do_not_count() {
        assert_eq!(choose(&[("net.onnx", ""), ("old/a.onnx", "")], None), "onnx net.onnx");
        assert_eq!(choose(&[("fit.pkl", ""), ("old/fit.pkl", "")], None), "sklearn fit.pkl");
        assert_eq!(choose(&[("model.pkl", ""), ("model.v1.pkl", "")], None), "sklearn model.pkl");
    }

    #[test]
    fn a_wrong_layout_says_what_was_found_and_what_is_needed() {
        assert_eq!(
            choose(&[("net.onnx", "")], Some(Format::Sklearn)),
            "it holds net.onnx, but the format sklearn needs a file NAME.joblib, .pkl or .pickle. \
             It looks like a model of the format onnx"
        );
        assert!(choose(&[("a.pkl", ""), ("b.pkl", "")], None).contains("(a.pkl, b.pkl)"));
        for format in [None, Some(Format::Sklearn)] {
            assert_eq!(choose(&[], format), Error::Empty.to_string());
        }
        assert!(choose(&[("state.pt", "")], None).ends_with("use torch.export.save()"));
    }
}
