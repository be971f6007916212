//! Whether something can answer requests, and if not, why.

use muster_kinds::rfc3339;
use muster_kinds::serving::{
    Condition, ConditionStatus, ConditionType, FailureInfo, FailureReason, ModelState, Unservable,
};

use crate::replica_set::ReplicaFailure;

/// How the causes of failures name the only rank of a pod.
const RANK_NAME: &str = "pod-0";

/// The condition of a revision, a component or a whole service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    Ready,
    /// No replica is on a node. The text says what it waits for.
    Pending(String),
    /// A replica is being prepared, or loads its model.
    Loading(String),
    /// Replicas fail, or cannot be created.
    Failed(Box<FailureInfo>),
    /// The user has to act, for a reason that is not about a model.
    Blocked {
        reason: &'static str,
        message: String,
    },
}

/// Says which replica has failed and why, without its log.
pub(super) fn describe_failure(failure: &ReplicaFailure) -> String {
    let ReplicaFailure { replica, cause, .. } = failure;
    match cause.strip_prefix(RANK_NAME) {
        Some(predicate) => format!("Replica {replica}{predicate}"),
        None => format!("Replica {replica} failed: {cause}"),
    }
}

impl Verdict {
    pub(super) fn failed(reason: FailureReason, message: String, revision: Option<&str>) -> Self {
        Self::Failed(Box::new(FailureInfo {
            reason,
            message,
            location: None,
            model_revision_name: revision.map(str::to_owned),
            exit_code: None,
            time: None,
        }))
    }

    /// `has_loaded` is whether the revision has served before.
    pub(super) fn of_replica(failure: &ReplicaFailure, revision: &str, has_loaded: bool) -> Self {
        let ReplicaFailure { replica, cause, log, exit_code, at } = failure;
        let mut message = describe_failure(failure);
        if let Some(log) = log.as_deref().map(str::trim).filter(|log| !cause.contains(log)) {
            message = format!("{message}\n{log}");
        }
        Self::Failed(Box::new(FailureInfo {
            reason: if has_loaded {
                FailureReason::RuntimeUnhealthy
            } else {
                FailureReason::ModelLoadFailed
            },
            message,
            location: Some(replica.clone()),
            model_revision_name: Some(revision.to_owned()),
            exit_code: exit_code.map(i32::from),
            time: Some(rfc3339(*at)),
        }))
    }

    /// Returns the verdict that most needs attention, and the first among equals.
    pub(super) fn worst(verdicts: impl IntoIterator<Item = Self>) -> Self {
        verdicts.into_iter().min_by_key(Self::status).unwrap_or(Self::Ready)
    }

    pub(super) fn status(&self) -> ConditionStatus {
        match self {
            Self::Ready => ConditionStatus::True,
            Self::Pending(_) | Self::Loading(_) => ConditionStatus::Unknown,
            Self::Failed(_) | Self::Blocked { .. } => ConditionStatus::False,
        }
    }

    pub(super) fn failure(&self) -> Option<&FailureInfo> {
        match self {
            Self::Failed(failure) => Some(failure),
            _ => None,
        }
    }

    pub(super) fn model_state(&self) -> ModelState {
        match self {
            Self::Ready => ModelState::Loaded,
            Self::Pending(_) | Self::Blocked { .. } => ModelState::Pending,
            Self::Loading(_) => ModelState::Loading,
            Self::Failed(_) => ModelState::FailedToLoad,
        }
    }

    /// Returns the verdict as a condition, without its transition time.
    pub(super) fn condition(&self, kind: ConditionType) -> Condition {
        let (reason, message) = match self {
            Self::Ready => (String::new(), String::new()),
            Self::Pending(message) => ("Pending".to_owned(), message.clone()),
            Self::Loading(message) => ("Loading".to_owned(), message.clone()),
            Self::Failed(failure) => (failure.reason.to_string(), failure.message.clone()),
            Self::Blocked { reason, message } => ((*reason).to_owned(), message.clone()),
        };
        Condition { reason, message, ..Condition::new(kind, self.status()) }
    }
}

impl From<Unservable> for Verdict {
    fn from(error: Unservable) -> Self {
        Self::failed(error.reason, error.message, None)
    }
}
