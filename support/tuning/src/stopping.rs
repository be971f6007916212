//! Early stopping: rules that are evaluated at every report of a running trial.

use std::fmt;

use crate::description::{Goal, Setting};
use crate::problem::{Place, Problem};
use crate::settings::Settings;

/// How many reports in a row that are not finite show that a trial will not recover.
const DIVERGED_REPORTS: u64 = 3;
/// Katib's default for the `start_step` of `medianstop`.
const MEDIAN_START: u64 = 4;

/// A value of the objective that a trial reported.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Report {
    /// The report's sequence number, from 1, or its step for [`Stopping::should_stop_by_step`]. A
    /// curve may omit some reports.
    pub number: u64,
    /// The reported value.
    pub value: f64,
}

/// The reports of another trial.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Curve<'a> {
    /// Its reports, the oldest first.
    pub reports: &'a [Report],
    /// Whether the trial ran to successful completion.
    pub is_complete: bool,
}

/// A validated early stopping rule.
#[derive(Debug, Clone, PartialEq)]
pub struct Stopping(Rule);

#[derive(Debug, Clone, PartialEq)]
enum Rule {
    Median { trials: usize, start: Option<u64> },
    Rungs { first: u64, eta: f64 },
}

/// Why a trial should be stopped.
#[derive(Debug, Clone, PartialEq)]
pub struct Reason {
    /// The number of reports at which the trial was compared.
    pub reports: u64,
    /// The trial's best value up to then.
    pub best: f64,
    /// The value that it needed to reach.
    pub bound: f64,
    /// The number of other trials that the bound is based on.
    pub trials: usize,
    /// Whether the bound is their median. Otherwise it is the worst value among the trials that
    /// continue.
    pub is_median: bool,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { reports, best, bound, trials, .. } = self;
        let bound_of = if self.is_median { "the median" } else { "what the best had" };
        write!(
            f,
            "its best value after {reports} reports is {best}; {bound_of} of {trials} other trials \
             is {bound}"
        )
    }
}

impl Stopping {
    /// Validates the settings of a rule: `medianstop`, or `asha`, which lets one in `eta` trials
    /// continue at each rung. The rungs are at `start_step` reports, `eta` times as many, and so
    /// on.
    ///
    /// # Errors
    /// Returns every problem with the settings.
    pub fn new(name: &str, settings: &[Setting]) -> Result<Self, Vec<Problem>> {
        let mut settings = Settings::new(name, settings);
        let message = "start_step must be greater or equal than one (>=1)";
        let start = settings.integer("start_step", 1, message);
        let rule = match name {
            "medianstop" => {
                let message = "min_trials_required must be greater than zero (>0)";
                let trials = settings.integer("min_trials_required", 1, message);
                Rule::Median { trials: trials.unwrap_or(3) as usize, start }
            }
            "asha" => {
                let message = "eta must be greater or equal than two (>=2)";
                let eta = settings.float("eta", |eta| eta >= 2.0 && eta.is_finite(), message);
                Rule::Rungs { first: start.unwrap_or(1), eta: eta.unwrap_or(3.0) }
            }
            _ => {
                let text = format!("unknown algorithm name {name}; use medianstop or asha");
                return Err(vec![Problem::new(Place::Algorithm, text)]);
            }
        };
        let mut problems = Vec::new();
        settings.finish(&mut problems);
        if problems.is_empty() { Ok(Self(rule)) } else { Err(problems) }
    }

    /// Returns the number of the first report at which a trial is evaluated.
    fn start(&self) -> u64 {
        match self.0 {
            Rule::Median { start, .. } => start.unwrap_or(MEDIAN_START),
            Rule::Rungs { first, .. } => first,
        }
    }

    /// Returns whether to stop a trial whose report number `last` is not finite. `last_finite` is
    /// the number of the last report that was. A single overflow after good values is tolerated.
    pub fn has_diverged(&self, last: u64, last_finite: Option<u64>) -> bool {
        last >= self.start() && last_finite.is_none_or(|finite| last >= finite + DIVERGED_REPORTS)
    }

