//! Decides which node's version of each path a gang continues with. Clocks are compared
//! only for a folder that one node has deleted in the start in which another wrote to it.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::{Component, Path, PathBuf};

use muster_model::{Fence, Generation};
use serde::{Deserialize, Serialize};

/// What a job has put at a path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    File {
        size: u64,
    },
    Link(OsString),
    /// A link with an absolute target in the copy, whose own path differs between nodes. It holds
    /// the target relative to the root.
    InnerLink(OsString),
    Directory,
    Deleted,
}

impl Kind {
    /// Whether it holds data of its own.
    pub fn is_file_or_link(&self) -> bool {
        !matches!(self, Self::Directory | Self::Deleted)
    }
}

/// One write to a path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    pub kind: Kind,
    /// The start in which it was written. `None` if the node has not recorded that start.
    pub fence: Option<Fence>,
    /// The node on which it was written.
    pub writer: String,
    /// The node of the gang that offers it as an output of the job.
    pub holder: String,
    /// The modification time of this node's file in nanoseconds, which reveals a later write.
    pub modified: i64,
    /// Whether several nodes have written the path in one start. Each may keep its own state there.
    pub is_per_node: bool,
    /// The nodes whose copies lacked the path when a move joined them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub absent_from: BTreeSet<String>,
}

impl Version {
    fn precedence(&self) -> (Option<Fence>, bool) {
        (self.fence, self.kind != Kind::Deleted)
    }

    /// Whether two nodes may have written these in the same start.
    pub fn is_concurrent_with(&self, other: &Self) -> bool {
        let is_unknown = self.fence.is_none() || other.fence.is_none();
        self.kind.is_file_or_link()
            && other.kind.is_file_or_link()
            && self.writer != other.writer
            && (is_unknown || self.fence == other.fence)
    }

    pub(crate) fn has_same_content(&self, other: &Self) -> bool {
        let is_same_write = self.fence == other.fence && self.writer == other.writer;
        self.kind == other.kind && (is_same_write || !matches!(self.kind, Kind::File { .. }))
    }
}

/// The paths in which a copy differs from the folder that was sent. They are relative to the root,
/// which is the copy's parent directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "Vec<(OsString, Version)>", try_from = "Vec<(OsString, Version)>")]
pub struct Versions(pub BTreeMap<PathBuf, Version>);

impl From<Versions> for Vec<(OsString, Version)> {
    fn from(versions: Versions) -> Self {
        versions.0.into_iter().map(|(path, version)| (path.into_os_string(), version)).collect()
    }
}

/// A path that is empty, or that could lead out of a copy.
#[derive(Debug, thiserror::Error)]
#[error("{} is not a path in a folder", .0.display())]
pub struct InvalidPath(PathBuf);

impl TryFrom<Vec<(OsString, Version)>> for Versions {
    type Error = InvalidPath;

    fn try_from(entries: Vec<(OsString, Version)>) -> Result<Self, InvalidPath> {
        let mut versions = BTreeMap::new();
        for (path, version) in entries {
            let path = PathBuf::from(path);
            if !is_plain(&path) || path.as_os_str().is_empty() {
                return Err(InvalidPath(path));
            }
            versions.insert(path, version);
        }
        Ok(Self(versions))
    }
}

/// What a node has recorded about its copy.
#[derive(Debug, Clone, Default)]
pub struct History {
    /// The result of the node's latest merge.
    pub merged: Versions,
    pub last_start: Option<Fence>,
    pub node: String,
}

impl History {
    /// Returns the version of what is at a path now: the merged one if it is unchanged, or else one
    /// of the node's latest start.
    pub fn version(&self, path: &Path, kind: Kind, modified: i64) -> Version {
        let merged = self.merged.0.get(path);
        match merged {
            Some(merged) if merged.kind == kind && merged.modified == modified => merged.clone(),
            _ => Version {
                kind,
                fence: self.last_start,
                writer: self.node.clone(),
                holder: self.node.clone(),
                modified,
                is_per_node: merged.is_some_and(|merged| merged.is_per_node),
                absent_from: BTreeSet::new(),
            },
        }
    }
}

/// For each node whose files a merge has taken over, the last generation that it had run by then.
pub type Absorbed = BTreeMap<String, Generation>;

/// Adds to `absorbed`, keeping the later generation of each node.
pub fn absorb(absorbed: &mut Absorbed, more: impl IntoIterator<Item = (String, Generation)>) {
    for (node, generation) in more {
        let known = absorbed.entry(node).or_default();
        *known = generation.max(*known);
    }
}

/// The version that a gang continues with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Choice {
    pub version: Version,
    /// The index of a copy that has it.
    pub source: usize,
}

pub type Choices = BTreeMap<PathBuf, Choice>;

