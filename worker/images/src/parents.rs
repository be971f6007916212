//! Restores the attributes of parent directories that a layer uses but has no entry for.
//!
//! Overlayfs takes a directory's attributes from the highest layer that contains it. An archive
//! with `tmp/x` but no entry for `tmp/` would therefore make `/tmp` writable only by root. An extra
//! top layer that holds only directories corrects this.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use crate::layer::Layer;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Attributes {
    mode: u32,
    user: u32,
    group: u32,
}

/// Returns the directories that overlayfs would show with the wrong attributes, and their
/// ancestors, each with the correct attributes.
pub(crate) fn find_corrections(layers: &[Layer]) -> BTreeMap<PathBuf, Attributes> {
    let implied = layers.iter().flat_map(|layer| &layer.implied);
    let wrong = implied.filter(|path| {
        let visible = layers.iter().rev().find_map(|layer| attributes_in_layer(layer, path));
        declared_attributes(layers, path).is_some_and(|declared| Some(declared) != visible)
    });
    let mut found = BTreeMap::new();
    for path in wrong {
        for ancestor in path.ancestors() {
            let declared = declared_attributes(layers, ancestor);
            let visible =
                layers.iter().rev().find_map(|layer| attributes_in_layer(layer, ancestor));
            if let Some(attributes) = declared.or(visible) {
                found.insert(ancestor.to_owned(), attributes);
            }
        }
    }
    found
}

/// Returns the attributes from the highest layer that has an entry for the directory. Returns
/// `None` if no layer has one, or if a higher layer hides the directory.
fn declared_attributes(layers: &[Layer], path: &Path) -> Option<Attributes> {
    for layer in layers.iter().rev() {
        for part in path.ancestors() {
            let full_path = layer.files.join(part);
            match fs::symlink_metadata(&full_path) {
                // A whiteout or another kind of file replaces the directory.
                Ok(found) if !found.is_dir() => return None,
                _ => {}
            }
        }
        if !layer.implied.contains(path)
            && let Some(found) = attributes_in_layer(layer, path)
        {
            return Some(found);
        }
        let is_opaque = |part: &Path| {
            let names = ["trusted.overlay.opaque", "user.overlay.opaque"];
            let full_path = layer.files.join(part);
            names
                .iter()
                .any(|name| rustix::fs::lgetxattr(&full_path, *name, &mut [0_u8; 1]).is_ok())
        };
        if path.ancestors().any(is_opaque) {
            return None;
        }
    }
    None
}

fn attributes_in_layer(layer: &Layer, path: &Path) -> Option<Attributes> {
    let found = fs::symlink_metadata(layer.files.join(path)).ok().filter(fs::Metadata::is_dir)?;
    Some(Attributes { mode: found.mode() & 0o7777, user: found.uid(), group: found.gid() })
}

/// Creates the directories of the corrective layer in `folder`.
pub(crate) fn create_directories(
    directories: &BTreeMap<PathBuf, Attributes>,
    folder: &Path,
) -> io::Result<()> {
    for path in directories.keys().filter(|path| !path.as_os_str().is_empty()) {
        DirBuilder::new().mode(0o700).create(folder.join(path))?;
    }
    for (path, wanted) in directories.iter().rev() {
        let full_path = folder.join(path);
        if rustix::process::geteuid().is_root() {
            chown(&full_path, Some(wanted.user), Some(wanted.group))?;
        }
        fs::set_permissions(&full_path, fs::Permissions::from_mode(wanted.mode))?;
    }
    Ok(())
}
