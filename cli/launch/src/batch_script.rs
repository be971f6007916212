//! What is different for a program that the script of a Slurm job runs in its allocation.

use muster_model::annotations::INHERITS;
use muster_model::run_record::THREADS_VARIABLE;

use crate::manifest::TrainingSpec;
use crate::options::{Export, Program};

/// How long a program may take to save and stop before the time limit, in seconds.
pub const SAVE_SECONDS: u64 = 120;

/// The script that submits a program.
#[derive(Debug, Clone, Copy)]
pub struct BatchScript<'a> {
    /// The number of nodes in its allocation.
    pub nodes: u32,
    /// The id under which the agents hold its variables.
    pub variables: &'a str,
}

impl BatchScript<'_> {
    /// Replaces `--nodes all` with their number.
    pub(crate) fn resolve_nodes(self, flags: &Program) -> Program {
        let mut flags = flags.clone();
        if flags.nodes.as_deref() == Some("all") {
            flags.nodes = Some(self.nodes.to_string());
        }
        flags
    }

    /// Gives a training the script's variables and time to save, and warns of idle nodes.
    pub(crate) fn adapt(self, training: &mut TrainingSpec, flags: &Program, notify: &dyn Fn(&str)) {
        training.limits.grace_seconds.get_or_insert(SAVE_SECONDS);
        if flags.export.is_none() {
            training.environment.annotations.push((INHERITS, self.variables.to_owned()));
            // The run's record and its messages name the number of threads.
            if let Ok(threads) = std::env::var(THREADS_VARIABLE)
                && !training.env.iter().any(|(name, _)| name == THREADS_VARIABLE)
            {
                training.env.push((THREADS_VARIABLE.to_owned(), threads));
            }
        }

        if self.nodes > 1 && flags.nodes.is_none() && flags.array.is_none() {
            notify(&format!(
                "warning: this run uses one of the Slurm job's {} nodes; --nodes all uses them all",
                self.nodes
            ));
        }
    }
}

/// Returns the variables that go into the manifest. Those of a script take another way.
pub fn export(flags: &Program, script: Option<BatchScript<'_>>) -> Export {
    flags.export.unwrap_or(if script.is_some() { Export::None } else { Export::default() })
}
