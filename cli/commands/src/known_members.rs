//! The members that a login has learned from its cluster, besides the addresses that the user gave.
//!
//! They have a file of their own, so that an update cannot undo a concurrent login or logout. A
//! workstation may have no route to them, so a command uses one only after it has answered with a
//! certificate from the login's authority.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use jiff::Timestamp;
use muster_trust::{
    ClusterInfo, DiscoveryError, Fingerprint, ServerTrust, read_private, write_private,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::last_member;
use crate::login::{Login, config_folder};

const FILE_NAME: &str = "members.json";
/// The age at which a command updates the list.
const MAX_AGE: Duration = Duration::from_secs(300);
/// How long an address may take to describe its cluster.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Most commands end within this time, and so never contact the learned members.
const FIRST_PROBE_DELAY: Duration = Duration::from_millis(250);
/// How often a running command tries the members that have not answered yet.
const PROBE_INTERVAL: Duration = Duration::from_secs(30);

/// The contents of the file.
#[derive(Serialize, Deserialize)]
struct Saved {
    authority: String,
    /// The login's own addresses, separated by commas.
    server: String,
    /// The URLs of the other members.
    members: Vec<String>,
    /// When the cluster was last asked, in Unix seconds.
    checked_at: i64,
}

/// The addresses of a login's cluster.
pub(crate) struct KnownMembers {
    authority: Fingerprint,
    saved: Saved,
}

impl KnownMembers {
    /// Reads what the login has learned. Returns `None` if its credentials cannot be read.
    pub(crate) fn load(login: &Login) -> Option<Self> {
        let text = path().and_then(|path| read_private(&path).ok()).unwrap_or_default();
        Some(Self::parse(&text, login.authority().ok()?, &login.server))
    }

    /// A damaged file, or that of another login, counts as an outdated, empty list.
    fn parse(text: &str, authority: Fingerprint, server: &str) -> Self {
        let empty = Saved {
            authority: authority.to_string(),
            server: server.to_owned(),
            members: Vec::new(),
            checked_at: 0,
        };
        let saved = match serde_json::from_str::<Saved>(text) {
            Ok(saved) if saved.authority == empty.authority && saved.server == server => saved,
            _ => empty,
        };
        Self { authority, saved }
    }

    /// Returns the URLs of the other members.
    pub(crate) fn learned(&self) -> &[String] {
        &self.saved.members
    }

    /// Whether the list is due for an update. It also is if the clock has been set back.
    pub(crate) fn is_outdated(&self, now: Timestamp) -> bool {
        now.as_second().abs_diff(self.saved.checked_at) >= MAX_AGE.as_secs()
    }

    /// Asks the cluster for its members and saves them. The list is kept if nobody answers.
    pub(crate) fn refresh(&mut self) {
        let server = &self.saved.server;
        let mut cluster = describe(&last_member::preferred_order(server), self.authority);
        if matches!(cluster, Some(Ok(_))) {
            last_member::forget_substitute(server);
        } else if let Some(member) = last_member::substitute(server) {
            cluster = describe(&member, self.authority);
        }
        if let Some(Ok(cluster)) = cluster {
            self.saved.members = other_addresses(&cluster.server, server);
        }

        // A failure to save only makes the next command ask again.
        self.saved.checked_at = Timestamp::now().as_second();
        if let (Some(path), Ok(text)) = (path(), serde_json::to_string_pretty(&self.saved)) {
            let _ = write_private(&path, &text);
        }
    }

    /// Whether all of `servers` are addresses of the login or of its members.
    pub(crate) fn contains_all(&self, servers: &str) -> bool {
        other_addresses(servers, &self.saved.server).iter().all(|url| self.learned().contains(url))
    }

    /// Whether one of `servers` answers with a certificate from the login's authority.
    pub(crate) fn is_served_by(&self, servers: &str) -> bool {
        matches!(describe(servers, self.authority), Some(Ok(_)))
    }

    /// Whether the login may be used for `servers`. Its credentials pin the authority, so that
    /// they never reach a server that fails the TLS handshake, whatever this returns.
    pub(crate) fn may_include(&self, servers: &str) -> bool {
        if self.contains_all(servers) {
            return true;
        }
        !matches!(describe(servers, self.authority), Some(Err(DiscoveryError::Untrusted { .. })))
    }

    /// Looks for reachable members in the background. The function returns those found so far, and
    /// the search ends when it is dropped.
    pub(crate) fn search(self) -> impl Fn() -> Vec<String> + Send + Sync + 'static {
        let found = Arc::new(Mutex::new(Vec::<String>::new()));
        let results = Arc::downgrade(&found);
        let authority = self.authority;
        let mut remaining = self.saved.members;

        if !remaining.is_empty() {
            std::thread::spawn(move || {
                std::thread::park_timeout(FIRST_PROBE_DELAY);
                while !remaining.is_empty() {
                    let Some(results) = results.upgrade() else { return };
                    probe(&remaining, authority, &results);
                    let found = results.lock().clone();
                    remaining.retain(|url| !found.contains(url));
                    drop(results);
                    std::thread::park_timeout(PROBE_INTERVAL);
                }
            });
        }
        move || found.lock().clone()
    }
}

