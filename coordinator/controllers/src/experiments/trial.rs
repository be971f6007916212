//! The trials of an experiment: those that there were, and new ones.

use std::collections::BTreeMap;

use muster_kinds::experiment::{
    Assignment, ConfigMapSource, Setting, TemplateText, TrialName, TrialSpec,
};
use muster_model::annotations::{FOLDER, SUBMIT_DIR};
use muster_model::{ObjectKey, Uid};
use muster_state::{PutObject, PutOwned};
use muster_tuning::{Outcome, Suggestion, Trial};
use serde::Deserialize;
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::asked::Answered;
use super::error::StartError;
use super::history::History;
use super::{Experiment, ExperimentStatus};
use crate::admission::admit;
use crate::controller::View;
use crate::services::suggestion_services;
use crate::trials::{API_VERSION, TRIALS, TrialStatus, phase};

/// The label of trials with the name of their experiment.
const LABEL: &str = "katib.kubeflow.org/experiment";
/// The label of ConfigMaps whose templates are for all namespaces. Katib's own have it.
pub(super) const SHARED: (&str, &str) = ("katib.kubeflow.org/component", "trial-templates");
/// The letters that names of trials end in.
const LETTERS: &[u8; 27] = b"bcdfghjklmnpqrstvwxz2456789";
/// What of the experiment's annotations says where its jobs start.
const ORIGIN: [&str; 2] = [SUBMIT_DIR, FOLDER];

/// New trials.
pub(super) struct Started {
    pub(super) trials: Vec<PutOwned>,
    /// Nothing is left to try.
    pub(super) is_over: bool,
    /// What a service wants to see again.
    pub(super) settings: Vec<Setting>,
}

/// The status of a trial that is there.
pub(super) fn status(view: &View<'_>, trial: &ObjectKey) -> Option<TrialStatus> {
    Some(TrialStatus::read(view.state.tables().objects.get(trial)?.status.as_deref()))
}

/// What of a trial as it is stored says what it tries.
#[derive(Default, Deserialize)]
struct Tried {
    metadata: Labels,
    spec: Assignments,
}

#[derive(Default, Deserialize)]
struct Labels {
    #[serde(default)]
    labels: BTreeMap<String, String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Assignments {
    #[serde(default)]
    parameter_assignments: Vec<Assignment>,
}

fn tried(view: &View<'_>, trial: &ObjectKey) -> Option<Tried> {
    serde_json::from_str(&view.state.tables().objects.get(trial)?.json).ok()
}

pub(super) fn assignments(view: &View<'_>, trial: &ObjectKey) -> Vec<Assignment> {
    tried(view, trial).map(|tried| tried.spec.parameter_assignments).unwrap_or_default()
}

impl Experiment<'_> {
    pub(super) fn trial_key(&self, name: &str) -> ObjectKey {
        let namespace = self.view.key.namespace.clone();
        ObjectKey { resource: TRIALS.into(), namespace, name: name.into() }
    }

    /// Trials with what is suggested next.
    pub(super) fn start(
        &self,
        status: &ExperimentStatus,
        count: usize,
    ) -> Result<Started, StartError> {
        let services = suggestion_services(self.view.state);
        let Answered { suggestions, settings } =
            if services.contains_key(&self.spec.algorithm.algorithm_name) {
                self.ask(status, count)?
            } else {
                let search = self.search()?;
                let seed = self.hash(0) as u64;
                let learnt = self.learnt()?;
                let after = |trials: &[Trial]| {
                    search.suggest(seed, self.combined(trials).as_deref().unwrap_or(trials), count)
                };
                let suggest = |trials: &[Trial]| match &learnt[..] {
                    [] => after(trials),
                    learnt => after(&[learnt, trials].concat()),
                };
                let suggestions = self.with_history(&self.view.object.uid, suggest);
                Answered { suggestions, settings: Vec::new() }
            };
        let template = self.template()?;
        let template = match (&self.spec.trial_template.trial_spec, &template) {
            (Some(job), _) => TemplateText::Inline(job),
            (None, text) => TemplateText::Yaml(text),
        };
        let mut number = status.count();
        let trials = suggestions.trials.iter().map(|suggestion| {
            number += 1;
            self.trial(number, suggestion, template)
        });
        let trials = trials.collect::<Result<_, _>>()?;
        Ok(Started { trials, is_over: suggestions.is_over, settings })
    }

    /// Looks at all trials that an experiment has, in the order of their creation.
    pub(super) fn with_history<T>(&self, of: &Uid, look: impl FnOnce(&[Trial]) -> T) -> T {
        let objects = &self.view.state.tables().objects;
        let trials = self.view.state.possessions(of).into_iter().flat_map(|owned| owned.objects());
        let trials = trials.filter(|key| key.resource == TRIALS);
        let mut trials: Vec<_> =
            trials.filter_map(|key| Some((&objects.get(key)?.uid, key))).collect();
        // Uids begin with the number of the trial.
        trials.sort();
        let read = |key: &ObjectKey| {
            // What does not read so was refused when it came.
            let tried = tried(self.view, key).unwrap_or_default();
            let assignments = tried.spec.parameter_assignments.into_iter();
            Trial {
                name: key.name.clone(),
                assignments: assignments.map(|one| (one.name, one.value)).collect(),
                labels: tried.metadata.labels,
                outcome: self.outcome(key),
            }
        };
        let keys = trials.into_iter().filter_map(|(_, key)| Some((key, objects.version(key)?)));
        self.view.cache.with(|history: &mut History| look(history.refresh(of, keys, read)))
    }

