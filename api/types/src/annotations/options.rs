//! Typed access to the annotations of pods, jobs and experiments.

use std::collections::BTreeMap;

use serde_json::Value;

use super::registry::{self as keys, Key};
use super::value::{EnvironmentChoice, RuntimeChoice, ValueError, ValueType, Workspace, count};
use super::{InvalidAnnotation, STEP_INPUTS};
use crate::array_indexes::ArrayIndexes;
use crate::early_signal::EarlySignal;
use crate::finding::FindingKind;
use crate::lighthouse::{LighthouseSettings, LighthouseSpec};
use crate::metadata::ObjectMeta;
use crate::origin::JobOrigin;
use crate::restart::{RestartArguments, UnfinishedQuote};
use crate::run_summary::{CONTINUED_SINCE, SHARES, SUBFOLDER};
use crate::time::{Millis, Timestamp};

/// The options of a pod.
///
/// Only the canonical spellings count here. Admission has already rewritten the others, and a job
/// that an earlier version admitted must keep the meaning that it had then, on agents of both
/// versions.
#[derive(Debug, Clone, Copy)]
pub struct PodOptions<'a>(&'a BTreeMap<String, String>);

/// The modules that a pod's Python has imported when it starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WarmStart<'a> {
    /// The modules that most training programs need.
    DefaultModules,
    /// These modules, separated by commas or blanks.
    Modules(&'a str),
}

/// The number of ranks of a pipeline's step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WorldSize<'a> {
    /// This many.
    Ranks(u32),
    /// As many as the step's input of this name says.
    Input(&'a str),
}

impl<'a> PodOptions<'a> {
    /// Reads annotations that are in their [canonical](super::canonical) spelling.
    pub fn new(annotations: &'a BTreeMap<String, String>) -> Self {
        Self(annotations)
    }

    /// Whether all replicas of a revision must have the same content in their models.
    pub fn pins_models(self) -> bool {
        self.text(keys::PIN_MODEL) != Some("false")
    }

    /// Whether that also applies to a folder that the user's own server reads in place.
    pub fn pins_own_folders(self) -> bool {
        self.text(keys::PIN_MODEL) == Some("true")
    }

    /// The GPU models of which the pod's node must have one; any if there are none.
    pub fn gpu_models(self) -> Vec<String> {
        let items = self.text(keys::GPU_MODEL).into_iter().flat_map(|text| text.split(','));
        items.map(str::trim).filter(|model| !model.is_empty()).map(str::to_owned).collect()
    }

    /// Whether the pod asks for the ports that lead to the coordinator's APIs.
    pub fn has_api_access(self) -> bool {
        self.text(keys::API_ACCESS) == Some("true")
    }

    /// Whether replicas share a node only if there is no other.
    pub fn spread(self) -> bool {
        self.text(keys::SPREAD) == Some("true")
    }

    /// The number that the replica at this position of an array gets, if the pod lists such
    /// numbers.
    pub fn array_index(self, position: u32) -> Option<u32> {
        self.array_indexes()?.get(position)
    }

    /// The numbers that the replicas of an array get, if the pod lists them.
    pub fn array_indexes(self) -> Option<ArrayIndexes> {
        self.text(keys::ARRAY)?.parse().ok()
    }

    /// How the pod's job was submitted.
    pub fn origin(self) -> JobOrigin {
        match self.text(keys::ORIGIN) {
            Some(JobOrigin::COMMAND_LINE) => JobOrigin::CommandLine,
            _ => JobOrigin::Manifest,
        }
    }

    /// Whether the gang's nodes are checked before it starts.
    pub fn preflight(self) -> bool {
        self.text(keys::PREFLIGHT) == Some("true")
    }

