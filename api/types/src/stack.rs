//! Python stacks of a gang's processes. Identical stacks are grouped, because in a hung gang the
//! outliers are the likely cause.

use serde::{Deserialize, Serialize};

use crate::ids::{ProcessRank, Rank};

/// The stack of one process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stack {
    pub process: ProcessRank,
    /// The frames, innermost first. Empty if the process did not respond.
    pub frames: Vec<String>,
}

/// Processes with equal stacks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StackGroup {
    /// See [`Stack::frames`].
    pub frames: Vec<String>,
    /// The number of processes.
    pub count: u32,
    /// The processes with the lowest ranks.
    pub named: Vec<StackOwner>,
}

/// A process and its replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StackOwner {
    pub process: ProcessRank,
    pub replica: Rank,
}

/// Stack groups, most suspect first: unresponsive processes, then the smallest groups.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct StackGroups(pub Vec<StackGroup>);

/// Limit for the processes that a group lists.
const MAX_LISTED_PROCESSES: usize = 8;

impl StackGroups {
    /// Adds the stack of a process of a replica.
    pub fn add(&mut self, replica: Rank, stack: Stack) {
        let owner = StackOwner { process: stack.process, replica };
        match self.0.iter_mut().find(|group| group.frames == stack.frames) {
            Some(group) => {
                group.count += 1;
                group.named.push(owner);
                group.named.sort_unstable();
                group.named.truncate(MAX_LISTED_PROCESSES);
            }
            None => self.0.push(StackGroup { frames: stack.frames, count: 1, named: vec![owner] }),
        }
        self.0.sort_by_key(|group| {
            (!group.frames.is_empty(), group.count, group.named.first().copied())
        });
    }
}