/// Returns the login's addresses. If they do not answer, the members that do come before them.
pub(crate) fn working_addresses(login: &Login) -> String {
    let mut addresses = Vec::new();
    if let Some(known) = KnownMembers::load(login)
        && !known.learned().is_empty()
        && !known.is_served_by(&login.server)
    {
        addresses = reachable(known.learned(), known.authority);
    }
    addresses.push(login.server.clone());
    addresses.join(",")
}

/// Returns `servers`, followed by the other members of their cluster that this machine reaches.
pub(crate) fn with_reachable_members(servers: &str, authority: Fingerprint) -> String {
    let mut addresses = vec![servers.to_owned()];
    if let Some(Ok(cluster)) = describe(&last_member::preferred_order(servers), authority) {
        addresses.extend(reachable(&other_addresses(&cluster.server, servers), authority));
    }
    addresses.join(",")
}

/// Deletes the list. It holds no secret, so errors are ignored.
pub(crate) fn forget() {
    if let Some(path) = path() {
        let _ = std::fs::remove_file(path);
    }
}

fn path() -> Option<PathBuf> {
    config_folder().map(|folder| folder.join(FILE_NAME))
}

/// Returns the addresses of `all` that are not in `given`, sorted.
fn other_addresses(all: &str, given: &str) -> Vec<String> {
    let mut others = Vec::new();
    for address in last_member::split(all) {
        if !last_member::split(given).any(|known| known == address) {
            others.push(address.to_owned());
        }
    }
    others.sort();
    others
}

/// Asks the first of `urls` that answers about its cluster. Returns `None` after a timeout.
fn describe(urls: &str, authority: Fingerprint) -> Option<Result<ClusterInfo, DiscoveryError>> {
    let trust = &ServerTrust::Pinned(authority);
    block_on(move || ClusterInfo::fetch(urls, trust))
}

fn reachable(urls: &[String], authority: Fingerprint) -> Vec<String> {
    let found = Mutex::new(Vec::new());
    probe(urls, authority, &found);
    let mut found = found.into_inner();
    found.sort();
    found
}

/// Tries all of `urls` at once, and adds each to `found` as soon as it proves to be a member.
fn probe(urls: &[String], authority: Fingerprint, found: &Mutex<Vec<String>>) {
    let trust = &ServerTrust::Pinned(authority);
    block_on(move || join_all(urls.iter().map(move |url| probe_one(url, trust, found))));
}

async fn probe_one(url: &str, trust: &ServerTrust, found: &Mutex<Vec<String>>) {
    if ClusterInfo::fetch(url, trust).await.is_ok() {
        found.lock().push(url.to_owned());
    }
}

/// Runs a future for at most [`PROBE_TIMEOUT`]. It gets a thread of its own, because the caller
/// may be inside a runtime.
fn block_on<T: Send, F: Future<Output = T>>(start: impl FnOnce() -> F + Send) -> Option<T> {
    let run = move || {
        let runtime = muster_service::current_thread_runtime().ok()?;
        let result = runtime.block_on(async { tokio::time::timeout(PROBE_TIMEOUT, start()).await });
        // A name lookup may still be running.
        runtime.shutdown_background();
        result.ok()
    };
    std::thread::scope(|scope| scope.spawn(run).join().ok().flatten())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVER: &str = "https://a:1";

    fn authority(digit: &str) -> Fingerprint {
        Fingerprint::parse(&digit.repeat(64)).unwrap()
    }

    fn known() -> KnownMembers {
        let saved = Saved {
            authority: authority("a").to_string(),
            server: SERVER.to_owned(),
            members: vec!["https://b:1".to_owned()],
            checked_at: 1000,
        };
        KnownMembers { authority: authority("a"), saved }
    }

    #[test]
    fn a_list_belongs_to_one_authority_and_one_login() {
        let text = serde_json::to_string(&known().saved).unwrap();
        assert_eq!(KnownMembers::parse(&text, authority("a"), SERVER).learned(), ["https://b:1"]);

        for other in [
            KnownMembers::parse(&text, authority("b"), SERVER),
            KnownMembers::parse(&text, authority("a"), "https://c:1"),
            KnownMembers::parse("{", authority("a"), SERVER),
        ] {
            assert!(other.learned().is_empty());
            assert!(other.is_outdated(Timestamp::from_second(1000).unwrap()));
        }
    }

    #[test]
    fn a_list_is_outdated_after_five_minutes_or_when_the_clock_is_set_back() {
        let is_outdated = |second| known().is_outdated(Timestamp::from_second(second).unwrap());
        assert!(!is_outdated(1299));
        assert!(is_outdated(1300));
        assert!(is_outdated(0));
    }

    #[test]
    fn the_addresses_of_the_user_are_not_learned_again() {
        let all = "https://c:1,https://a:1,https://b:1";
        let others = other_addresses(all, "https://tunnel:1, https://a:1/");
        assert_eq!(others, ["https://b:1", "https://c:1"]);

        assert!(known().contains_all("https://b:1/, https://a:1"));
        assert!(!known().contains_all("https://b:1,https://c:1"));
    }

    #[tokio::test]
    async fn an_address_that_only_accepts_connections_is_not_a_member() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        assert!(reachable(&[url], authority("a")).is_empty());
    }
}