    /// What Python has imported when it starts; `None` for a cold start.
    pub fn warm_start(self) -> Option<WarmStart<'a>> {
        match self.text(keys::WARM)?.trim() {
            "" | "false" => None,
            "true" => Some(WarmStart::DefaultModules),
            modules => Some(WarmStart::Modules(modules)),
        }
    }

    /// The environment that replaces the image's.
    pub fn environment(self) -> Option<EnvironmentChoice> {
        match self.text(keys::ENVIRONMENT)?.trim() {
            "" => None,
            "host" => Some(EnvironmentChoice::Host),
            "none" => Some(EnvironmentChoice::None),
            name => Some(EnvironmentChoice::Rule(name.to_owned())),
        }
    }

    /// The virtual environment to use with [`EnvironmentChoice::Host`].
    pub fn virtual_environment(self) -> Option<&'a str> {
        self.text(keys::VIRTUAL_ENVIRONMENT)
    }

    /// The requirements to add to the environment. The node parses them, because they may name its
    /// files.
    pub fn packages(self) -> Option<&'a str> {
        self.text(keys::PACKAGES)
    }

    /// Like [`Self::packages`], but ignored if the pod does not run in an environment.
    pub fn process_packages(self) -> Option<&'a str> {
        self.text(keys::PROCESS_PACKAGES)
    }

    /// The names of the packages that are installed without their dependencies.
    pub fn packages_without_dependencies(self) -> impl Iterator<Item = &'a str> {
        self.text(keys::NO_DEPS).into_iter().flat_map(|list| list.split(',')).map(str::trim)
    }

    /// Whether the pod's changes to this volume are its own.
    pub fn is_copy_on_write(self, volume: &str) -> bool {
        let mut names = self.text(keys::COPY_ON_WRITE).into_iter().flat_map(|list| list.split(','));
        names.any(|name| name.trim() == volume)
    }

    /// The paths of a step's input artifacts, each with the name of its input.
    ///
    /// # Errors
    /// If [`STEP_INPUTS`] is not a JSON object of strings.
    pub fn step_inputs(self) -> serde_json::Result<BTreeMap<String, String>> {
        match self.0.get(STEP_INPUTS) {
            Some(text) => serde_json::from_str(text),
            None => Ok(BTreeMap::new()),
        }
    }

    /// The digest of the folder that was sent for the job.
    pub fn folder(self) -> Option<&'a str> {
        self.text(keys::FOLDER)
    }

    /// The directory of which the job's folder is a copy. The agent sets it.
    pub fn original_folder(self) -> Option<&'a str> {
        let submitted = self.folder().and(self.text(keys::SUBMIT_DIR))?;
        let root = self.subfolder().and_then(|it| submitted.strip_suffix(it)?.strip_suffix('/'));
        root.or(Some(submitted))
    }

    /// Where the directory of the submission is in the job's folder, unless it is that folder.
    pub fn subfolder(self) -> Option<&'a str> {
        self.text(SUBFOLDER)
    }

    /// When the run began from whose files the job continues.
    pub fn continued_since(self) -> Option<Timestamp> {
        self.text(CONTINUED_SINCE)?.parse().ok().map(Timestamp)
    }

    /// The paths to which a repetition may write, besides its own.
    pub fn shares(self) -> impl Iterator<Item = &'a str> {
        self.text(SHARES).unwrap_or_default().lines()
    }

    /// Whether the job is a repetition, which must not write to the user's files.
    pub fn protects_original(self) -> bool {
        self.text(keys::PROTECT_ORIGINAL) == Some("true")
    }

    /// The entries of the machine's `/tmp` that the program reads.
    pub fn tmp_inputs(self) -> impl Iterator<Item = &'a str> {
        let names = self.text(keys::TMP_INPUTS).unwrap_or_default().split(',').map(str::trim);
        names.filter(|name| !matches!(*name, "" | "." | "..") && !name.contains('/'))
    }

    /// The id of the variables that the pod inherits from the shell that submitted it.
    pub fn inherits(self) -> Option<&'a str> {
        self.text(keys::INHERITS)
    }

    /// The uid of the job whose trial folder this pod's starts as a copy of.
    pub fn parent_job(self) -> Option<&'a str> {
        self.text(keys::PARENT_JOB)
    }

    /// Whether the values that the program prints or reports are recorded as curves.
    pub fn records_curves(self) -> bool {
        self.text(keys::CURVES) != Some("false")
    }

    /// Whether the node may observe the program at all.
    pub fn is_observed(self) -> bool {
        self.text(keys::OBSERVE) != Some("false")
    }

    /// Whether Muster's callback is to be attached to Trainer and Lightning.
    pub fn asks_for_auto_resume(self) -> bool {
        self.text(keys::AUTO_RESUME) == Some("true")
    }

    /// Whether the node observes what a run in place reads and writes.
    pub fn records_files(self) -> bool {
        self.is_observed() && self.text(keys::RECORD_FILES) != Some("false")
    }

    /// After how long a training that is stuck is restarted.
    pub fn hang_after(self) -> Option<Millis> {
        super::value::duration(self.text(keys::HANG_AFTER)?)
    }

    /// The findings at which the job fails, if it names any.
    pub fn fail_on(self) -> Option<Vec<FindingKind>> {
        FindingKind::parse_list(self.text(keys::FAIL_ON)?)
    }

    /// The folder with the program's own TensorBoard event files.
    pub fn event_files(self) -> Option<&'a str> {
        self.text(keys::EVENT_FILES).filter(|folder| !folder.is_empty())
    }

    /// The name of the container that reports the metrics of a trial.
    pub fn metrics_collector(self) -> Option<&'a str> {
        self.text(keys::METRICS_COLLECTOR)
    }

    /// The number of ranks, if the pod is a step of a pipeline.
    pub fn world_size(self) -> Option<WorldSize<'a>> {
        let text = self.text(keys::WORLD_SIZE)?;
        Some(count(text).map_or(WorldSize::Input(text), WorldSize::Ranks))
    }

    /// Whether the pod fails instead of running a substitute for its image.
    ///
    /// # Errors
    /// The value is unusable.
    pub fn requires_image(self) -> Result<bool, InvalidAnnotation> {
        match self.text(keys::IMAGE).map(str::trim) {
            None => Ok(false),
            Some("required") => Ok(true),
            Some(_) => Err(self.wrong_type(keys::IMAGE)),
        }
    }

    /// The runtime that overrides the node's.
    ///
    /// # Errors
    /// The value is unusable.
    pub fn runtime(self) -> Result<Option<RuntimeChoice>, InvalidAnnotation> {
        let runtime = self.text(keys::RUNTIME).map(str::parse).transpose();
        runtime.map_err(|problem| self.invalid(keys::RUNTIME, problem))
    }

    /// The signal that the program gets before the job's deadline.
    ///
    /// # Errors
    /// The value is unusable.
    pub fn signal(self) -> Result<Option<EarlySignal>, InvalidAnnotation> {
        let signal = self.text(keys::SIGNAL).map(str::parse::<EarlySignal>).transpose();
        signal.map_err(|problem| self.invalid(keys::SIGNAL, problem.into()))
    }

    /// The arguments that the main container gets when it starts again.
    ///
    /// # Errors
    /// The value is unusable.
    pub fn restart_arguments(self) -> Result<Option<RestartArguments>, UnfinishedQuote> {
        self.text(keys::RESTART_ARGS).map(str::parse).transpose()
    }

    /// The pod's torchft lighthouse.
    ///
    /// # Errors
    /// The first annotation about the lighthouse that is unknown or unusable.
    pub fn lighthouse(self) -> Result<Option<LighthouseSpec>, InvalidAnnotation> {
        let mut given = self.0.keys().filter(|key| key.starts_with(keys::LIGHTHOUSE));
        let Some(name) = self.text(keys::LIGHTHOUSE) else {
            let missing = |key: &String| Err(self.invalid(key, ValueError::MissingLighthouse));
            return given.next().map_or(Ok(None), missing);
        };
        if let Some(key) = given.find(|key| Key::find(key).is_none()) {
            return Err(self.invalid(key, ValueError::UnknownLighthouseSetting));
        }
        ValueType::Name
            .canonical(name)
            .map_err(|problem| self.invalid(keys::LIGHTHOUSE, problem))?;
        let seconds = |key| self.count(key).map(|seconds| Millis::from_secs(seconds.into()));
        let settings = LighthouseSettings {
            min_replicas: self.count(keys::LIGHTHOUSE_MIN_REPLICAS)? as usize,
            join_timeout: seconds(keys::LIGHTHOUSE_JOIN_TIMEOUT)?,
            heartbeat_timeout: seconds(keys::LIGHTHOUSE_HEARTBEAT_TIMEOUT)?,
        };
        Ok(Some(LighthouseSpec { name: name.to_owned(), settings }))
    }

    fn text(self, key: &str) -> Option<&'a str> {
        self.0.get(key).map(String::as_str)
    }

    /// The value of a [`ValueType::Count`], or its default.
    fn count(self, key: &str) -> Result<u32, InvalidAnnotation> {
        let text = self.text(key).unwrap_or(registered(key).default);
        count(text).ok_or_else(|| self.wrong_type(key))
    }

    fn wrong_type(self, key: &str) -> InvalidAnnotation {
        self.invalid(key, ValueError::Expected(registered(key).value_type))
    }

    fn invalid(self, key: &str, problem: ValueError) -> InvalidAnnotation {
        let value = self.text(key).unwrap_or_default().to_owned();
        InvalidAnnotation { key: key.to_owned(), value, problem }
    }
}

