//! The agent's id, the name of its node, and the cluster that its data belongs to.
//!
//! The id is generated when the data directory is created. It distinguishes the agent from another
//! machine that uses the same node name. An agent that connects to the wrong cluster is refused
//! there, instead of having its running replicas cleared as unknown.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_agent_core::FencingPromise;
use muster_disk::{Durability, write_reserved};
use muster_model::{Millis, NodeName};
use muster_shim::machine::random;
use muster_trust::Subject;
use muster_trust::paths::IDENTITY_FILE;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

const FILE_NAME: &str = "identity.json";

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
struct IdentityFile {
    #[serde(default)]
    cluster: String,
    /// The epoch of the cluster in the latest session. Members of earlier epochs refuse the agent.
    #[serde(default)]
    epoch: u64,
    #[serde(default)]
    agent: String,
    /// The name under which the node was last admitted. Old records lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    node: Option<NodeName>,
    #[serde(default)]
    agreed: FencingAgreement,
    /// The port on which the agent last served other agents.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    witness_port: Option<u16>,
    /// The port on which the agent last watched replicas of other nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    watch_port: Option<u16>,
    /// The secret with which shims of other nodes sign their requests to be watched.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    watch_key: Option<String>,
}

/// The self-fencing terms agreed with the cluster. They are stored because an agent that restarts
/// while it is cut off still needs them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct FencingAgreement {
    /// Whether an agreement exists.
    #[serde(default)]
    known: bool,
    /// See [`FencingPromise::StopAfter`], in milliseconds; `None` is [`FencingPromise::Nothing`].
    #[serde(default)]
    cut_off: Option<u64>,
    /// The HOST:PORT addresses of the members to probe for a leader.
    #[serde(default)]
    members: Vec<String>,
}

/// The agent's persistent state, stored in `identity.json`.
#[derive(Debug)]
pub(super) struct Identity {
    path: PathBuf,
    stored: IdentityFile,
    /// Whether the last write failed, so that the file lacks a change.
    is_dirty: bool,
    known_cluster: Arc<Mutex<KnownCluster>>,
}

/// The cluster that the agent belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct KnownCluster {
    /// Empty until the agent has joined one.
    pub(super) uid: String,
    pub(super) epoch: u64,
}

/// What an agent's directory says about its node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KnownNode {
    /// The agent has not joined a cluster.
    New,
    Named(NodeName),
    /// The agent has registered a node under this id, but has neither its name nor a certificate.
    OfAgent(String),
}

impl KnownNode {
    /// Reads an agent's directory without changing it. Files that cannot be used say nothing here,
    /// because the agent reports them when it starts.
    pub fn read(data: &Path) -> Self {
        let text = |name: &str| fs::read_to_string(data.join(name)).ok();
        let certificate =
            text(IDENTITY_FILE).and_then(|pem| muster_trust::Identity::from_pem(&pem).ok());
        if let Some(certificate) = certificate
            && let Subject::Agent { node, .. } = certificate.subject()
            && let Ok(name) = NodeName::new(node.clone())
        {
            return Self::Named(name);
        }
        match text(FILE_NAME).and_then(|json| serde_json::from_str(&json).ok()) {
            Some(IdentityFile { node: Some(name), .. }) => Self::Named(name),
            Some(IdentityFile { cluster, agent, .. }) if !cluster.is_empty() => {
                Self::OfAgent(agent)
            }
            _ => Self::New,
        }
    }
}

/// Makes the agent of a data directory the one that has registered its node, unless it has already
/// joined a cluster under another id. Returns whether the agent has that id now.
///
/// # Errors
/// When the identity cannot be read or written.
pub fn take_over_node(data: &Path, agent: &str) -> io::Result<bool> {
    fs::create_dir_all(data)?;
    let mut identity = Identity::load(data)?;
    if identity.stored.cluster.is_empty() {
        agent.clone_into(&mut identity.stored.agent);
        identity.store()?;
    }
    Ok(identity.stored.agent == agent)
}

