//! A replicated coordinator with one agent.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use rustix::process::Signal;
use serde_json::Value;

use crate::binary::Outcome;
use crate::daemon::{Instance, Role};
use crate::wait::until;

/// The members of a replicated coordinator, each with its own data directory, and one agent.
#[derive(Debug)]
pub struct Members {
    /// The members, in the order in which they joined.
    pub instances: Vec<Instance>,
    /// The agent's instance, which client commands also use.
    pub agent: Instance,
    /// Whether the members use TLS.
    is_secure: bool,
}

impl Members {
    /// Starts `count` voting members and a connected agent.
    pub fn start(count: usize) -> Self {
        Self::start_with_binary(count, None)
    }

    /// Like [`Members::start`], but `binary` overrides the binary under test.
    pub fn start_with_binary(count: usize, binary: Option<&Path>) -> Self {
        let mut first = Instance::new();
        first.binary = binary.map(Path::to_path_buf);
        first.start(Role::Coordinator);
        first.wait_until_ready();
        let mut agent = Instance::new();
        agent.binary = binary.map(Path::to_path_buf);
        Self::around(first, agent, count)
    }

    /// Adds members to a running one until there are `count`, and starts the agent.
    pub fn around(first: Instance, agent: Instance, count: usize) -> Self {
        let mut members = Self { instances: vec![first], agent, is_secure: false };
        for _ in 1..count {
            members.join();
        }
        members.wait_for_voters(count);
        members.share_addresses();
        members.agent.start(Role::Agent);
        members.agent.wait_for_node();
        members
    }

    /// Like [`Members::start`], with TLS.
    pub fn start_secure(count: usize) -> Self {
        let mut first = Instance::new();
        first.use_tls();
        first.coordinator_flags = vec!["--tls".into()];
        first.start(Role::Coordinator);
        first.wait_until_ready();
        let mut members = Self { instances: vec![first], agent: Instance::new(), is_secure: true };
        for _ in 1..count {
            members.join();
        }
        members.wait_for_voters(count);
        let addresses: Vec<String> = members.instances.iter().map(Instance::own_server).collect();
        members.agent.servers = Some(addresses.join(","));
        let token = members.join_token("agent").to_string_lossy().into_owned();
        members.agent.flags = vec!["--join-token-file".into(), token];
        members.agent.start(Role::Agent);
        until("the agent is connected", || {
            members.instances.iter().find_map(Instance::sessions).filter(|count| *count == 1)
        });
        members
    }

    /// Returns a file with a token for joining as `role`.
    fn join_token(&self, role: &str) -> PathBuf {
        let sponsor = &self.instances[0];
        if !self.is_secure {
            return sponsor.data().join("token");
        }
        let created = sponsor.muster(&["token", "create", "--role", role]).ok();
        let path = sponsor.data().join(format!("join-{role}-{}", self.instances.len()));
        std::fs::write(&path, created.stdout).expect("the file system is writable");
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600))
            .expect("the permissions can be set");
        path
    }

    /// Starts a new member that joins through the first one.
    pub fn join(&mut self) {
        self.join_through(0);
    }

    /// Starts a new member that joins through the member at index `sponsor`.
    pub fn join_through(&mut self, sponsor: usize) {
        let token = self.join_token("member");
        let sponsor = &self.instances[sponsor];
        let mut instance = Instance::new();
        instance.binary.clone_from(&sponsor.binary);
        if self.is_secure {
            instance.use_tls();
        }
        instance.coordinator_flags = vec![
            "--join".into(),
            sponsor.server().split("://").last().unwrap_or_default().to_owned(),
            "--join-token-file".into(),
            token.to_string_lossy().into_owned(),
        ];
        instance.coordinator_flags.extend(self.is_secure.then(|| "--tls".into()));
        instance.start(Role::Coordinator);
        self.instances.push(instance);
    }

    /// Gives clients and the agent the addresses of all members.
    pub fn share_addresses(&mut self) {
        let addresses: Vec<String> = self.instances.iter().map(Instance::own_server).collect();
        self.agent.servers = Some(addresses.join(","));
        self.agent.token = Some(self.token());
    }

    fn token(&self) -> PathBuf {
        self.instances[0].data().join("token")
    }

    /// Runs a client command against all members, or only against the first member if TLS is on.
    pub fn muster(&self, arguments: &[&str]) -> Outcome {
        if self.is_secure {
            self.instances[0].muster(arguments)
        } else {
            self.agent.muster(arguments)
        }
    }

    /// Returns the items of `muster members`, or `None` if no member responds.
    pub fn list(&self) -> Option<Vec<Value>> {
        let outcome = match self.agent.servers {
            Some(_) => self.muster(&["members", "-o", "json"]),
            None => self.instances[0].muster(&["members", "-o", "json"]),
        };
        (outcome.code == 0).then(|| outcome.json()["items"].as_array().cloned()).flatten()
    }

    /// Waits until there are exactly `count` members and all are voters.
    pub fn wait_for_voters(&self, count: usize) {
        until("all members vote", || {
            let list = self.list()?;
            let is_voter =
                |member: &&Value| matches!(member["role"].as_str(), Some("Leader" | "Voter"));
            (list.len() == count && list.iter().filter(is_voter).count() == count).then_some(())
        });
    }

    /// Waits for a leader that has a quorum, and returns its index.
    pub fn leader(&self) -> usize {
        until("a leader is elected", || self.leader_now())
    }

    /// Returns the index of the current leader, if there is one.
    pub fn leader_now(&self) -> Option<usize> {
        self.instances.iter().position(|instance| {
            let metrics = instance.get_http("/metrics").unwrap_or_default();
            metrics.lines().any(|line| line == "muster_is_leader 1")
        })
    }

    /// Waits until the given members have applied the same log index, and asserts that their state
    /// digests match.
    pub fn wait_for_agreement(&self, members: &[usize]) {
        until("all members agree", || {
            let states: Option<Vec<(u64, String)>> =
                members.iter().map(|member| self.instances[*member].applied()).collect();
            let states = states?;
            let (index, digest) = states.first()?.clone();
            let is_same = states.iter().all(|(applied, _)| *applied == index);
            if is_same {
                let same = states.iter().all(|(_, other)| *other == digest);
                assert!(same, "members differ at index {index}: {states:?}");
            }
            is_same.then_some(())
        });
    }

    /// Sends a signal to a member.
    pub fn signal(&mut self, member: usize, signal: Signal) {
        self.instances[member].daemon(Role::Coordinator).signal(signal);
    }
}
