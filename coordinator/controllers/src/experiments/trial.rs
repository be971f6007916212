//! Reads the existing trials of an experiment and creates new ones.

use std::collections::BTreeMap;

use muster_kinds::experiments::{
    Assignment, ConfigMapSource, Setting, TemplateText, TrialName, TrialPhase, TrialSpec,
    TrialStatus, is_started_by_shell,
};
use muster_kinds::{ResourceStatus, UnreadableStatus};
use muster_model::annotations::{FOLDER, JobOptions, SUBMIT_DIR, WORKSPACE};
use muster_model::{MetaField, ObjectKey, ObjectMeta, Uid, UnreadableManifest};
use muster_state::{PutObject, PutOwned};
use muster_tuning::{Outcome, Suggestion, Trial};
use serde::Deserialize;
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::error::StartError;
use super::history::History;
use super::service::Suggested;
use super::{Experiment, ExperimentStatus};
use crate::admission::admit_trial;
use crate::controller::{View, object_key};
use crate::services::{suggestion_services, unreadable_service};
use crate::stored_manifest::find_manifest;
use crate::trials::{API_VERSION, TRIALS};

/// The label that holds the name of a trial's experiment.
const EXPERIMENT_LABEL: &str = "katib.kubeflow.org/experiment";
/// The label that shares a ConfigMap's templates with all namespaces. Katib's own ConfigMap has it.
pub(super) const SHARED_LABEL: (&str, &str) = ("katib.kubeflow.org/component", "trial-templates");
/// The characters of the random suffix of a trial's name.
const SUFFIX_ALPHABET: &[u8; 27] = b"bcdfghjklmnpqrstvwxz2456789";
/// The annotations that determine where a job starts, which trials inherit from the experiment.
const INHERITED_ANNOTATIONS: [&str; 3] = [SUBMIT_DIR, FOLDER, WORKSPACE];

/// The trials to create.
pub(super) struct NewTrials {
    pub(super) trials: Vec<PutOwned>,
    /// Whether the search has nothing left to try.
    pub(super) is_over: bool,
    /// The algorithm settings to send back to the suggestion service.
    pub(super) settings: Vec<Setting>,
}

/// Returns the status of a trial. One that does not exist has no conditions and no result.
pub(super) fn status(view: &View<'_>, trial: &ObjectKey) -> Result<TrialStatus, UnreadableStatus> {
    let object = view.state.tables().objects.get(trial);
    TrialStatus::read(trial, object.and_then(|object| object.status.as_deref()))
}

/// The parts of a trial's manifest that the search algorithm needs.
#[derive(Default, Deserialize)]
struct TrialManifest {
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

fn trial_manifest(view: &View<'_>, trial: &ObjectKey) -> Result<TrialManifest, UnreadableManifest> {
    match view.state.tables().objects.get(trial) {
        Some(object) => object.manifest(trial),
        None => Ok(TrialManifest::default()),
    }
}

pub(super) fn assignments(
    view: &View<'_>,
    trial: &ObjectKey,
) -> Result<Vec<Assignment>, UnreadableManifest> {
    Ok(trial_manifest(view, trial)?.spec.parameter_assignments)
}

impl Experiment<'_> {
    pub(super) fn trial_key(&self, name: &str) -> ObjectKey {
        let namespace = self.view.key.namespace.clone();
        ObjectKey { resource: TRIALS.into(), namespace, name: name.into() }
    }

    /// Builds up to `count` trials from the next suggestions.
    pub(super) fn new_trials(
        &self,
        status: &ExperimentStatus,
        count: usize,
    ) -> Result<NewTrials, StartError> {
        for field in ["algorithm", "earlyStopping"] {
            if let Some(algorithm) = self.object["spec"][field]["algorithmName"].as_str()
                && let Some(cause) = unreadable_service(self.view.state, algorithm)
            {
                return Err(StartError::ServiceUnavailable(cause));
            }
        }

        let services = suggestion_services(self.view.state);
        let Suggested { suggestions, settings } =
            if services.contains_key(&self.spec.algorithm.algorithm_name) {
                self.ask_service(status, count)?
            } else {
                let search = self.search()?;
                let seed = self.hash(0) as u64;
                let earlier = self.earlier_trials()?;
                let suggest_from = |trials: &[Trial]| -> Result<_, UnreadableStatus> {
                    let combined = self.with_combined_objectives(trials)?;
                    Ok(search.suggest(seed, combined.as_deref().unwrap_or(trials), count))
                };

                let suggest = |trials: &[Trial]| match &earlier[..] {
                    [] => suggest_from(trials),
                    earlier => suggest_from(&[earlier, trials].concat()),
                };
                let suggestions = self.with_history(&self.view.object.uid, suggest)??;
                Suggested { suggestions, settings: Vec::new() }
            };

        let template = self.template()?;
        let template = match (&self.spec.trial_template.trial_spec, &template) {
            (Some(job), _) => TemplateText::Inline(job),
            (None, text) => TemplateText::Yaml(text),
        };
        if matches!(template, TemplateText::Yaml(_)) {
            let checked = template.check_names(&self.spec.trial_template.trial_parameters);
            checked.map_err(|source| StartError::InvalidTemplate { source, is_inline: false })?;
        }

        let mut number = status.trials_started();
        let trials = suggestions.trials.iter().map(|suggestion| {
            number += 1;
            self.trial(number, suggestion, template)
        });
        let trials = trials.collect::<Result<_, _>>()?;
        Ok(NewTrials { trials, is_over: suggestions.is_over, settings })
    }

