//! The variables that replicas inherit from the script of a Slurm job.
//!
//! Each command of the script hands its variables to the agents, and names them in its job. They
//! stay in memory, because they may be secret.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_agent_core::launch::{NodeFacts, host_variables};
use muster_model::PodSpec;
use muster_shim::Failure;
use tokio::sync::watch;

use super::config::Config;

/// How long a replica waits for its variables, which take another way than its order.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);

type Variables = Vec<(String, String)>;

/// The variables that an agent in a Slurm job passes on.
pub struct Inheritance {
    /// What describes the Slurm job. Every replica gets these.
    of_job: Variables,
    /// The names in the agent's own environment, which is that of the script's first command.
    own_names: BTreeSet<String>,
    /// The variables of each command, by their id.
    of_commands: watch::Sender<BTreeMap<String, Variables>>,
}

impl std::fmt::Debug for Inheritance {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Inheritance").finish_non_exhaustive()
    }
}

impl Inheritance {
    /// `own` is the agent's environment, and `of_job` the part that every replica gets.
    pub fn new(own: &[(String, String)], of_job: Variables) -> Self {
        let own_names = own.iter().map(|(name, _)| name.clone()).collect();
        Self { of_job, own_names, of_commands: watch::Sender::default() }
    }

    /// Stores the variables of a command.
    pub fn insert(&self, id: String, variables: Variables) {
        self.of_commands.send_modify(|all| drop(all.insert(id, variables)));
    }

    async fn wait_for(&self, id: &str) -> Option<Variables> {
        let mut receiver = self.of_commands.subscribe();
        let delivered = receiver.wait_for(|all| all.contains_key(id));
        let all = tokio::time::timeout(DELIVERY_TIMEOUT, delivered).await.ok()?.ok()?;
        all.get(id).cloned()
    }

    /// Adds the Slurm job's variables to a replica's facts. Those of its command, if it has any,
    /// replace the agent's own.
    pub(super) fn apply(&self, node: &mut NodeFacts, of_command: Option<Variables>) {
        if let Some(mut variables) = of_command {
            let is_set = |name: &String| variables.iter().any(|(other, _)| other == name);
            node.portable.retain(|(name, _)| is_set(name) || !self.own_names.contains(name));
            node.host = host_variables(&variables);
            // The directories of the job's environment come before it.
            let path = variables.iter().position(|(name, _)| name == "PATH");
            node.path = path.map(|position| variables.remove(position).1);
            node.inherited = variables;
        }
        node.portable.extend(self.of_job.iter().cloned());
    }
}

/// Returns the variables of the command that has submitted a pod, if it inherits them.
pub(super) async fn of_pod(config: &Config, pod: &PodSpec) -> Result<Option<Variables>, Failure> {
    let Some(id) = pod.options().inherits() else { return Ok(None) };
    let variables = match &config.inheritance {
        Some(inheritance) => inheritance.wait_for(id).await,
        None => None,
    };
    variables.map(Some).ok_or_else(|| {
        Failure::permanent(format!(
            "the job needs the variables of the Slurm script that submitted it, and node {} does \
             not have them; repeat its `muster run` command with --resume",
            config.node.name
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn variables(pairs: &[(&str, &str)]) -> Variables {
        pairs.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    #[test]
    fn a_later_command_does_not_get_the_variables_of_the_first() {
        let first = variables(&[("NCCL_DEBUG", "INFO"), ("PYTHONPATH", "/first")]);
        let inheritance = Inheritance::new(&first, variables(&[("SLURM_JOB_ID", "7")]));
        let mut node = NodeFacts {
            portable: variables(&[("NCCL_DEBUG", "INFO"), ("GLOO_SOCKET_IFNAME", "eth0")]),
            host: variables(&[("PYTHONPATH", "/first")]),
            ..NodeFacts::default()
        };

        inheritance.apply(&mut node, Some(variables(&[("PATH", "/later"), ("KEY", "secret")])));

        let portable = variables(&[("GLOO_SOCKET_IFNAME", "eth0"), ("SLURM_JOB_ID", "7")]);
        assert_eq!(node.portable, portable);
        assert_eq!(node.host, []);
        assert_eq!(node.path.as_deref(), Some("/later"));
        assert_eq!(node.inherited, variables(&[("KEY", "secret")]));
        assert!(!serde_json::to_string(&node).unwrap().contains("secret"));
    }
}
