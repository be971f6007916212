//! Snapshots of the tokens, revocations and role bindings against which requests are checked.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_model::{ObjectKey, Timestamp, TokenId};
use muster_state::{Change, Changes, Index, State, Token};
use muster_trust::Issuance;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::rbac::{RBAC_GROUP, Rbac};

/// The point before which the certificates of a subject are invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RevocationPoint {
    time: Timestamp,
    log_index: Index,
}

impl RevocationPoint {
    /// Returns the latest revocation of `subject`.
    pub fn of(state: &State, subject: &String) -> Option<Self> {
        let revocations = &state.tables().revocations;
        let time = revocations.get(subject)?.before;
        Some(Self { time, log_index: revocations.version(subject)? })
    }

    /// Returns whether a certificate is earlier by either measure. Cluster time may have been reset
    /// backwards since it was issued, and a restore repeats log indexes.
    pub fn covers(self, issued: Issuance) -> bool {
        let time = Timestamp(u64::try_from(issued.time).unwrap_or(0).saturating_mul(1000));
        time < self.time || issued.log_index.is_some_and(|index| index < self.log_index.0)
    }
}

/// Tokens, revocations and role bindings at one point in time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuthSnapshot {
    tokens: BTreeMap<TokenId, Token>,
    /// The revocations, by subject.
    revoked: BTreeMap<String, RevocationPoint>,
    /// The permissions granted by role bindings.
    pub(super) rbac: Rbac,
}

impl AuthSnapshot {
    fn from_state(state: &State) -> Self {
        let tables = state.tables();
        let tokens = tables.tokens.iter().map(|(id, token)| (id.clone(), token.clone())).collect();
        let revoked = tables
            .revocations
            .iter()
            .filter_map(|(subject, _)| {
                Some((subject.clone(), RevocationPoint::of(state, subject)?))
            })
            .collect();
        Self { tokens, revoked, rbac: Rbac::from_state(state) }
    }

    /// Returns whether any of `changes` can affect a snapshot.
    pub fn depends_on(changes: &Changes) -> bool {
        let is_rbac_object = |key: &ObjectKey| {
            key.resource == "serviceaccounts" || key.resource.ends_with(RBAC_GROUP)
        };
        changes.iter().any(|change| match change {
            Change::Token(..) | Change::Revocation(..) => true,
            Change::Object(key, _) => is_rbac_object(key),
            _ => false,
        })
    }

    pub(crate) fn token(&self, id: &TokenId) -> Option<&Token> {
        self.tokens.get(id)
    }

    /// Returns whether a certificate of `subject` is revoked.
    pub fn is_revoked(&self, subject: &str, issued: Issuance) -> bool {
        self.revoked.get(subject).is_some_and(|point| point.covers(issued))
    }
}

/// Caches the latest [`AuthSnapshot`], and rebuilds it on first use after a change.
#[derive(Debug, Clone)]
pub struct AuthCache {
    states: watch::Receiver<Arc<State>>,
    /// Counts the changes that affect snapshots. A state is published before its changes
    /// are counted.
    pub(super) changes: watch::Receiver<u64>,
    cached: Arc<Mutex<Option<CachedSnapshot>>>,
}

/// A snapshot with the change count at which it was built.
#[derive(Debug)]
struct CachedSnapshot {
    changes: u64,
    snapshot: Arc<AuthSnapshot>,
}

impl AuthCache {
    /// Creates a cache over `states`. `changes` must be incremented whenever
    /// [`AuthSnapshot::depends_on`] returns true.
    pub fn new(states: watch::Receiver<Arc<State>>, changes: watch::Receiver<u64>) -> Self {
        Self { states, changes, cached: Arc::default() }
    }

    /// Returns the latest snapshot.
    pub fn snapshot(&self) -> Arc<AuthSnapshot> {
        let count = *self.changes.borrow();
        let mut cached = self.cached.lock();
        match &*cached {
            Some(cached) if cached.changes == count => Arc::clone(&cached.snapshot),
            _ => {
                let state = Arc::clone(&self.states.borrow());
                let snapshot = Arc::new(AuthSnapshot::from_state(&state));
                *cached = Some(CachedSnapshot { changes: count, snapshot: Arc::clone(&snapshot) });
                snapshot
            }
        }
    }

    /// Waits until a certificate is revoked and returns true. Returns false if the coordinator
    /// stops first.
    pub async fn revoked(&self, subject: &str, issued: Issuance) -> bool {
        let mut changes = self.changes.clone();
        loop {
            changes.borrow_and_update();
            if self.snapshot().is_revoked(subject, issued) {
                return true;
            }
            if changes.changed().await.is_err() {
                return false;
            }
        }
    }
}
