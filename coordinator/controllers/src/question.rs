//! Questions that a controller cannot answer from the state, and their answers.

use std::collections::{BTreeMap, BTreeSet};

use muster_kinds::experiments::{Setting, StoppingRule};
use muster_model::{JobId, Timestamp};

use crate::notebooks::Activity;

/// A request for information from outside the state. Equal questions of one object are asked once.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Question {
    /// Asks the suggestion service of an experiment for the next trials.
    Suggestions {
        /// The number of trials started so far, which distinguishes one request from the next.
        started: u64,
    },
    /// Asks the early stopping service of an experiment for the rules of a new trial.
    StoppingRules {
        /// The name of the experiment.
        experiment: String,
    },
    /// Asks the server of a notebook about its kernels and terminals.
    Activity {
        job: JobId,
        /// The path below which the server answers, with a trailing slash.
        base_path: String,
        /// The time of the previous check, which distinguishes one request from the next.
        previous: Option<Timestamp>,
    },
    /// Asks whether every one of these files exists on a node or in its bucket, and has lost no
    /// contents.
    FilesExist {
        /// The absolute paths or bucket URIs of the files.
        uris: BTreeSet<String>,
        /// The folder of the step that wrote them.
        folder: String,
        /// The bytes that the entries of that folder had when the step ended, by name.
        sizes: BTreeMap<String, u64>,
    },
    /// Asks the webhook of a notification to accept it.
    Delivery {
        /// No call starts after this time.
        deadline: Timestamp,
    },
}

/// The answer to a [`Question`]: the matching variant, or [`Answer::Unavailable`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The reply of the suggestion service.
    Suggestions(Reply),
    /// The rules for the trial.
    StoppingRules(Vec<StoppingRule>),
    /// What the notebook's server has reported.
    Activity(Activity),
    /// Whether all of the files exist.
    FilesExist(bool),
    /// The webhook has accepted the notification.
    Delivered,
    /// There is no answer, for this reason. The question is asked again at the object's next
    /// [`wake`](crate::Outcome::wake).
    Unavailable(String),
}

/// The reply of a suggestion service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The trials to run next. An empty list ends the search, unless trials are still active.
    Suggested {
        /// The proposed trials.
        trials: Vec<Proposal>,
        /// Algorithm settings to send back to the service with the next request.
        settings: Vec<Setting>,
    },
    /// The service rejects the experiment, for this reason.
    Refused(String),
}

/// A trial that a suggestion service proposes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposal {
    /// The name of the trial. If it is empty, a name is generated.
    pub name: String,
    /// Parameter values by parameter name.
    pub assignments: BTreeMap<String, String>,
    /// Labels to put on the trial.
    pub labels: BTreeMap<String, String>,
}
