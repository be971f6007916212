//! Tokens, revocations and role bindings as the state has them, which every request is judged by.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_model::{ObjectKey, Timestamp, TokenId};
use muster_state::{Change, Changes, State, Token};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::rbac::{GROUP, Rbac};

/// Tokens, revocations and role bindings at one time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuthSnapshot {
    tokens: BTreeMap<TokenId, Token>,
    /// By subject: certificates made before do not count.
    revoked: BTreeMap<String, Timestamp>,
    /// What role bindings give.
    pub(super) rbac: Rbac,
}

impl AuthSnapshot {
    fn of(state: &State) -> Self {
        let tables = state.tables();
        let tokens = tables.tokens.iter().map(|(id, token)| (id.clone(), token.clone())).collect();
        let revoked =
            tables.revocations.iter().map(|(subject, one)| (subject.clone(), one.before)).collect();
        Self { tokens, revoked, rbac: Rbac::of(state) }
    }

    /// Whether changes may make another snapshot of this.
    #[must_use]
    pub fn depends_on(changes: &Changes) -> bool {
        let is_role =
            |key: &ObjectKey| key.resource == "serviceaccounts" || key.resource.ends_with(GROUP);
        changes.iter().any(|change| match change {
            Change::Token(..) | Change::Revocation(..) => true,
            Change::Object(key, _) => is_role(key),
            _ => false,
        })
    }

    pub(crate) fn token(&self, id: &TokenId) -> Option<&Token> {
        self.tokens.get(id)
    }

    /// Whether a certificate for `subject`, made at `since` (Unix seconds), was taken back.
    #[must_use]
    pub fn is_revoked(&self, subject: &str, since: i64) -> bool {
        let made = Timestamp(u64::try_from(since).unwrap_or(0).saturating_mul(1000));
        self.revoked.get(subject).is_some_and(|before| made < *before)
    }
}

/// The newest [`AuthSnapshot`], made by whoever asks first after something has changed.
#[derive(Debug, Clone)]
pub struct Authorities {
    states: watch::Receiver<Arc<State>>,
    /// Counts the changes that matter. A state is shown before its changes are counted.
    pub(super) changes: watch::Receiver<u64>,
    made: Arc<Mutex<Option<Made>>>,
}

/// A snapshot, and how many changes there were when it was made.
#[derive(Debug)]
struct Made {
    changes: u64,
    snapshot: Arc<AuthSnapshot>,
}

impl Authorities {
    /// What `states` say; `changes` counts whenever [`AuthSnapshot::depends_on`] says so.
    #[must_use]
    pub fn new(states: watch::Receiver<Arc<State>>, changes: watch::Receiver<u64>) -> Self {
        Self { states, changes, made: Arc::default() }
    }

    /// The newest snapshot.
    #[must_use]
    pub fn snapshot(&self) -> Arc<AuthSnapshot> {
        let count = *self.changes.borrow();
        let mut made = self.made.lock();
        match &*made {
            Some(made) if made.changes == count => Arc::clone(&made.snapshot),
            _ => {
                let state = Arc::clone(&self.states.borrow());
                let snapshot = Arc::new(AuthSnapshot::of(&state));
                *made = Some(Made { changes: count, snapshot: Arc::clone(&snapshot) });
                snapshot
            }
        }
    }

    /// Waits until a certificate was taken back. Answers whether it was; otherwise the coordinator stops.
    pub async fn revoked(&self, subject: &str, since: i64) -> bool {
        let mut changes = self.changes.clone();
        loop {
            changes.borrow_and_update();
            if self.snapshot().is_revoked(subject, since) {
                return true;
            }
            if changes.changed().await.is_err() {
                return false;
            }
        }
    }
}
