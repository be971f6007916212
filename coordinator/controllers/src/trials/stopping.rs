//! Stops a trial that gets nowhere: asked at every report of its metrics.

use muster_kinds::experiment::{
    Comparison, EXPERIMENTS, ObjectiveType, StoppingRule, TrialSpec, settings,
};
use muster_model::{Sample, Uid};
use muster_state::{Index, Object, Owned};
use muster_tuning::Goal;
use muster_tuning::stopping::{Curve, Report, Stopping};
use serde_json::Value;

use super::{TRIALS, phase};
use crate::controller::View;
use crate::question::{Answer, Question};
use crate::services::stopping_services;

/// A trial is compared with so many others of each phase, the newest.
const MOST: usize = 500;
/// The phases of trials that tell something about others.
const TELLING: [&str; 3] = [phase::SUCCEEDED, phase::EARLY_STOPPED, phase::RUNNING];

/// The rules of a service for a trial that is to begin.
pub(super) enum Rules {
    /// `None`: its experiment has no such service.
    Known(Option<Vec<StoppingRule>>),
    Unknown(Question),
    Unavailable(String),
}

pub(super) fn rules(view: &View<'_>) -> Rules {
    let question = || {
        let experiment = experiment(view).filter(|one| one.json.contains("earlyStopping"))?;
        let spec: Value = experiment.spec()?;
        stopping_services(view.state).get(spec["earlyStopping"]["algorithmName"].as_str()?)?;
        let name = &view.state.object_by_uid(&experiment.uid)?.name;
        Some(Question::StoppingRules { experiment: name.clone() })
    };
    let Some(question) = question() else { return Rules::Known(None) };
    match view.answers.get(&question) {
        Some(Answer::StoppingRules(rules)) => Rules::Known(Some(rules.clone())),
        Some(Answer::Unavailable(why)) => Rules::Unavailable(why.clone()),
        _ => Rules::Unknown(question),
    }
}

/// Why the trial should be stopped, if each rule has held at some report. The objective counts by its best value until then.
pub(super) fn by_rules(
    view: &View<'_>,
    spec: &TrialSpec,
    rules: &[StoppingRule],
) -> Option<String> {
    let objective = &spec.objective;
    let held = |rule: &StoppingRule| {
        let bound: f64 = rule.value.trim().parse().ok()?;
        let mut best = None;
        reports(view, &view.object.uid, &rule.name)?.into_iter().find_map(
            |Report { number, value }| {
                let is_objective = rule.name == objective.objective_metric_name;
                let better = best.filter(|best| is_objective && objective.is_better(*best, value));
                let value = *best.insert(better.unwrap_or(value));
                let (holds, words) = match rule.comparison {
                    Comparison::Less => (value < bound, "less than"),
                    Comparison::Equal => (value == bound, "equal to"),
                    Comparison::Greater => (value > bound, "greater than"),
                };
                (holds && number >= rule.start_step).then(|| {
                    format!("its {} after {number} reports is {value}, {words} {bound}", rule.name)
                })
            },
        )
    };
    let all: Vec<String> = rules.iter().map(held).collect::<Option<_>>()?;
    (!all.is_empty()).then(|| all.join("; "))
}

/// Why the trial should be stopped, if its experiment wants that and it should.
pub(super) fn reason(view: &View<'_>, spec: &TrialSpec) -> Option<String> {
    let metric = &spec.objective.objective_metric_name;
    let own = reports(view, &view.object.uid, metric)?;
    let experiment = experiment(view)?;
    let experiment_spec: Value = experiment.spec()?;
    let wanted = &experiment_spec["earlyStopping"];
    let stopping = Stopping::new(wanted["algorithmName"].as_str()?, &settings(wanted)).ok()?;
    let owned = view.state.possessions(&experiment.uid)?;
    let mut others = Vec::new();
    for phase in TELLING {
        let trials = owned.objects_since(TRIALS, phase, Index(0)).rev();
        for key in trials.filter(|key| *key != view.key).take(MOST) {
            let uid = view.state.tables().objects.get(key).map(|trial| &trial.uid);
            let reports = uid.and_then(|uid| reports(view, uid, metric));
            others.extend(reports.map(|reports| (reports, phase == phase::SUCCEEDED)));
        }
    }
    let curves = others.iter();
    let curves = curves.map(|(reports, is_complete)| Curve { reports, is_complete: *is_complete });
    let goal = match spec.objective.r#type {
        ObjectiveType::Minimize => Goal::Minimize,
        ObjectiveType::Maximize => Goal::Maximize,
    };
    let reason = stopping.stops(goal, &own, &curves.collect::<Vec<_>>())?;
    Some(reason.to_string())
}

pub(super) fn experiment<'v>(view: &View<'v>) -> Option<&'v Object> {
    let owners = view.state.owners_of(&Owned::Object(view.key.clone()));
    let mut keys = owners.iter().filter_map(|uid| view.state.object_by_uid(uid));
    view.state.tables().objects.get(keys.find(|key| key.resource == EXPERIMENTS)?)
}

/// What a trial has told of a metric.
fn reports(view: &View<'_>, trial: &Uid, name: &str) -> Option<Vec<Report>> {
    let metrics = view.state.tables().metrics.get(trial)?;
    let metric = metrics.iter().find(|metric| metric.name == name)?;
    let report =
        |sample: &Sample| Some(Report { number: sample.number, value: sample.as_number()? });
    Some(metric.points().filter_map(report).collect())
}