    fn outcome(&self, trial: &ObjectKey) -> Outcome {
        let phase = self.view.state.tables().objects.get(trial).map_or("", |one| &*one.phase);
        let value = || status(self.view, trial)?.observation?.value(&self.spec.objective);
        match phase {
            phase::NEW | phase::REFUSED | phase::RUNNING => Outcome::Running,
            phase::SUCCEEDED => value().map_or(Outcome::Failed, Outcome::Succeeded),
            phase::EARLY_STOPPED => Outcome::Stopped(value()),
            _ => Outcome::Failed,
        }
    }

    /// The text of the template, if it is in a ConfigMap.
    fn template(&self) -> Result<String, StartError> {
        let Some(source) = &self.spec.trial_template.config_map else { return Ok(String::new()) };
        let ConfigMapSource { config_map_name, config_map_namespace, template_path } = source;
        let key = ObjectKey {
            resource: "configmaps".into(),
            namespace: config_map_namespace.clone(),
            name: config_map_name.clone(),
        };
        let name = format!("{config_map_namespace}/{config_map_name}");
        let object = self.view.state.tables().objects.get(&key);
        let object = object.and_then(|one| serde_json::from_str::<Value>(&one.json).ok());
        // Who may start an experiment here need not be allowed to read what is there.
        let is_own = *config_map_namespace == self.view.key.namespace;
        let object = object.filter(|one| is_own || one["metadata"]["labels"][SHARED.0] == SHARED.1);
        let object = match object {
            Some(object) => object,
            None if is_own => return Err(StartError::MissingConfigMap { name }),
            None => return Err(StartError::MissingSharedConfigMap { name }),
        };
        let text = object["data"][template_path].as_str().map(str::to_owned);
        text.ok_or_else(|| StartError::MissingTemplate { name, entry: template_path.clone() })
    }

    fn trial(
        &self,
        number: u64,
        suggestion: &Suggestion,
        template: TemplateText<'_>,
    ) -> Result<PutOwned, StartError> {
        let Self { view, spec, object, .. } = self;
        let hash = self.hash(number);
        let name = match &suggestion.name {
            Some(end) => format!("{}-{end}", view.key.name),
            None => self.name(hash),
        };
        let namespace = &view.key.namespace;
        let assigned = suggestion.assignments.iter();
        let assigned =
            assigned.map(|(name, value)| Assignment { name: name.clone(), value: value.clone() });
        let assignments: Vec<Assignment> = assigned.collect();
        let trial = TrialName { namespace, name: &name };
        let parameters = &spec.trial_template.trial_parameters;
        let is_inline = matches!(template, TemplateText::Inline(_));
        let job = template.job(parameters, &assignments, trial);
        let mut job = job.map_err(|source| StartError::InvalidTemplate { source, is_inline })?;
        let annotations = &object["metadata"]["annotations"];
        for name in ORIGIN.into_iter().filter(|name| annotations[*name].is_string()) {
            if job["metadata"]["annotations"][name].is_null() {
                job["metadata"]["annotations"][name] = annotations[name].clone();
            }
        }
        admit(view, &job).map_err(|error| {
            let values = assignments.iter().map(|one| format!("{}={}", one.name, one.value));
            let assignments = values.collect::<Vec<_>>().join(", ");
            StartError::InvalidJob { assignments, source: Box::new(error), is_inline }
        })?;
        let template = &spec.trial_template;
        let run = TrialSpec {
            objective: spec.objective.clone(),
            parameter_assignments: assignments,
            run_spec: job,
            retain_run: template.retain,
            metrics_collector: spec.metrics_collector_spec.clone(),
            primary_pod_labels: template.primary_pod_labels.clone(),
            primary_container_name: template.primary_container_name.clone(),
            success_condition: template.success_condition.clone(),
            failure_condition: template.failure_condition.clone(),
        };
        let labels = object["metadata"]["labels"].as_object().cloned();
        let mut labels = Value::Object(labels.unwrap_or_default());
        for (name, value) in &suggestion.labels {
            labels[name] = value.as_str().into();
        }
        labels[LABEL] = view.key.name.as_str().into();
        let manifest = json!({
            "apiVersion": API_VERSION,
            "kind": "Trial",
            "metadata": {
                "name": name,
                "namespace": namespace,
                "labels": labels,
                "ownerReferences": view.owner_references(API_VERSION, "Experiment"),
            },
            "spec": serde_json::to_value(run).unwrap_or_default(),
        });
        let put = PutObject {
            key: self.trial_key(&name),
            based_on: None,
            uid: uid(number, hash),
            json: manifest.to_string(),
            held: false,
            quota: None,
        };
        let status = serde_json::to_string(&TrialStatus::created(view.now)).ok();
        Ok(PutOwned { object: put, status })
    }

    /// A number that only this trial of this experiment has, and the same at every leader.
    fn hash(&self, number: u64) -> u128 {
        xxh3_128_with_seed(self.view.object.uid.0.as_bytes(), number)
    }

    /// A name that nobody has.
    fn name(&self, mut hash: u128) -> String {
        loop {
            let mut end = String::new();
            for _ in 0..8 {
                end.push(char::from(LETTERS[(hash % 27) as usize]));
                hash /= 27;
            }
            let name = format!("{}-{end}", self.view.key.name);
            if self.view.state.tables().objects.get(&self.trial_key(&name)).is_none() {
                return name;
            }
            hash = hash.wrapping_mul(31).wrapping_add(7);
        }
    }
}

/// A uid that sorts by the number of the trial.
fn uid(number: u64, hash: u128) -> Uid {
    let hash = format!("{hash:032x}");
    Uid(format!("{number:08x}-{}-4{}-8{}-{}", &hash[..4], &hash[4..7], &hash[7..10], &hash[10..22]))
}
