//! Manifests from files and standard input.

use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};

use muster_model::ErrorCode;
use serde_json::Value;

use crate::exit::Failure;

/// The most that is read of a manifest. No coordinator accepts more than 1.5 MiB anyway.
const MAX_BYTES: u64 = 4 << 20;

/// The extensions of manifests in a directory.
const EXTENSIONS: [&str; 3] = ["yaml", "yml", "json"];

/// A manifest and its origin.
#[derive(Debug)]
pub(crate) struct Manifest {
    /// The file's name, for messages.
    pub(crate) name: String,
    pub(crate) bytes: Vec<u8>,
    /// The directory to which relative paths refer.
    pub(crate) directory: PathBuf,
    /// The uploaded copy of that directory, as `sha256:DIGEST`, for a private workspace.
    pub(crate) folder: Option<String>,
}

impl Manifest {
    /// Returns the manifest of one object that a command has generated.
    pub(crate) fn of(name: String, object: &Value, directory: PathBuf) -> Self {
        Self { name, bytes: object.to_string().into_bytes(), directory, folder: None }
    }

    /// Replaces the text with these documents.
    pub(crate) fn set_documents(&mut self, documents: &[Value]) {
        self.bytes = documents.iter().flat_map(|it| format!("{it}\n").into_bytes()).collect();
    }
}

pub(crate) fn has_manifest_extension(file: &Path) -> bool {
    let extension = file.extension().and_then(|extension| extension.to_str());
    extension.is_some_and(|extension| EXTENSIONS.contains(&extension))
}

/// Reads manifests from files, and from directories all `.yaml`, `.yml` and `.json` files, ordered
/// by name.
pub(crate) fn read_all(paths: &[PathBuf]) -> Result<Vec<Manifest>, Failure> {
    let mut manifests = Vec::new();
    for path in paths {
        if !path.is_dir() {
            manifests.push(read(path)?);
            continue;
        }

        let name = path.display();
        let fail = |error: std::io::Error| {
            Failure::refused(ErrorCode::UNREADABLE_MANIFEST, format!("{name}: {error}"))
        };
        let entries = fs::read_dir(path).map_err(fail)?;

        let mut found = Vec::new();
        for entry in entries {
            let file = entry.map_err(fail)?.path();
            if has_manifest_extension(&file) && file.is_file() {
                found.push(file);
            }
        }

        if found.is_empty() {
            let message = format!("the directory {name} has no .yaml, .yml or .json files");
            return Err(Failure::refused(ErrorCode::UNREADABLE_MANIFEST, message));
        }

        found.sort();
        for file in found {
            let manifest = read(&file)?;
            if !has_only_comments(&manifest.bytes) {
                manifests.push(manifest);
            }
        }
    }

    Ok(manifests)
}

/// Whether a file has nothing but comments.
fn has_only_comments(bytes: &[u8]) -> bool {
    let mut lines = bytes.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
    lines.all(|line| line.is_empty() || line.starts_with(b"#") || line == b"---")
}

/// Reads a manifest; `-` is standard input.
fn read(path: &Path) -> Result<Manifest, Failure> {
    let current_dir = std::env::current_dir()?;
    if path == Path::new("-") {
        let mut bytes = Vec::new();
        std::io::stdin().take(MAX_BYTES).read_to_end(&mut bytes)?;
        return Ok(Manifest {
            name: "standard input".into(),
            bytes,
            directory: current_dir,
            folder: None,
        });
    }

    let name = path.display().to_string();
    let fail = |error: std::io::Error| {
        Failure::refused(ErrorCode::UNREADABLE_MANIFEST, format!("{name}: {error}"))
    };
    let file = fs::File::open(path).map_err(fail)?;
    let size = file.metadata().map_err(fail)?.len();
    if size > MAX_BYTES {
        let message = format!(
            "{name} has {size} bytes; a manifest may have 1.5 MiB: keep data in a file that the \
             job reads, and name that file"
        );
        return Err(Failure::refused(ErrorCode::UNREADABLE_MANIFEST, message));
    }

    let mut bytes = Vec::new();
    file.take(MAX_BYTES).read_to_end(&mut bytes).map_err(fail)?;
    let absolute = fs::canonicalize(path).map_err(fail)?;
    let directory = absolute.parent().map_or(current_dir, Path::to_path_buf);
    Ok(Manifest { name, bytes, directory, folder: None })
}