/// What a manifest says about the folder that its job runs in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Folder<'a> {
    /// The client is asked to send it.
    ToSend,
    /// It was sent, and has this digest (`sha256:...`).
    Sent(&'a str),
}

/// The options in the manifest of a job, or of an experiment, whose trials inherit them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JobOptions<'a> {
    /// The folder that the job runs in, where nodes do not see the directory that it was submitted
    /// from.
    pub folder: Option<Folder<'a>>,
    /// The directory that the job was submitted from.
    pub submit_dir: Option<&'a str>,
    /// The name of the program, if `muster run` made the job from a command line.
    pub run: Option<&'a str>,
    /// The workspace, if the manifest chooses one.
    pub workspace: Option<Workspace>,
}

impl<'a> JobOptions<'a> {
    /// Reads the annotations of a manifest.
    pub fn of(manifest: &'a Value) -> Self {
        let folder = usable(manifest, keys::FOLDER)
            .map(|text| if text == "send" { Folder::ToSend } else { Folder::Sent(text) });
        // A relative directory only gets a warning.
        let submit_dir =
            usable(manifest, keys::SUBMIT_DIR).or_else(|| manifest.annotation(keys::SUBMIT_DIR));
        let workspace = usable(manifest, keys::WORKSPACE).and_then(|text| text.parse().ok());
        Self { folder, submit_dir, run: usable(manifest, keys::RUN), workspace }
    }

