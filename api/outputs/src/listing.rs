//! Combines what the nodes of a job hold into one listing of its outputs.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use muster_model::{Fence, Generation};

use crate::Deletion;
use crate::versions::{Absorbed, Kind, Version};

/// The name for what a job wrote next to its copy of the folder, as with `../out`.
pub const PARENT_FOLDER: &str = "parent-folder";
/// The name for what replicas left in their private `/tmp`. It has a folder for each replica.
pub const TMP_FOLDER: &str = "private-tmp";

/// The places in which a node keeps the files of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Area {
    /// The working directory, or the path that was asked for.
    Folder,
    Parent,
    Tmp,
}

/// Where a node has an entry.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Location {
    pub area: Area,
    /// Relative to the area. It is empty for the path that was asked for.
    pub path: PathBuf,
}

impl Location {
    /// The path that users see.
    pub fn shown(&self) -> PathBuf {
        let area = match self.area {
            Area::Folder => "",
            Area::Parent => PARENT_FOLDER,
            Area::Tmp => TMP_FOLDER,
        };
        Path::new(area).iter().chain(&self.path).collect()
    }
}

/// An entry of one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Held {
    pub location: Location,
    pub version: Version,
    /// Whether it is still as it was submitted.
    pub is_sent: bool,
    /// The permission bits, as in chmod.
    pub mode: u32,
}

impl Held {
    /// Within one start, a write wins over a deletion, and both win over what was submitted.
    fn precedence(&self) -> (Option<Fence>, bool, bool) {
        (self.version.fence, !self.is_sent, self.version.kind != Kind::Deleted)
    }
}

/// What one node holds.
#[derive(Debug, Clone, Default)]
pub struct NodeListing {
    /// The name under which the node has written its files.
    pub writer: String,
    pub last_start: Option<Fence>,
    pub entries: Vec<Held>,
}

/// One version of a path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Output {
    pub location: Location,
    pub kind: Kind,
    pub mode: u32,
    /// The generation in which it was written, if the node has recorded that.
    pub generation: Option<Generation>,
    /// The modification time in nanoseconds of a file that the job is known to have written, or 0.
    pub modified: i64,
    /// Whether it is an entry of a private workspace that is still as it was submitted.
    pub is_sent: bool,
    /// The positions of the nodes that hold it.
    pub nodes: Vec<usize>,
}

impl Output {
    /// The size in bytes, which is 0 for anything but a regular file.
    pub fn size(&self) -> u64 {
        match self.kind {
            Kind::File { size } => size,
            _ => 0,
        }
    }
}

/// The current versions of all paths, sorted by their locations.
#[derive(Debug)]
pub struct Combined {
    pub outputs: Vec<Output>,
    /// What nodes still have in folders that another node has removed without having seen it. A
    /// shared folder would have lost it to a recursive removal, but not to `rmdir`.
    pub remains: Vec<Output>,
}

/// The entries of each path, with the positions of their nodes.
type Candidates<'n> = BTreeMap<&'n Location, Vec<(usize, &'n Held)>>;

/// The versions of one path have the order of `nodes`, which starts with that of rank 0.
pub fn combine(nodes: &[NodeListing]) -> Combined {
    let mut paths = Candidates::new();
    for (position, node) in nodes.iter().enumerate() {
        for held in &node.entries {
            paths.entry(&held.location).or_default().push((position, held));
        }
    }

    let mut removed = Candidates::new();
    let entries = nodes.iter().flat_map(|node| &node.entries);
    for deletion in entries.filter(|held| held.version.is_logged_deletion()) {
        let Location { area, path } = &deletion.location;
        let inside = paths.range::<&Location, _>(&deletion.location..);
        let inside: Vec<_> =
            inside.take_while(|(it, _)| it.area == *area && it.path.starts_with(path)).collect();
        let mut written = inside.iter().flat_map(|(_, all)| *all).map(|(_, held)| held);
        let is_gone = |held: &&Held| held.is_sent || held.version.kind == Kind::Deleted;
        if written.all(|held| is_gone(held) || held.version.precedes(&deletion.version)) {
            let locations: Vec<&Location> = inside.iter().map(|(it, _)| **it).collect();
            for location in locations {
                let entry = paths.remove_entry(location);
                // The module means to discard all parts of a checkpoint.
                if deletion.version.modified != Deletion::AT_START {
                    removed.extend(entry);
                }
            }
        }
    }
    Combined {
        outputs: current_versions(&paths, nodes),
        remains: current_versions(&removed, nodes),
    }
}

fn current_versions(paths: &Candidates<'_>, nodes: &[NodeListing]) -> Vec<Output> {
    let mut outputs = Vec::new();
    for candidates in paths.values() {
        let Some(latest) = candidates.iter().map(|(_, held)| held.precedence()).max() else {
            continue;
        };

        let mut current: Vec<(&Held, Vec<usize>)> = Vec::new();
        for &(position, held) in candidates {
            if !is_current(held, &nodes[position], latest) {
                continue;
            }
            match current.iter_mut().find(|(other, _)| is_same(held, other)) {
                Some((_, holders)) => holders.push(position),
                None => current.push((held, vec![position])),
            }
        }

        for (held, nodes) in current {
            outputs.push(Output {
                location: held.location.clone(),
                kind: held.version.kind.clone(),
                mode: held.mode,
                generation: held.version.fence.map(|fence| fence.generation),
                modified: held.version.modified,
                // Outside a private workspace, nodes also mark the path that was asked for.
                is_sent: held.is_sent && held.version.fence.is_some(),
                nodes,
            });
        }
    }
    outputs
}

/// Whether no later write or deletion has replaced an entry.
fn is_current(held: &Held, node: &NodeListing, latest: (Option<Fence>, bool, bool)) -> bool {
    let version = &held.version;
    if version.kind == Kind::Deleted {
        return false;
    }
    if held.precedence() == latest {
        return true;
    }
    if held.is_sent {
        return false;
    }

    // A node keeps its own state, such as a shard, for as long as it takes part in the job.
    let (latest_start, ..) = latest;
    let is_own_state =
        version.is_per_node && version.writer == node.writer && node.last_start >= latest_start;
    is_own_state || version.fence.is_none()
}

fn is_same(left: &Held, right: &Held) -> bool {
    (left.is_sent && right.is_sent) || left.version.has_same_content(&right.version)
}

/// Whether files may be missing without a node that last ran the job in `generation`.
pub fn is_missed(node: &str, generation: Generation, absorbed: &Absorbed) -> bool {
    absorbed.get(node).copied().unwrap_or_default() < generation
}
