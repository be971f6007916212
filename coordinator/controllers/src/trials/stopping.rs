//! Early stopping of unpromising trials, evaluated each time a trial reports metrics.

use muster_kinds::experiments::{
    Comparison, EXPERIMENTS, ObjectiveType, StoppingRule, TrialPhase, TrialSpec, settings,
};
use muster_model::annotations::ExperimentOptions;
use muster_model::curves::{Axis, Point};
use muster_model::{Metric, Sample, Uid};
use muster_state::{Index, Object, Owned};
use muster_tuning::Goal;
use muster_tuning::stopping::{Curve, Reason, Report, Stopping};
use serde_json::Value;

use super::{TRIALS, status};
use crate::controller::View;
use crate::question::{Answer, Question};
use crate::services::stopping_services;

/// The maximum number of trials in each phase that a trial is compared with. The newest are used.
const MAX_COMPARED_TRIALS: usize = 500;
/// The phases of the trials that are used for comparison.
const COMPARED_PHASES: [TrialPhase; 3] =
    [TrialPhase::Succeeded, TrialPhase::EarlyStopped, TrialPhase::Running];

/// The early stopping rules for a trial that is about to start.
pub(super) enum Rules {
    /// The rules, or `None` if the experiment uses no early stopping service.
    Known(Option<Vec<StoppingRule>>),
    Unknown(Question),
    Unavailable(String),
}

pub(super) fn rules(view: &View<'_>) -> Rules {
    let experiment = experiment(view).filter(|it| it.json.contains("earlyStopping"));
    let Some(experiment) = experiment else { return Rules::Known(None) };
    let spec: Value = match experiment.spec(format_args!("the experiment of {}", view.key)) {
        Ok(spec) => spec,
        Err(error) => return Rules::Unavailable(error.to_string()),
    };
    let question = || {
        stopping_services(view.state).get(spec["earlyStopping"]["algorithmName"].as_str()?)?;
        let name = &view.state.object_by_uid(&experiment.uid)?.name;
        Some(Question::StoppingRules { experiment: name.clone() })
    };
    let Some(question) = question() else { return Rules::Known(None) };
    match view.answers.get(&question) {
        Some(Answer::StoppingRules(rules)) => Rules::Known(Some(rules.clone())),
        Some(Answer::Unavailable(reason)) => Rules::Unavailable(reason.clone()),
        _ => Rules::Unknown(question),
    }
}

/// Returns the reason to stop the trial if every rule was met at some report. For the objective
/// metric, the best value up to that report counts.
pub(super) fn reason_by_rules(
    view: &View<'_>,
    spec: &TrialSpec,
    rules: &[StoppingRule],
) -> Option<String> {
    let objective = &spec.objective;
    let explain_if_met = |rule: &StoppingRule| {
        let bound: f64 = rule.value.trim().parse().ok()?;
        let mut best = None;
        reports(status::measured(view, &rule.name)?).into_iter().find_map(
            |Report { number, value }| {
                let is_objective = rule.name == objective.objective_metric_name;
                let better = best.filter(|best| is_objective && objective.is_better(*best, value));
                let value = *best.insert(better.unwrap_or(value));
                let (is_met, comparison) = match rule.comparison {
                    Comparison::Less => (value < bound, "less than"),
                    Comparison::Equal => (value == bound, "equal to"),
                    Comparison::Greater => (value > bound, "greater than"),
                };
                (is_met && number >= rule.start_step).then(|| {
                    format!(
                        "its {} after {number} reports is {value}, {comparison} {bound}",
                        rule.name
                    )
                })
            },
        )
    };

    let reasons: Vec<String> = rules.iter().map(explain_if_met).collect::<Option<_>>()?;
    (!reasons.is_empty()).then(|| reasons.join("; "))
}

