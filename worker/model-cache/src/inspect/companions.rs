//! The files that a model needs besides its own.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _};
use std::path::{Component, Path, PathBuf};

use muster_pickles::{Modules, ends};

use super::libraries::{REQUIREMENTS_FILE, protobuf_field};
use super::{classify, inspect};
use crate::format::Format;

/// The beginning of an entry of `TensorProto.external_data` that names a file: its key.
const LOCATION_KEY: &[u8] = b"\x0a\x08location";
const LOCATION_VALUE_FIELD: u64 = 2;
const MAX_LOCATION_BYTES: u64 = 4096;

/// Returns the files that a model needs and does not contain, by the paths that they must have
/// beside it: a pickle's modules and requirements, and the external data of ONNX. A module may also
/// be in `project`, where the training has imported it from.
///
/// # Errors
/// If the model cannot be read.
pub fn companions(model: &Path, project: &Path) -> io::Result<BTreeMap<PathBuf, PathBuf>> {
    let (format, file) = if model.is_file() {
        (classify(model), model.to_owned())
    } else if let Ok(found) = inspect(model, None) {
        (Some(found.format), found.path)
    } else {
        // The node says what is wrong with the folder, for the format that was asked for.
        return Ok(BTreeMap::new());
    };

    let folder = file.parent().unwrap_or(&file);
    let mut found = BTreeMap::new();
    match format {
        Some(Format::Sklearn) => {
            found = Modules::of(&ends(&file)?, &[folder, project]).own_files();
            found.insert(REQUIREMENTS_FILE.into(), folder.join(REQUIREMENTS_FILE));
        }
        Some(Format::Onnx) => {
            for name in external_data(&file)? {
                found.insert(name.clone(), folder.join(name));
            }
        }
        _ => {}
    }

    found.retain(|_, path| path.is_file() && !path.starts_with(model));
    Ok(found)
}

/// Returns the files that hold the tensors of an ONNX model. Tensors occur in many places of a
/// graph, so this looks for the entries themselves.
fn external_data(model: &Path) -> io::Result<Vec<PathBuf>> {
    let mut file = BufReader::new(File::open(model)?);
    let mut names = Vec::new();
    while file.skip_until(LOCATION_KEY[0])? > 0 {
        // An entry may reach beyond the buffer, so that rules it out only if it differs.
        let key = &LOCATION_KEY[1..];
        if file.buffer().iter().zip(key).any(|(found, wanted)| found != wanted) {
            continue;
        }

        let mut entry = Vec::new();
        file.by_ref().take(MAX_LOCATION_BYTES).read_to_end(&mut entry)?;
        file.seek_relative(-i64::try_from(entry.len()).map_err(io::Error::other)?)?;
        let value =
            entry.strip_prefix(key).and_then(|rest| protobuf_field(rest, LOCATION_VALUE_FIELD));
        if let Some(value) = value {
            names.extend(relative_path(&String::from_utf8_lossy(value)));
        }
    }
    names.sort();
    names.dedup();
    Ok(names)
}

/// Like ONNX Runtime, accepts only paths below the model's folder.
fn relative_path(text: &str) -> Option<PathBuf> {
    let path: PathBuf =
        Path::new(text).components().filter(|part| *part != Component::CurDir).collect();
    let is_below = path.components().all(|part| matches!(part, Component::Normal(_)));
    (is_below && path.file_name().is_some()).then_some(path)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn names(model: &Path, project: &Path) -> Vec<String> {
        let found = companions(model, project).unwrap();
        found.keys().map(|name| name.display().to_string()).collect()
    }

    #[test]
    fn the_external_data_of_onnx_is_found_at_any_offset_but_only_below_its_folder() {
        let root = tempfile::tempdir().unwrap();
        let folder = root.path().join("out");
        fs::create_dir(&folder).unwrap();
        for name in ["out/net.data", "out/other.data", "private"] {
            fs::write(root.path().join(name), "").unwrap();
        }

        let entry =
            |name: &str| [LOCATION_KEY, &[0x12, name.len() as u8], name.as_bytes()].concat();
        let model = folder.join("net.onnx");
        for offset in 8170..8200 {
            let parts = [vec![0; offset], entry("./net.data"), entry("../private"), entry(".")];
            fs::write(&model, parts.concat()).unwrap();
            assert_eq!(names(&model, root.path()), ["net.data"], "{offset}");
        }
    }

    #[test]
    fn of_a_package_only_the_python_files_are_taken() {
        let project = tempfile::tempdir().unwrap();
        for name in
            ["a.py", "sub/b.py", "rows.csv", "key.json", ".old/c.py", "env/pyvenv.cfg", "env/d.py"]
        {
            let path = project.path().join("data").join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }

        let model = project.path().join("model.pkl");
        fs::write(&model, "cdata.a\nf\nq\0").unwrap();
        assert_eq!(names(&model, project.path()), ["data/a.py", "data/sub/b.py"]);
    }

    #[test]
    fn a_pickle_gets_its_modules_from_its_folder_and_from_the_project() {
        let project = tempfile::tempdir().unwrap();
        let folder = project.path().join("out");
        fs::create_dir(&folder).unwrap();
        for (name, text) in [
            ("out/model.pkl", "cnear\nf\nq\0"),
            ("out/near.py", "import far"),
            ("out/requirements.txt", ""),
            ("far.py", ""),
            ("train.py", ""),
        ] {
            fs::write(project.path().join(name), text).unwrap();
        }

        let of_file = names(&folder.join("model.pkl"), project.path());
        assert_eq!(of_file, ["far.py", "near.py", "requirements.txt"]);
        assert_eq!(names(&folder, project.path()), ["far.py"]);
    }
}
