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

/// What `muster stacks` shows of one rank.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RankStacks {
    #[serde(flatten)]
    pub stack: Stack,
    /// Whether a signal or a debugger has stopped the process.
    #[serde(default)]
    pub is_stopped: bool,
    /// Why the process cannot be read from outside, if it has no frames.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The Python processes that it has started, such as the workers of a `DataLoader`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub workers: Vec<WorkerStack>,
}

impl From<Stack> for RankStacks {
    fn from(stack: Stack) -> Self {
        Self { stack, is_stopped: false, error: None, workers: Vec::new() }
    }
}

/// The workers of one rank that have equal stacks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerStack {
    pub frames: Vec<String>,
    pub count: u32,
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
