//! The groups of an account, on a node that isolates users.
//!
//! To move a process in the v2 tree, the caller must be able to write to the nearest group above
//! both its old and its new group. An account's shims and fork servers therefore run in
//! `<agent>/account-<uid>/helpers`, next to the groups of its replicas. The account can move
//! processes only within that subtree, and the files with limits still belong to root.

use std::fs;
use std::io;
use std::os::unix::fs::chown;
use std::path::PathBuf;

use muster_privileges::device_cgroup::{self, Cards};

use super::{Cgroups, Tree, TreeKind, children, enable_controller};

const ACCOUNT_PREFIX: &str = "account-";
const HELPERS_GROUP: &str = "helpers";

/// Whether a group with this name belongs to a replica.
pub(super) fn is_replica(name: &str) -> bool {
    !name.starts_with(ACCOUNT_PREFIX) && name != HELPERS_GROUP
}

impl Cgroups {
    /// Returns the groups of an account, whether they exist or not.
    pub fn of_account(&self, uid: u32) -> Self {
        let tree = |tree: &Tree| match tree.kind {
            TreeKind::Unified { .. } => {
                Tree { kind: tree.kind, dir: tree.dir.join(format!("{ACCOUNT_PREFIX}{uid}")) }
            }
            _ => tree.clone(),
        };
        Self { trees: self.trees.iter().map(tree).collect() }
    }

    /// Returns the groups of all accounts that have some.
    pub fn accounts(&self) -> Vec<Self> {
        let uid = |dir: PathBuf| -> Option<u32> {
            dir.file_name()?.to_str()?.strip_prefix(ACCOUNT_PREFIX)?.parse().ok()
        };
        let dirs = self.unified().into_iter().flat_map(|tree| children(&tree.dir));
        dirs.filter_map(uid).map(|uid| self.of_account(uid)).collect()
    }

    /// Creates an account's groups, and returns the one for its shims and fork servers. Without a
    /// v2 tree they need none.
    ///
    /// # Errors
    /// When the kernel rejects a group.
    pub fn create_account(&self, uid: u32) -> io::Result<Option<PathBuf>> {
        let account = self.of_account(uid);
        let Some(tree) = account.unified() else { return Ok(None) };
        let helpers = tree.dir.join(HELPERS_GROUP);
        fs::create_dir_all(&helpers)?;
        for controller in ["cpu", "memory"] {
            enable_controller(&tree.dir, controller);
        }
        chown(tree.dir.join("cgroup.procs"), Some(uid), None)?;
        Ok(Some(helpers))
    }

    /// Closes all GPU cards in an account's groups, except in those of replicas that have a rule of
    /// their own. Otherwise the account could reach them by moving a process out of its replica.
    ///
    /// # Errors
    /// When there is no v2 tree, or the kernel refuses.
    pub fn close_cards_of_account(&self, uid: u32, no_cards: Cards<'_>) -> io::Result<()> {
        let account = self.of_account(uid);
        let tree = account.unified().ok_or(io::ErrorKind::Unsupported)?;
        device_cgroup::allow(&tree.dir, no_cards)
    }

    /// Removes the groups of the accounts that run nothing.
    pub(super) fn remove_unused_accounts(&self) {
        for account in self.accounts() {
            let Some(tree) = account.unified() else { continue };
            let _ = fs::remove_dir(tree.dir.join(HELPERS_GROUP));
            let _ = fs::remove_dir(&tree.dir);
        }
    }

    fn unified(&self) -> Option<&Tree> {
        self.trees.iter().find(|tree| matches!(tree.kind, TreeKind::Unified { .. }))
    }
}