    /// Calls `inspect` with all trials of an experiment, in the order of their creation.
    pub(super) fn with_history<T>(
        &self,
        experiment: &Uid,
        inspect: impl FnOnce(&[Trial]) -> T,
    ) -> Result<T, UnreadableStatus> {
        let parse = |key: &ObjectKey| {
            let manifest = trial_manifest(self.view, key)?;
            let assignments = manifest.spec.parameter_assignments.into_iter();
            Ok(Trial {
                name: key.name.clone(),
                assignments: assignments
                    .map(|assignment| (assignment.name, assignment.value))
                    .collect(),
                labels: manifest.metadata.labels,
                outcome: self.outcome(key)?,
            })
        };
        self.view.cache.with(|history: &mut History| {
            history.refresh(self.view.state, experiment, parse).map(inspect)
        })
    }

    fn outcome(&self, trial: &ObjectKey) -> Result<Outcome, UnreadableStatus> {
        let phase = self.view.state.tables().objects.get(trial).map_or("", |object| &*object.phase);
        let value = || -> Result<_, UnreadableStatus> {
            let observation = status(self.view, trial)?.observation;
            Ok(observation.and_then(|observation| observation.value(&self.spec.objective)))
        };
        Ok(match TrialPhase::named(phase) {
            Some(phase) if !phase.is_final() => Outcome::Running,
            Some(TrialPhase::Succeeded) => value()?.map_or(Outcome::Failed, Outcome::Succeeded),
            Some(TrialPhase::EarlyStopped) => Outcome::Stopped(value()?),
            _ => Outcome::Failed,
        })
    }

    /// Returns the size of the template, or 0 if its ConfigMap is missing.
    pub(super) fn template_bytes(&self) -> usize {
        match &self.spec.trial_template.trial_spec {
            Some(job) => job.to_string().len(),
            None => self.template().map_or(0, |text| text.len()),
        }
    }

    /// Returns the text of the template if it is in a ConfigMap, and otherwise an empty string.
    fn template(&self) -> Result<String, StartError> {
        let Some(source) = &self.spec.trial_template.config_map else { return Ok(String::new()) };
        let ConfigMapSource { config_map_name, config_map_namespace, template_path } = source;
        let key = object_key("configmaps", config_map_namespace, config_map_name);
        let name = format!("{config_map_namespace}/{config_map_name}");
        let object = find_manifest(self.view.state, &key).map_err(UnreadableStatus::from)?;
        // A user who may create experiments here is not necessarily allowed to read other
        // namespaces.
        let is_own = *config_map_namespace == self.view.key.namespace;
        let object =
            object.filter(|object| is_own || object.label(SHARED_LABEL.0) == Some(SHARED_LABEL.1));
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
            Some(suffix) => format!("{}-{suffix}", view.key.name),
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

        // The words of `muster run -- PROGRAM` have been through the user's shell already.
        let in_shell = is_started_by_shell(&spec.metrics_collector_spec)
            && JobOptions::of(object).run.is_none();
        let in_shell = in_shell.then_some(spec.trial_template.primary_container_name.as_str());
        let job = template.job(parameters, &assignments, trial, in_shell);
        let mut job = job.map_err(|source| StartError::InvalidTemplate { source, is_inline })?;

        for name in INHERITED_ANNOTATIONS {
            if let Some(value) = object.annotation(name)
                && job.meta(MetaField::Annotations)[name].is_null()
            {
                job.set_annotation(name, value);
            }
        }

        muster_kinds::inherit_scheduling(object, &mut job);
        admit_trial(view, &job).map_err(|error| {
            let values = assignments
                .iter()
                .map(|assignment| format!("{}={}", assignment.name, assignment.value));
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

        let mut labels = Value::Object(object.labels().clone());
        for (name, value) in &suggestion.labels {
            labels[name] = value.as_str().into();
        }

        labels[EXPERIMENT_LABEL] = view.key.name.as_str().into();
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

        let put = PutObject::new(self.trial_key(&name), uid(number, hash), manifest.to_string());

        let status = serde_json::to_string(&TrialStatus::created(view.now)).ok();
        Ok(PutOwned { object: put, status })
    }

    /// Returns a hash that is unique to this trial of this experiment, and the same on every
    /// leader.
    fn hash(&self, number: u64) -> u128 {
        xxh3_128_with_seed(self.view.object.uid.0.as_bytes(), number)
    }

    /// Returns an unused trial name.
    fn name(&self, mut hash: u128) -> String {
        loop {
            let mut suffix = String::new();
            for _ in 0..8 {
                suffix.push(char::from(SUFFIX_ALPHABET[(hash % 27) as usize]));
                hash /= 27;
            }
            let name = format!("{}-{suffix}", self.view.key.name);
            if self.view.state.tables().objects.get(&self.trial_key(&name)).is_none() {
                return name;
            }
            hash = hash.wrapping_mul(31).wrapping_add(7);
        }
    }
}

/// Returns a uid that sorts by the number of the trial.
fn uid(number: u64, hash: u128) -> Uid {
    let hash = format!("{hash:032x}");
    Uid(format!("{number:08x}-{}-4{}-8{}-{}", &hash[..4], &hash[4..7], &hash[7..10], &hash[10..22]))
}
