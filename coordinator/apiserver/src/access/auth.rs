//! Snapshots of the people, tokens, revocations and role bindings that requests are checked with.

use std::sync::Arc;

use muster_model::{Millis, Timestamp};
use muster_state::{
    Change, Changes, Digest, Index, People, Revocation, State, Table, is_access_object,
};
use muster_trust::Issuance;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::rbac::Rbac;

/// The point before which the certificates of a subject are invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RevocationPoint {
    time: Timestamp,
    log_index: Index,
}

impl RevocationPoint {
    /// Returns the latest revocation of `subject`.
    pub fn of(state: &State, subject: &String) -> Option<Self> {
        Self::in_table(&state.tables().revocations, subject)
    }

    fn in_table(revocations: &Table<String, Revocation>, subject: &String) -> Option<Self> {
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

/// People, tokens, revocations and role bindings at one point in time.
#[derive(Debug, Clone)]
pub struct AuthSnapshot {
    pub(super) people: People,
    /// The revocations, by subject.
    revocations: Table<String, Revocation>,
    /// The permissions granted by role bindings.
    pub(super) rbac: Arc<Rbac>,
    /// The [`State::access_digest`] that `rbac` was built for.
    access_digest: Digest,
    /// For how long after a sign-in the provider's groups count.
    pub(super) groups_ttl: Option<Millis>,
}

impl AuthSnapshot {
    /// Takes constant time unless roles or bindings have changed since `previous`, so a sign-in
    /// costs the same for any number of people.
    fn new(state: &State, previous: Option<&Self>, groups_ttl: Option<Millis>) -> Self {
        let access_digest = state.access_digest();
        let rbac = match previous {
            Some(previous) if previous.access_digest == access_digest => Arc::clone(&previous.rbac),
            _ => Arc::new(Rbac::from_state(state)),
        };
        let revocations = state.tables().revocations.clone();
        Self { people: state.people(), revocations, rbac, access_digest, groups_ttl }
    }

    /// Returns whether any of `changes` can affect a snapshot.
    pub fn depends_on(changes: &Changes) -> bool {
        changes.iter().any(|change| match change {
            Change::Token(..) | Change::Person(..) | Change::Revocation(..) => true,
            Change::Object(key, _) => is_access_object(key),
            _ => false,
        })
    }

    /// Returns whether a certificate of `subject` is revoked.
    pub fn is_revoked(&self, subject: &str, issued: Issuance) -> bool {
        let point = RevocationPoint::in_table(&self.revocations, &subject.to_owned());
        point.is_some_and(|point| point.covers(issued))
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
    groups_ttl: Option<Millis>,
}

/// A snapshot with the change count at which it was built.
#[derive(Debug)]
struct CachedSnapshot {
    changes: u64,
    snapshot: Arc<AuthSnapshot>,
}

impl AuthCache {
    /// Creates a cache over `states`. `changes` must be incremented whenever
    /// [`AuthSnapshot::depends_on`] returns true. `groups_ttl` limits the provider's groups.
    pub fn new(
        states: watch::Receiver<Arc<State>>,
        changes: watch::Receiver<u64>,
        groups_ttl: Option<Millis>,
    ) -> Self {
        Self { states, changes, cached: Arc::default(), groups_ttl }
    }

    /// Returns the snapshot of exactly this state, which the latest one may lag behind.
    pub(super) fn snapshot_of(&self, state: &State) -> AuthSnapshot {
        AuthSnapshot::new(state, Some(&self.snapshot()), self.groups_ttl)
    }

    /// Returns the latest state.
    pub(super) fn state(&self) -> Arc<State> {
        Arc::clone(&self.states.borrow())
    }

    /// Returns the latest snapshot.
    pub fn snapshot(&self) -> Arc<AuthSnapshot> {
        let count = *self.changes.borrow();
        let mut cached = self.cached.lock();
        match &*cached {
            Some(cached) if cached.changes == count => Arc::clone(&cached.snapshot),
            _ => {
                let state = Arc::clone(&self.states.borrow());
                let previous = cached.as_ref().map(|cached| &*cached.snapshot);
                let snapshot = Arc::new(AuthSnapshot::new(&state, previous, self.groups_ttl));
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