/// Returns the union of `copies`. A later start wins over an earlier one. Within one start, a write
/// wins over a deletion, and then the first copy wins. `gang` has the names of the gang's nodes.
pub fn choose(copies: &[&Versions], gang: &[String]) -> Choices {
    let mut choices = Choices::new();
    for (source, copy) in copies.iter().enumerate() {
        for (path, version) in &copy.0 {
            let earlier = choices.get(path);
            if earlier.is_none_or(|earlier| version.precedence() > earlier.version.precedence()) {
                choices.insert(path.clone(), Choice { version: version.clone(), source });
            }
        }
    }

    for (path, version) in copies.iter().flat_map(|copy| &copy.0) {
        if let Some(choice) = choices.get_mut(path)
            && (version.is_per_node || version.is_concurrent_with(&choice.version))
        {
            choice.version.is_per_node = true;
        }
    }

    for (source, copy) in copies.iter().enumerate() {
        for (folder, deletion) in copy.0.iter().filter(|(_, it)| it.is_logged_deletion()) {
            let mut inside = Vec::new();
            for other in copies {
                let entries = other.0.range(folder.clone()..);
                let entries = entries.take_while(|(path, _)| path.starts_with(folder));
                inside.extend(entries.filter(|(_, version)| version.kind != Kind::Deleted));
            }
            if inside.iter().all(|(_, version)| version.precedes(deletion)) {
                for (path, _) in inside {
                    choices.insert(path.clone(), Choice { version: deletion.clone(), source });
                }
            }
        }
    }

    // Whatever exists needs its directories.
    let mut directories = Choices::new();
    for (path, choice) in choices.iter().filter(|(_, choice)| choice.version.kind != Kind::Deleted)
    {
        for parent in path.ancestors().skip(1) {
            if choices.get(parent).is_some_and(|found| found.version.kind != Kind::Directory) {
                let version = Version { kind: Kind::Directory, ..choice.version.clone() };
                directories.insert(parent.to_owned(), Choice { version, source: choice.source });
            }
        }
    }
    choices.extend(directories);

    for choice in choices.values_mut() {
        if let Some(first) = gang.first()
            && !gang.contains(&choice.version.holder)
        {
            choice.version.holder.clone_from(first);
        }
    }
    choices
}

/// What a node has to do to one path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    pub path: PathBuf,
    pub kind: Kind,
    pub source: usize,
    /// Whether the node's own file may have the same content, because it has the same size.
    pub may_be_equal: bool,
    /// Whether the node's own file must be kept, because the new one was not written after it.
    pub keeps_own: bool,
}

/// Returns how to get from a node's `own` versions to `choices`, parents first. `last_start` is the
/// node's latest start, whose writes no other node has seen.
pub fn changes(own: &Versions, last_start: Option<Fence>, choices: &Choices) -> Vec<Change> {
    let mut changes = Vec::new();
    for (path, Choice { version, source }) in choices {
        let own = own.0.get(path);
        if own.is_some_and(|own| own.has_same_content(version)) {
            continue;
        }
        let may_be_only_copy = |own: &Version| {
            let is_own_state = version.is_per_node && own.writer != version.writer;
            is_own_state || own.fence == last_start || own.fence >= version.fence
        };
        changes.push(Change {
            path: path.clone(),
            kind: version.kind.clone(),
            source: *source,
            may_be_equal: own.is_some_and(|own| own.kind == version.kind),
            keeps_own: own.is_some_and(may_be_only_copy),
        });
    }
    changes
}

/// The paths at which each node may have a state of its own.
#[derive(Debug, Default)]
pub struct PerNodePaths {
    /// The node keeps what it has written, which differs from another node's version.
    pub own: Vec<PathBuf>,
    /// The node has no version, and gets that of another node.
    pub foreign: Vec<PathBuf>,
}

/// Removes the changes that would replace a state of `node` with that of another node, such as a
/// shard that every node saves under one name, and chooses the `own` versions instead.
pub fn leave_own_state(
    node: &str,
    own: &Versions,
    last_start: Option<Fence>,
    changes: &mut Vec<Change>,
    choices: &mut Choices,
) -> PerNodePaths {
    let mut paths = PerNodePaths::default();
    changes.retain(|change| {
        let Some(Choice { version: chosen, .. }) = choices.get_mut(&change.path) else {
            return true;
        };
        if !chosen.is_per_node || chosen.kind == Kind::Directory {
            return true;
        }
        let Some(own) = own.0.get(&change.path).filter(|own| own.kind.is_file_or_link()) else {
            if chosen.kind.is_file_or_link() {
                paths.foreign.push(change.path.clone());
            }
            return true;
        };

        // The state of a node is outdated if the job has continued without that node.
        let is_outdated = last_start.is_some() && last_start < chosen.fence;
        if own.writer != node || is_outdated {
            return true;
        }
        *chosen = Version { is_per_node: true, holder: node.to_owned(), ..own.clone() };
        paths.own.push(change.path.clone());
        false
    });
    paths
}

/// Returns whether a path or one of its parents satisfies `is_match`.
pub fn is_within(path: &Path, is_match: impl FnMut(&Path) -> bool) -> bool {
    path.ancestors().filter(|parent| !parent.as_os_str().is_empty()).any(is_match)
}

/// Returns whether a path stays inside the directory that it is joined to.
pub fn is_plain(path: &Path) -> bool {
    path.components().all(|part| matches!(part, Component::Normal(_)))
}