impl Identity {
    /// Loads the identity. A new agent gets a random id and belongs to no cluster.
    ///
    /// # Errors
    /// When the file cannot be read or written, or is damaged. A damaged file is not replaced,
    /// because an agent with a new id could not claim its node name.
    pub(super) fn load(data: &Path) -> io::Result<Self> {
        let path = data.join(FILE_NAME);
        let stored: IdentityFile = match fs::read(&path) {
            Ok(bytes) => {
                serde_json::from_slice(&bytes).map_err(|error| damaged_error(&path, &error))?
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => IdentityFile::default(),
            Err(error) => return Err(error),
        };
        let known = KnownCluster { uid: stored.cluster.clone(), epoch: stored.epoch };
        let known_cluster = Arc::new(Mutex::new(known));
        let mut identity = Self { path, stored, is_dirty: false, known_cluster };
        if identity.stored.agent.is_empty() {
            identity.stored.agent = random::hexadecimal()?;
            identity.store()?;
        }
        Ok(identity)
    }

    /// Returns the name under which an agent was last admitted and its id, without changing its
    /// directory.
    pub(super) fn admitted_node(data: &Path) -> io::Result<Option<(NodeName, String)>> {
        let parse = |bytes: &[u8]| serde_json::from_slice::<IdentityFile>(bytes);
        let stored = muster_disk::parse_optional(&data.join(FILE_NAME), parse)?;
        Ok(stored.and_then(|stored| Some((stored.node?, stored.agent))))
    }

    /// Returns a handle to the cluster that the agent knows now, whatever becomes of the file.
    pub(super) fn known_cluster(&self) -> Arc<Mutex<KnownCluster>> {
        Arc::clone(&self.known_cluster)
    }

    /// The agent's id.
    pub(super) fn agent(&self) -> &str {
        &self.stored.agent
    }

    /// Stores the cluster's uid.
    pub(super) fn set_cluster(&mut self, cluster: &str) -> io::Result<()> {
        if self.stored.cluster == cluster && !self.is_dirty {
            return Ok(());
        }
        cluster.clone_into(&mut self.stored.cluster);
        cluster.clone_into(&mut self.known_cluster.lock().uid);
        self.store()
    }

    /// Stores the name under which the node has been admitted.
    pub(super) fn set_node(&mut self, name: &NodeName) -> io::Result<()> {
        if self.stored.node.as_ref() == Some(name) && !self.is_dirty {
            return Ok(());
        }
        self.stored.node = Some(name.clone());
        self.store()
    }

    /// Stores the cluster's epoch, unless a later one is known.
    pub(super) fn raise_epoch(&mut self, epoch: u64) -> io::Result<()> {
        if epoch <= self.stored.epoch {
            return Ok(());
        }
        self.stored.epoch = epoch;
        self.known_cluster.lock().epoch = epoch;
        self.store()
    }

    /// Returns the agreed self-fencing promise and the member addresses.
    pub(super) fn agreed(&self) -> (FencingPromise, Vec<String>) {
        let FencingAgreement { known, cut_off, members } = self.stored.agreed.clone();
        let promise = match (known, cut_off) {
            (false, _) => FencingPromise::Unknown,
            (true, None) => FencingPromise::Nothing,
            (true, Some(after)) => FencingPromise::StopAfter(Millis(after)),
        };
        (promise, members)
    }

    /// Stores the self-fencing promise.
    pub(super) fn set_promise(&mut self, promise: FencingPromise) -> io::Result<()> {
        let (known, cut_off) = match promise {
            FencingPromise::Unknown => (false, None),
            FencingPromise::Nothing => (true, None),
            FencingPromise::StopAfter(after) => (true, Some(after.0)),
        };
        let members = self.stored.agreed.members.clone();
        self.set_agreement(FencingAgreement { known, cut_off, members })
    }

    /// Stores the member addresses.
    pub(super) fn set_members(&mut self, members: Vec<String>) -> io::Result<()> {
        self.set_agreement(FencingAgreement { members, ..self.stored.agreed.clone() })
    }

    fn set_agreement(&mut self, agreed: FencingAgreement) -> io::Result<()> {
        if self.stored.agreed == agreed && !self.is_dirty {
            return Ok(());
        }
        self.stored.agreed = agreed;
        self.store()
    }

    /// Returns the port on which the agent last served other agents.
    pub(super) fn witness_port(&self) -> Option<u16> {
        self.stored.witness_port
    }

    /// Stores the port on which the agent serves other agents.
    pub(super) fn set_witness_port(&mut self, port: u16) -> io::Result<()> {
        if self.stored.witness_port == Some(port) {
            return Ok(());
        }
        self.stored.witness_port = Some(port);
        self.store()
    }

    /// Returns the port on which the agent last watched replicas of other nodes.
    pub(super) fn watch_port(&self) -> Option<u16> {
        self.stored.watch_port
    }

    /// Stores the port on which the agent watches replicas of other nodes.
    pub(super) fn set_watch_port(&mut self, port: u16) -> io::Result<()> {
        if self.stored.watch_port.replace(port) == Some(port) { Ok(()) } else { self.store() }
    }

    /// Returns the watcher's secret. It is stored on first use, because running shims keep it.
    pub(super) fn watch_key(&mut self) -> io::Result<String> {
        if let Some(key) = &self.stored.watch_key {
            return Ok(key.clone());
        }
        let key = self.stored.watch_key.insert(random::hexadecimal()?).clone();
        self.store().map(|()| key)
    }

    fn store(&mut self) -> io::Result<()> {
        self.is_dirty = true;
        write_reserved(&self.path, &serde_json::to_vec(&self.stored)?, Durability::Synced)?;
        self.is_dirty = false;
        Ok(())
    }
}

fn damaged_error(path: &Path, error: &serde_json::Error) -> io::Error {
    let message = format!(
        "{} is damaged ({error}); move it away and free the node's name with `muster nodes remove`",
        path.display()
    );
    io::Error::new(io::ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cluster_and_the_agents_own_id_are_remembered() {
        let folder = tempfile::tempdir().unwrap();
        let mut identity = Identity::load(folder.path()).unwrap();
        assert_eq!(identity.known_cluster().lock().uid, "");
        assert_eq!(identity.agent().len(), 32);
        identity.set_cluster("c-1").unwrap();
        assert_eq!(Identity::load(folder.path()).unwrap().known_cluster().lock().uid, "c-1");
        assert_eq!(Identity::load(folder.path()).unwrap().agent(), identity.agent());
    }

    #[test]
    fn what_was_agreed_on_is_remembered() {
        let folder = tempfile::tempdir().unwrap();
        let mut identity = Identity::load(folder.path()).unwrap();
        assert_eq!(identity.agreed(), (FencingPromise::Unknown, Vec::new()));
        identity.set_promise(FencingPromise::StopAfter(Millis(60_000))).unwrap();
        identity.set_members(vec!["a:1".into()]).unwrap();
        identity.set_witness_port(7).unwrap();
        let reloaded = Identity::load(folder.path()).unwrap();
        let expected = (FencingPromise::StopAfter(Millis(60_000)), vec!["a:1".to_owned()]);
        assert_eq!((reloaded.agreed(), reloaded.witness_port()), (expected, Some(7)));
        identity.set_promise(FencingPromise::Nothing).unwrap();
        assert_eq!(Identity::load(folder.path()).unwrap().agreed().0, FencingPromise::Nothing);
    }

    #[test]
    fn a_running_agent_keeps_its_cluster_and_epoch_when_the_file_is_damaged() {
        let folder = tempfile::tempdir().unwrap();
        let mut identity = Identity::load(folder.path()).unwrap();
        let known = identity.known_cluster();
        identity.set_cluster("c-1").unwrap();
        identity.raise_epoch(3).unwrap();

        fs::write(folder.path().join("identity.json"), "").unwrap();
        assert_eq!(*known.lock(), KnownCluster { uid: "c-1".into(), epoch: 3 });
    }

    #[test]
    fn a_change_that_could_not_be_stored_is_stored_when_it_is_repeated() {
        let folder = tempfile::tempdir().unwrap();
        let mut identity = Identity::load(folder.path()).unwrap();
        fs::remove_dir_all(folder.path()).unwrap();
        identity.set_members(vec!["a:1".into()]).unwrap_err();

        fs::create_dir(folder.path()).unwrap();
        identity.set_members(vec!["a:1".into()]).unwrap();
        assert_eq!(Identity::load(folder.path()).unwrap().agreed().1, ["a:1"]);
    }

    #[test]
    fn a_damaged_identity_is_not_replaced_by_another() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("identity.json"), "{\"clus").unwrap();
        let error = Identity::load(folder.path()).unwrap_err();
        assert!(error.to_string().contains("muster nodes remove"), "{error}");
    }
}
