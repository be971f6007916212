//! Decides how two copies of a job's folder become one, when a node's outputs move to a node that
//! has its own. The main copy keeps its paths, and takes over the entries of the other one.

use crate::Class;
use crate::versions::{Absorbed, Kind, Version};

/// Returns the folder for the files of `node` whose paths are taken. Later moves append a number.
pub fn aside_folder(node: &str) -> String {
    format!("written-on-{node}")
}

/// What becomes of an entry of the other copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// The job has had it, and has replaced or deleted it since.
    Drop,
    /// It gets its path, which is free.
    Add,
    /// It is a later write or deletion than what the main copy has there.
    Replace,
    /// It is kept under another path, unless the main copy has the same content.
    SetAside,
}

/// What the main copy has at a path.
#[derive(Debug, Clone, Copy)]
pub struct Existing<'a> {
    pub version: &'a Version,
    /// Whether it is still as it was submitted.
    pub is_sent: bool,
}

/// What is known about the main copy.
#[derive(Debug, Clone, Copy)]
pub struct MainCopy<'a> {
    pub absorbed: &'a Absorbed,
    /// Whether a program may be using its files.
    pub is_in_use: bool,
    /// Whether both copies were made from the same snapshot.
    pub has_same_snapshot: bool,
}

impl MainCopy<'_> {
    /// `moved` is what the job has written or deleted at a path of the other copy.
    pub fn decide(&self, moved: &Version, class: Class, own: Option<Existing<'_>>) -> Action {
        let is_data = moved.kind.is_file_or_link();
        let keep = if is_data { Action::SetAside } else { Action::Drop };
        // The files of two environments must not be mixed.
        if class.is_generated() {
            return keep;
        }
        let Some(Existing { version: own, is_sent }) = own else {
            return if moved.kind == Kind::Deleted { Action::Drop } else { Action::Add };
        };

        if own.fence > moved.fence {
            let is_obsolete = self.has_seen(moved) && !own.is_per_node && !is_sent;
            return if is_obsolete { Action::Drop } else { keep };
        }
        if own.kind == Kind::Deleted {
            return if moved.kind == Kind::Deleted { Action::Drop } else { Action::Add };
        }

        // An earlier version has come from a merge, so the other node has had it too.
        let is_earlier = own.fence.is_some() && own.fence < moved.fence && !own.is_per_node;
        let is_outdated = if is_sent { is_data && self.has_same_snapshot } else { is_earlier };
        let has_directory = own.kind == Kind::Directory || moved.kind == Kind::Directory;
        if is_outdated && !has_directory && !self.is_in_use { Action::Replace } else { keep }
    }

    fn has_seen(&self, version: &Version) -> bool {
        let seen = self.absorbed.get(&version.writer);
        version.fence.zip(seen).is_some_and(|(fence, seen)| fence.generation <= *seen)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use muster_model::{Attempt, Fence, Generation};

    use super::*;

    const FILE: Kind = Kind::File { size: 1 };

    fn version(kind: Kind, writer: &str, generation: u32) -> Version {
        let fence = Some(Fence { attempt: Attempt(1), generation: Generation(generation) });
        let writer = writer.to_owned();
        Version {
            kind,
            fence,
            holder: writer.clone(),
            writer,
            modified: 0,
            is_per_node: false,
            absent_from: BTreeSet::new(),
        }
    }

    #[test]
    fn only_what_the_job_has_replaced_is_dropped() {
        let absorbed = &Absorbed::from([("b".to_owned(), Generation(1))]);
        let idle = MainCopy { absorbed, is_in_use: false, has_same_snapshot: true };
        let running = MainCopy { is_in_use: true, ..idle };

        for (main, moved, own, expected) in [
            (idle, version(FILE, "b", 1), version(FILE, "a", 2), Action::Drop),
            (idle, version(FILE, "b", 1), version(Kind::Deleted, "a", 2), Action::Drop),
            (idle, version(FILE, "c", 1), version(FILE, "a", 2), Action::SetAside),
            (idle, version(FILE, "b", 2), version(FILE, "a", 2), Action::SetAside),
            (idle, version(FILE, "b", 2), version(Kind::Deleted, "a", 2), Action::Add),
            (idle, version(FILE, "b", 2), version(FILE, "a", 1), Action::Replace),
            (idle, version(Kind::Deleted, "b", 2), version(FILE, "a", 1), Action::Replace),
            (idle, version(Kind::Deleted, "b", 2), version(FILE, "a", 2), Action::Drop),
            (running, version(FILE, "b", 2), version(FILE, "a", 1), Action::SetAside),
        ] {
            let existing = Some(Existing { version: &own, is_sent: false });
            let action = main.decide(&moved, Class::Ordinary, existing);
            assert_eq!(action, expected, "{moved:?} over {own:?}");
        }
    }
}
