//! `muster search` and `muster run --search`: an experiment whose trials are runs of a program.

mod parameter;

use muster_model::annotations::{
    FOLDER, MAXIMIZE, MINIMIZE, RUN, STOP_BY_STEP, SUBMIT_DIR, WORKSPACE,
};
use muster_model::{MetaField, ObjectMeta};
use serde_json::{Value, json};

use self::parameter::Parameter;
use crate::error::Error;
use crate::manifest::TrainingSpec;
use crate::options::{Program, Search};

const DEFAULT_TRIALS: u32 = 30;
const DEFAULT_PARALLEL: u32 = 3;
/// How much of a program's name fits into the name of an experiment, before `-search` and a number.
const MAX_STEM_LENGTH: usize = 30;

/// The checked options of a search.
#[derive(Debug)]
pub struct SearchSpec {
    parameters: Vec<Parameter>,
    flags: Search,
    algorithm: String,
    trials: u64,
}

impl SearchSpec {
    /// Returns `None` without `--search`. Reports all problems at once.
    pub fn read(flags: &Search) -> Result<Option<Self>, Error> {
        if flags.parameters.is_empty() {
            return Ok(None);
        }

        let mut parameters = Vec::<Parameter>::new();
        let mut problems = Vec::new();
        for text in &flags.parameters {
            match Parameter::parse(text) {
                Ok(new) if parameters.iter().any(|other| other.name == new.name) => {
                    problems.push(format!("{text}: {} is searched twice", new.name));
                }
                Ok(new) => parameters.push(new),
                Err(problem) => problems.push(format!("{text}: {problem}")),
            }
        }

        let metrics: Vec<&String> = metric_names(flags).collect();
        if flags.minimize.is_empty() && flags.maximize.is_empty() {
            problems.push(
                "the search needs a goal, such as --minimize loss or --maximize accuracy".into(),
            );
        }

        for (index, name) in metrics.iter().enumerate() {
            if name.trim().is_empty()
                || name.contains([',', '='])
                || metrics[..index].contains(name)
            {
                problems.push(format!(
                    "the metric {name:?}: name each metric once, in an option of its own"
                ));
            }
        }

        if !problems.is_empty() {
            return Err(Error::InvalidOptions(problems));
        }

        let wanted = u64::from(flags.trials.unwrap_or(DEFAULT_TRIALS));
        let size = parameters.iter().try_fold(1_u64, |size, next| size.checked_mul(next.count?));
        let default =
            if size.is_some_and(|size| size <= wanted) { "grid" } else { "multivariate-tpe" };
        let algorithm = flags.algorithm.clone().unwrap_or_else(|| default.to_owned());
        let trials = match size {
            Some(size) if algorithm == "grid" && flags.trials.is_none() => size,
            size => size.map_or(wanted, |size| size.min(wanted)),
        };
        Ok(Some(Self { parameters, flags: flags.clone(), algorithm, trials }))
    }

    pub fn name(flags: &Program, training: &TrainingSpec) -> String {
        let stem: String = training.run.chars().take(MAX_STEM_LENGTH).collect();
        flags.name.clone().unwrap_or_else(|| format!("{stem}-search"))
    }

    pub fn parallel_trials(&self) -> u32 {
        let trials = u32::try_from(self.trials).unwrap_or(u32::MAX);
        self.flags.parallel.unwrap_or(DEFAULT_PARALLEL).min(trials)
    }

    /// Describes the search in one line.
    pub fn describe(&self) -> String {
        let ranges: Vec<&str> =
            self.parameters.iter().map(|parameter| &*parameter.description).collect();
        format!("{} trials of {} over {}", self.trials, self.algorithm, ranges.join("; "))
    }

    pub fn manifest(&self, name: &str, training: &TrainingSpec) -> Value {
        let mut job = training.manifest();
        let mut annotations = json!({});
        for key in [RUN, SUBMIT_DIR, FOLDER, WORKSPACE] {
            if let Some(value) = job.remove_annotation(key) {
                annotations[key] = value;
            }
        }

        job.remove_meta(MetaField::Name);

        let pod = &mut job["spec"]["pytorchReplicaSpecs"]["Worker"]["template"]["spec"];
        let container = &mut pod["containers"][0];
        self.parameters.iter().for_each(|parameter| parameter.pass_to(container));
        let primary = container["name"].clone();
        let Search { minimize, maximize, .. } = &self.flags;
        for (key, names) in [(MINIMIZE, minimize), (MAXIMIZE, maximize)] {
            if minimize.len() + maximize.len() > 1 && !names.is_empty() {
                annotations[key] = names.join(", ").into();
            }
        }

        let metrics: Vec<&String> = metric_names(&self.flags).collect();
        let strategies = metrics.iter().map(|name| json!({"name": name, "value": "latest"}));
        let names = self.parameters.iter().map(|parameter| &parameter.name);
        let mut spec = json!({
            "objective": {
                "type": if minimize.is_empty() { "maximize" } else { "minimize" },
                "objectiveMetricName": metrics.first(),
                "additionalMetricNames": metrics.get(1..),
                "metricStrategies": strategies.collect::<Value>(),
            },
            "algorithm": {"algorithmName": self.algorithm},
            "maxTrialCount": self.trials,
            "parallelTrialCount": self.parallel_trials(),
            "resumePolicy": "LongRunning",
            "parameters": self.parameters.iter().map(Parameter::manifest).collect::<Value>(),
            "trialTemplate": {
                "primaryContainerName": primary,
                "trialParameters": names
                    .map(|name| json!({"name": name, "reference": name}))
                    .collect::<Value>(),
                "trialSpec": job,
                "retain": true,
            },
        });
        if let Some(seed) = self.flags.search_seed {
            spec["algorithm"]["algorithmSettings"] =
                json!([{"name": "random_state", "value": seed.to_string()}]);
        }
        if self.flags.stop_early {
            annotations[STOP_BY_STEP] = "true".into();
            spec["earlyStopping"] = json!({"algorithmName": "medianstop"});
        }

        json!({
            "apiVersion": "kubeflow.org/v1beta1",
            "kind": "Experiment",
            "metadata": {"name": name, "annotations": annotations},
            "spec": spec,
        })
    }
}

/// The metrics to collect, the main objective first.
fn metric_names(flags: &Search) -> impl Iterator<Item = &String> {
    flags.minimize.iter().chain(&flags.maximize).chain(&flags.metric)
}
