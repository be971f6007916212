//! Templates for values that are known only when a generation starts: ranks, addresses, ports.
//!
//! A job kind defines its variables once per role, with placeholders that the agent fills in when
//! the generation starts. So the replicated state has one template per role, not one environment
//! for each of 10,000 ranks.

use serde::{Deserialize, Serialize};

use crate::gang::RoleIndex;

/// A variable that a job kind injects into every container of a role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnvTemplate {
    /// The variable's name.
    pub name: String,
    pub value: Template,
    /// Whether a variable of the same name in the manifest takes precedence. Otherwise the injected
    /// one does, like a later duplicate in Kubernetes.
    pub user_wins: bool,
}

/// A file that a job kind adds to the containers of a role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileTemplate {
    /// The absolute path at which the program expects it. A runtime that cannot put it there uses
    /// another folder, and [`Variable::FilesRoot`] has that folder.
    pub path: String,
    /// Its permission bits, such as `0o555`.
    pub mode: u32,
    pub content: Template,
}

/// A text with placeholders.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Template(pub Vec<Part>);

/// A part of a template.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Part {
    /// Literal text.
    Text(String),
    /// The value of this variable.
    Hole(Variable),
    /// A list of replicas of the gang.
    Peers(Peers),
}

/// A list of replicas as text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peers {
    /// The replicas.
    pub of: PeerSet,
    /// The text for each of them.
    pub each: Vec<PeerPart>,
    pub separator: String,
}

/// Replicas of a gang.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerSet {
    /// All of a role, by index.
    Role(RoleIndex),
    /// The replica itself.
    Own,
}

/// A part of the text for one replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerPart {
    /// Literal text.
    Text(String),
    /// Its index within its role.
    Index,
    /// The address of its node, without brackets.
    Address,
    /// As `Address`, but with brackets around IPv6, for `host:port` texts.
    Host,
    /// The port on its node that is reserved for it.
    Port,
}

/// The address of a replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// The address of its node, without brackets.
    pub address: String,
    /// Its port, if the gang needs one ([`crate::GangSpec::reserves_ports`]).
    pub port: Option<u16>,
}

/// All replicas of a gang, for one of them.
#[derive(Debug, Clone, Copy)]
pub struct Roster<'r> {
    /// By role and index.
    pub roles: &'r [Vec<Peer>],
    /// The role of this replica.
    pub own_role: RoleIndex,
    /// Its index within the role.
    pub own_index: u32,
}

impl<'r> Roster<'r> {
    /// For templates without peers.
    pub fn empty() -> Self {
        Self { roles: &[], own_role: RoleIndex(0), own_index: 0 }
    }

    fn replicas(&self, of: PeerSet) -> Vec<(u32, &'r Peer)> {
        let role = match of {
            PeerSet::Role(role) => role,
            PeerSet::Own => self.own_role,
        };
        let peers = self.roles.get(role.0).into_iter().flatten();
        let wanted = |index: u32| of != PeerSet::Own || index == self.own_index;
        (0..).zip(peers).filter(|(index, _)| wanted(*index)).collect()
    }
}

impl Peers {
    fn write(&self, roster: &Roster<'_>) -> String {
        let each = roster.replicas(self.of).into_iter().map(|(index, peer)| -> String {
            let part = |part: &PeerPart| match part {
                PeerPart::Text(text) => text.clone(),
                PeerPart::Index => index.to_string(),
                PeerPart::Address => peer.address.clone(),
                PeerPart::Host => host_of(&peer.address),
                PeerPart::Port => peer.port.map(|port| port.to_string()).unwrap_or_default(),
            };
            self.each.iter().map(part).collect()
        });
        each.collect::<Vec<_>>().join(&self.separator)
    }
}

/// An address for use in `host:port`: with brackets around IPv6 (RFC 3986, section 3.2.2).
pub fn host_of(address: &str) -> String {
    if address.contains(':') { format!("[{address}]") } else { address.to_owned() }
}

/// A variable in a template.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Variable {
    /// The replica's rank in the gang (torchrun's node rank).
    Rank,
    /// The process's rank in the gang: rank x processes per replica + local rank. The same as
    /// `Rank` with one process per replica.
    ProcessRank,
    /// The process's rank in its replica.
    LocalRank,
    /// The replica's index within its role.
    RoleIndex,
    /// The address of rank 0's node, without brackets around IPv6.
    LeaderAddress,
    /// As `LeaderAddress`, but with brackets around IPv6, for `host:port` texts.
    LeaderHost,
    /// The port of the gang's rendezvous store.
    StorePort,
    /// A port on rank 0's node that a process can bind when the generation starts.
    FreePort,
    /// The number of restarts: generation - 1.
    RestartCount,
    /// The generation.
    Generation,
    /// The job's uid.
    JobUid,
    /// The number of threads for a process: the replica's CPU share divided by its processes, at
    /// least 1.
    Threads,
    /// The address of the replica's node, without brackets. Known before the generation starts.
    NodeAddress,
    /// The prefix of the paths of the role's files: empty if the runtime could create them at their
    /// paths, else a folder. Known before the generation starts.
    FilesRoot,
    /// The URL for progress reports. Runtimes without such an endpoint do not set variables that
    /// use it.
    ReportUrl,
    /// The folder with `ca.crt` and `token` for progress reports.
    ReportFolder,
}

impl Template {
    /// Literal text.
    pub fn text(text: impl Into<String>) -> Self {
        Self(vec![Part::Text(text.into())])
    }

    /// One variable.
    pub fn hole(variable: Variable) -> Self {
        Self(vec![Part::Hole(variable)])
    }

    /// Fills in all values. Replicas that are not in the roster are left out.
    pub fn fill(&self, roster: &Roster<'_>, value_of: impl Fn(Variable) -> String) -> String {
        self.0
            .iter()
            .map(|part| match part {
                Part::Text(text) => text.clone(),
                Part::Hole(variable) => value_of(*variable),
                Part::Peers(peers) => peers.write(roster),
            })
            .collect()
    }

    /// Whether it uses `variable`.
    pub fn mentions(&self, variable: Variable) -> bool {
        self.0.contains(&Part::Hole(variable))
    }

    /// Whether it lists peers.
    pub fn mentions_peers(&self) -> bool {
        self.peers().next().is_some()
    }

    /// Whether it uses the ports of `role` in a replica of the role `own`.
    pub fn mentions_port_of(&self, role: RoleIndex, own: RoleIndex) -> bool {
        self.peers().any(|peers| {
            let matches_role = match peers.of {
                PeerSet::Role(listed) => listed == role,
                PeerSet::Own => own == role,
            };
            matches_role && peers.each.contains(&PeerPart::Port)
        })
    }

    fn peers(&self) -> impl Iterator<Item = &Peers> {
        self.0.iter().filter_map(|part| match part {
            Part::Peers(peers) => Some(peers),
            Part::Text(_) | Part::Hole(_) => None,
        })
    }
}

#[cfg(test)]
mod tests;
