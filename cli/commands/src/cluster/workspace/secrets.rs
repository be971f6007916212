//! Keeps secrets out of a snapshot that the user has not asked for. Manifests often lie beside
//! those of Secrets.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use muster_folders::Additions;

use crate::cluster::folder;
use crate::exit::Failure;
use crate::files::has_manifest_extension;

/// Larger files are data: no coordinator accepts a manifest of this size.
const MAX_MANIFEST_BYTES: u64 = 4 << 20;

/// Leaves out the files that hold credentials or the manifest of a Secret. Returns a remark for the
/// summary if there are any.
pub(crate) fn withhold(
    directory: &Path,
    additions: &mut Additions,
) -> Result<Option<String>, Failure> {
    let all = folder::paths(directory, additions)?;
    additions.omits_credentials = true;
    let others: BTreeSet<PathBuf> = folder::paths(directory, additions)?.into_iter().collect();

    let mut names = Vec::new();
    for path in all {
        if !others.contains(&path) || is_secret_manifest(&directory.join(&path))? {
            names.push(path.display().to_string());
            additions.withheld.push(path);
        }
    }
    if names.is_empty() {
        return Ok(None);
    }
    names.sort();
    Ok(Some(format!("without {} (may hold secrets)", folder::first_names(&names))))
}

fn is_secret_manifest(file: &Path) -> Result<bool, Failure> {
    if !has_manifest_extension(file) {
        return Ok(false);
    }
    let metadata = fs::symlink_metadata(file)?;
    if !metadata.is_file() || metadata.len() > MAX_MANIFEST_BYTES {
        return Ok(false);
    }
    Ok(has_secret(&String::from_utf8_lossy(&fs::read(file)?)))
}

/// Compares words instead of parsing, so that templates and lists of objects count too.
fn has_secret(text: &str) -> bool {
    let words = text.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty());
    words.clone().zip(words.skip(1)).any(|pair| pair == ("kind", "Secret"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_found_in_yaml_and_json_but_not_in_a_reference() {
        assert!(has_secret("apiVersion: v1\nkind: Secret\nstringData: {a: {{ .b }}}"));
        assert!(has_secret(r#"{"items": [{"kind":"Secret"}]}"#));
        assert!(!has_secret("kind: Job\nenvFrom: [{secretRef: {name: Secret}}]"));
    }
}
