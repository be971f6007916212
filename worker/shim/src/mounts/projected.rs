//! Volumes of generated files, in the replica's directory, which only its owner may enter.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, OpenOptions, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Component, Path};

use muster_agent_core::launch::ProjectedFile;

/// Creates `root` and writes the files below it.
pub(super) fn write(root: &Path, files: &BTreeMap<String, ProjectedFile>) -> io::Result<()> {
    let create = |path: &Path| DirBuilder::new().recursive(true).mode(0o755).create(path);
    create(root)?;
    for (path, file) in files {
        let relative = Path::new(path);
        let is_plain = relative.components().all(|part| matches!(part, Component::Normal(_)));
        if !is_plain || relative.file_name().is_none() {
            let reason = format!("{path:?} is not the relative path of a file");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, reason));
        }
        let path = root.join(relative);
        path.parent().map_or(Ok(()), create)?;
        let mut new = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path)?;
        new.write_all(&file.content)?;
        fs::set_permissions(&path, Permissions::from_mode(file.mode & 0o777))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_stay_within_and_have_their_modes() {
        let folder = tempfile::tempdir().unwrap();
        let file = |mode| ProjectedFile { mode, content: b"x".to_vec() };
        let files =
            BTreeMap::from([("a/b".to_owned(), file(0o400)), ("c".to_owned(), file(0o644))]);
        let root = folder.path().join("v");
        write(&root, &files).unwrap();
        let mode = |path: &str| fs::metadata(root.join(path)).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode("a/b"), mode("c")), (0o400, 0o644));
        for bad in ["../x", "/x", "", "a/../../x"] {
            assert!(write(&folder.path().join("w"), &[(bad.to_owned(), file(0))].into()).is_err());
        }
    }
}
