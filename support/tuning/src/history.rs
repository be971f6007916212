//! Existing trials, and suggestions for new ones.

use std::collections::{BTreeMap, BTreeSet};

use crate::description::Goal;
use crate::space::{Point, Space};

/// An existing trial.
#[derive(Debug, Clone, PartialEq)]
pub struct Trial {
    /// The name of the trial.
    pub name: String,
    /// The trial's parameter values.
    pub assignments: BTreeMap<String, String>,
    /// The trial's labels, including those of its suggestion.
    pub labels: BTreeMap<String, String>,
    /// The trial's result so far.
    pub outcome: Outcome,
}

/// The result of a trial.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Outcome {
    /// The trial is running or pending.
    Running,
    /// The trial succeeded with this objective value.
    Succeeded(f64),
    /// The trial was stopped early, with its objective value up to then.
    Stopped(Option<f64>),
    /// The trial failed, was killed, or did not report the objective.
    Failed,
}

impl Outcome {
    /// Returns the objective value, if there is a finite one.
    pub(crate) fn value(self) -> Option<f64> {
        match self {
            Self::Succeeded(value) | Self::Stopped(Some(value)) => {
                value.is_finite().then_some(value)
            }
            _ => None,
        }
    }
}

/// The result of a request for new trials.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Suggestions {
    /// The trials to create. There may be fewer than requested if the algorithm must first wait for
    /// results.
    pub trials: Vec<Suggestion>,
    /// Whether the search has ended and will suggest no more trials.
    pub is_over: bool,
}

/// A trial to create.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Suggestion {
    /// The trial's parameter values.
    pub assignments: BTreeMap<String, String>,
    /// The trial's labels. They must be passed back in [`Trial::labels`].
    pub labels: BTreeMap<String, String>,
    /// The suffix of the trial's name, after the experiment's name and a dash, if the algorithm
    /// names its trials.
    pub name: Option<String>,
}

impl Suggestion {
    pub(crate) fn new(assignments: BTreeMap<String, String>) -> Self {
        Self { assignments, ..Self::default() }
    }
}

/// The trials as points of the space.
#[derive(Debug, Clone, Default)]
pub(crate) struct History {
    /// The trials that have ended, oldest first.
    pub(crate) done: Vec<Observation>,
    /// The trials that have no value yet.
    pub(crate) running: Vec<Point>,
    /// The keys of all points that were tried, regardless of outcome.
    seen: BTreeSet<Vec<u64>>,
}

/// A point with its value.
#[derive(Debug, Clone)]
pub(crate) struct Observation {
    pub(crate) point: Point,
    /// The objective as a loss: lower is better. It is infinite if the trial has no result.
    pub(crate) loss: f64,
}

impl Observation {
    pub(crate) fn has_failed(&self) -> bool {
        self.loss.is_infinite()
    }
}

impl History {
    pub(crate) fn new(space: &Space, goal: Goal, trials: &[Trial]) -> Self {
        let mut history = Self::default();
        for trial in trials {
            // Ignore trials that lie outside the space.
            let Some(point) = space.read(&trial.assignments) else { continue };
            history.seen.insert(space.key(&point));
            match (trial.outcome, trial.outcome.value()) {
                (_, Some(value)) => {
                    history.done.push(Observation { point, loss: goal.loss(value) });
                }
                (Outcome::Running, None) => history.running.push(point),
                (_, None) => history.done.push(Observation { point, loss: f64::INFINITY }),
            }
        }
        history
    }

    /// Adds a point that is about to be tried.
    pub(crate) fn start(&mut self, space: &Space, point: Point) {
        self.seen.insert(space.key(&point));
        self.running.push(point);
    }

    /// Returns the trials that have a result.
    pub(crate) fn measured(&self) -> impl Iterator<Item = &Observation> {
        self.done.iter().filter(|observation| !observation.has_failed())
    }

    pub(crate) fn has_seen(&self, space: &Space, point: &Point) -> bool {
        self.seen.contains(&space.key(point))
    }

    /// Returns the number of distinct points that were tried.
    pub(crate) fn seen(&self) -> usize {
        self.seen.len()
    }
}