/// Returns the reason to stop the trial if the experiment's built-in early stopping algorithm
/// decides so.
pub(super) fn reason_by_algorithm(view: &View<'_>, spec: &TrialSpec) -> Option<String> {
    let metric = &spec.objective.objective_metric_name;
    let experiment =
        experiment(view).filter(|experiment| experiment.json.contains("earlyStopping"))?;
    let measured = status::measured(view, metric)?;
    // An unreadable experiment stops no trial. Its own controller reports it.
    let manifest: Value = experiment.manifest(&experiment.uid).ok()?;
    let config = &manifest["spec"]["earlyStopping"];
    let stopping = Stopping::new(config["algorithmName"].as_str()?, &settings(config)).ok()?;
    let Sample { number, value, .. } = &measured.latest;

    // The curve has only every `stride`-th report, so those up to the next one may be numbers.
    let last_finite = measured.points().last().map(|sample| sample.number + measured.stride - 1);
    if value.trim().parse().is_ok_and(|value: f64| !value.is_finite())
        && stopping.has_diverged(*number, last_finite)
    {
        return Some(format!("its {metric} after {number} reports is {value}"));
    }

    let is_by_step = stopping.is_median() && ExperimentOptions::of(&manifest).stop_by_step;
    let own_steps = if is_by_step { measured.steps.as_ref() } else { None };
    let axis = own_steps.map(|steps| steps.axis);
    let comparable = |metric: &Metric| match axis {
        Some(axis) => reports_on(axis, metric),
        None => Some(reports(metric)),
    };

    let owned = view.state.owned_index(&experiment.uid)?;
    let mut others = Vec::new();
    for phase in COMPARED_PHASES {
        let trials = owned.objects_since(TRIALS, phase.as_str(), Index(0)).rev();
        for key in trials.filter(|key| *key != view.key).take(MAX_COMPARED_TRIALS) {
            let uid = view.state.tables().objects.get(key).map(|trial| &trial.uid);
            // A trial that has continued from a checkpoint looks better than it was at that count.
            let uid = uid.filter(|uid| !view.state.has_earlier_metrics(uid));
            let reports = uid.and_then(|uid| comparable(metric_of(view, uid, metric)?));
            others.extend(reports.map(|reports| (reports, phase == TrialPhase::Succeeded)));
        }
    }

    let curves = others.iter();
    let curves = curves.map(|(reports, is_complete)| Curve { reports, is_complete: *is_complete });
    let goal = match spec.objective.r#type {
        ObjectiveType::Minimize => Goal::Minimize,
        ObjectiveType::Maximize => Goal::Maximize,
    };
    let curves: Vec<_> = curves.collect();
    let own = comparable(measured)?;
    if !is_by_step {
        return Some(stopping.should_stop(goal, &own, &curves)?.to_string());
    }
    let Reason { reports: step, best, bound, trials, .. } =
        stopping.should_stop_by_step(goal, &own, &curves)?;
    Some(format!(
        "its best value until {} {step} is {best}; the median of {trials} other trials there is \
         {bound}",
        axis.unwrap_or(Axis::Report).as_str()
    ))
}

pub(super) fn experiment<'v>(view: &View<'v>) -> Option<&'v Object> {
    let owners = view.state.owners_of(&Owned::Object(view.key.clone()));
    let mut keys = owners.iter().filter_map(|uid| view.state.object_by_uid(uid));
    view.state.tables().objects.get(keys.find(|key| key.resource == EXPERIMENTS)?)
}

pub(crate) fn metric_of<'v>(view: &View<'v>, trial: &Uid, name: &str) -> Option<&'v Metric> {
    view.state.tables().metrics.get(trial)?.iter().find(|metric| metric.name == name)
}

/// Returns the values of a metric by their steps, if these are on `axis`.
fn reports_on(axis: Axis, metric: &Metric) -> Option<Vec<Report>> {
    let steps = metric.steps.as_ref().filter(|steps| steps.axis == axis)?;
    let report = |point: &Point| Report { number: point.step, value: point.value() };
    Some(steps.points.iter().map(report).collect())
}

/// Returns the numeric reports of a metric.
fn reports(metric: &Metric) -> Vec<Report> {
    let report =
        |sample: &Sample| Some(Report { number: sample.number, value: sample.as_number()? });
    metric.points().filter_map(report).collect()
}
