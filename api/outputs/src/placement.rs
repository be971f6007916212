//! Names the entries of a download.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::class::is_bookkeeping;
use crate::listing::Output;
use crate::versions::{Kind, is_within};

/// What becomes of the further versions of a path that several nodes have written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rivals {
    /// Each goes into a folder that is named after its replica.
    Keep,
    Skip,
}

/// Returns the path of each output in a download, or `None` for one that is skipped. The first
/// version of a path gets its name, but a directory always does. No path leads through a file or a
/// link. `replicas` names the first replica of each node.
pub fn place(outputs: &[Output], replicas: &[&str], rivals: Rivals) -> Vec<Option<PathBuf>> {
    let mut taken = Taken::default();
    for output in outputs {
        let path = output.location.shown();
        taken.add_directories(path.ancestors().skip(usize::from(output.kind != Kind::Directory)));
    }

    let mut places = Vec::new();
    for output in outputs {
        let path = output.location.shown();
        let has_place = output.kind == Kind::Directory || taken.take(&path);
        places.push(has_place.then_some(path));
    }
    if rivals == Rivals::Skip {
        return places;
    }

    for (output, place) in outputs.iter().zip(&mut places) {
        // Each node has its own description of a checkpoint, and any of them will do.
        if is_bookkeeping(&output.location.path) {
            continue;
        }
        let replica = replicas[output.nodes[0]];
        let mut folder = PathBuf::from(replica);
        let mut number = 1;
        while place.is_none() {
            let path: PathBuf = folder.iter().chain(&output.location.shown()).collect();
            if taken.take(&path) {
                *place = Some(path);
            }
            number += 1;
            folder = format!("{replica}.{number}").into();
        }
    }
    places
}

#[derive(Default)]
struct Taken {
    directories: BTreeSet<PathBuf>,
    files: BTreeSet<PathBuf>,
}

impl Taken {
    fn add_directories<'p>(&mut self, upwards: impl Iterator<Item = &'p Path>) {
        for directory in upwards {
            if !self.directories.insert(directory.to_owned()) {
                return;
            }
        }
    }

    /// Reserves a path for a file or a link, unless it is in use.
    fn take(&mut self, path: &Path) -> bool {
        if self.directories.contains(path) || is_within(path, |path| self.files.contains(path)) {
            return false;
        }
        self.add_directories(path.ancestors().skip(1));
        self.files.insert(path.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::listing::{Area, Location};

    fn output(node: usize, path: &str, kind: Kind) -> Output {
        let location = Location { area: Area::Folder, path: path.into() };
        Output {
            location,
            kind,
            mode: 0o644,
            generation: None,
            modified: 0,
            is_sent: false,
            nodes: vec![node],
        }
    }

    #[test]
    fn no_version_replaces_another_and_no_path_leads_through_a_link() {
        let file = Kind::File { size: 1 };
        let outputs = [
            output(0, "log", file.clone()),
            output(1, "log", file.clone()),
            output(0, "out", Kind::Link("/etc".into())),
            output(1, "out/passwd", file.clone()),
            output(1, "worker-1/log", file),
        ];
        let places = |rivals| place(&outputs, &["worker-0", "worker-1"], rivals);

        let kept = ["log", "worker-1.2/log", "worker-0/out", "out/passwd", "worker-1/log"];
        assert_eq!(places(Rivals::Keep), kept.map(|path| Some(path.into())));
        let first = [Some("log"), None, None, Some("out/passwd"), Some("worker-1/log")];
        assert_eq!(places(Rivals::Skip), first.map(|path| path.map(PathBuf::from)));
    }
}