    /// Returns the first report at which a trial is evaluated and the value that it must reach by
    /// then, if that is known yet.
    pub fn first_bound(&self, goal: Goal, others: &[Curve<'_>]) -> Option<Report> {
        let number = self.start();
        let worst = Report { number, value: goal.loss(f64::MAX) };
        Some(Report { number, value: self.should_stop(goal, &[worst], others)?.bound })
    }

    /// Returns the reason to stop a running trial with these reports (oldest first), if there is
    /// one.
    pub fn should_stop(
        &self,
        goal: Goal,
        reports: &[Report],
        others: &[Curve<'_>],
    ) -> Option<Reason> {
        let last = reports.last()?.number;
        match self.0 {
            Rule::Median { .. } if last < self.start() => None,
            Rule::Median { trials, .. } => {
                let complete = others.iter().filter(|other| other.is_complete);
                let means = complete.filter_map(|other| mean(until(other.reports, last)));
                worse_than_median(goal, reports, means.collect(), trials)
            }
            Rule::Rungs { first, eta } => {
                let mut rung = first;
                while (rung as f64 * eta) as u64 <= last {
                    rung = (rung as f64 * eta) as u64;
                }
                if last < rung {
                    return None;
                }

                let reached = others.iter().filter(|other| {
                    other.reports.last().is_some_and(|report| report.number >= rung)
                });
                let values = reached.filter_map(|other| best(goal, until(other.reports, rung)));
                let mut losses: Vec<f64> = values.map(|value| goal.loss(value)).collect();
                losses.sort_by(f64::total_cmp);

                let own = best(goal, until(reports, rung))?;
                // One in `eta` trials continues, counting this one.
                let share = ((losses.len() + 1) as f64 / eta) as usize;
                let bound = *losses.get(share.checked_sub(1)?)?;
                let reason = Reason {
                    reports: rung,
                    best: own,
                    // `loss` is its own inverse.
                    bound: goal.loss(bound),
                    trials: losses.len(),
                    is_median: false,
                };

                (goal.loss(own) > bound).then_some(reason)
            }
        }
    }

    /// Whether the rule is `medianstop`.
    pub fn is_median(&self) -> bool {
        matches!(self.0, Rule::Median { .. })
    }

    /// Like [`Self::should_stop`] with `medianstop`, but takes the values that the other trials had
    /// at the same step, as Optuna's `MedianPruner` does. Their means include the high losses of
    /// the start, which almost every trial beats.
    pub fn should_stop_by_step(
        &self,
        goal: Goal,
        reports: &[Report],
        others: &[Curve<'_>],
    ) -> Option<Reason> {
        let Rule::Median { trials, start } = self.0 else { return None };
        let step = reports.last()?.number;
        if start.is_some_and(|start| step < start) {
            return None;
        }
        let came_as_far = others.iter().filter(|other| {
            other.is_complete && other.reports.last().is_some_and(|last| last.number >= step)
        });
        let values = came_as_far.filter_map(|other| until(other.reports, step).last());
        worse_than_median(goal, reports, values.collect(), trials)
    }
}

/// Compares the best of `reports` with the median of `values`, if there are at least `trials`.
fn worse_than_median(
    goal: Goal,
    reports: &[Report],
    mut values: Vec<f64>,
    trials: usize,
) -> Option<Reason> {
    if values.len() < trials {
        return None;
    }
    let last = reports.last()?.number;
    let bound = median(&mut values);
    let best = best(goal, until(reports, last))?;
    let reason = Reason { reports: last, best, bound, trials: values.len(), is_median: true };
    (goal.loss(best) > goal.loss(bound)).then_some(reason)
}

/// Returns the finite values of the reports up to number `last`.
fn until(reports: &[Report], last: u64) -> impl Iterator<Item = f64> + Clone {
    let reports = reports.iter().take_while(move |report| report.number <= last);
    reports.map(|report| report.value).filter(|value| value.is_finite())
}

fn mean(values: impl Iterator<Item = f64> + Clone) -> Option<f64> {
    let count = values.clone().count();
    (count > 0).then(|| values.sum::<f64>() / count as f64)
}

fn best(goal: Goal, values: impl Iterator<Item = f64>) -> Option<f64> {
    values.min_by(|a, b| goal.loss(*a).total_cmp(&goal.loss(*b)))
}

/// Returns the median of `values`, which must not be empty.
fn median(values: &mut [f64]) -> f64 {
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    if values.len() % 2 == 1 { values[middle] } else { 0.5 * (values[middle - 1] + values[middle]) }
}