    /// The digest of the folder, if one was sent.
    pub fn sent_folder(self) -> Option<&'a str> {
        match self.folder? {
            Folder::Sent(digest) => Some(digest),
            Folder::ToSend => None,
        }
    }
}

/// The options in the manifest of an experiment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExperimentOptions<'a> {
    /// Whether running trials are stopped when the experiment ends.
    pub stop_at_goal: bool,
    /// Whether `medianstop` compares with the values of other trials at the same step.
    pub stop_by_step: bool,
    /// Further metrics to minimize.
    pub minimize: Vec<&'a str>,
    /// Further metrics to maximize.
    pub maximize: Vec<&'a str>,
    /// The names of the earlier experiments to learn from.
    pub learn_from: Vec<&'a str>,
}

impl<'a> ExperimentOptions<'a> {
    /// Reads the annotations of a manifest.
    pub fn of(manifest: &'a Value) -> Self {
        let list = |key: &str| -> Vec<&'a str> {
            let items = usable(manifest, key).unwrap_or_default().split(',');
            items.map(str::trim).filter(|item| !item.is_empty()).collect()
        };
        Self {
            stop_at_goal: usable(manifest, keys::STOP_AT_GOAL) == Some("true"),
            stop_by_step: usable(manifest, keys::STOP_BY_STEP) == Some("true"),
            minimize: list(keys::MINIMIZE),
            maximize: list(keys::MAXIMIZE),
            learn_from: list(keys::LEARN_FROM),
        }
    }
}

fn registered(key: &str) -> &'static Key {
    Key::find(key).expect("each constant is defined together with its entry")
}

/// The canonical value of an annotation; `None` if it is absent or unusable. Manifests are stored
/// as they were written.
fn usable<'a>(manifest: &'a Value, key: &str) -> Option<&'a str> {
    registered(key).value_type.canonical(manifest.annotation(key)?).ok()
}
