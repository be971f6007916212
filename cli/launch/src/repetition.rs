//! Turns the record of a run into the manifest of a job that repeats it.

mod software;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use muster_model::annotations::{
    AFTER, INHERITS, INTERRUPTED, JobOptions, KEEP_SUSPENDED, METRICS_COLLECTOR, MOUNTS, PACKAGES,
    PROTECT_ORIGINAL, RESUME, SUBMIT_DIR,
};
use muster_model::run_record::{RunRecord, SoftwareSource, THREADS_VARIABLE, is_own_secret};
use muster_model::run_summary::{CONTINUED_SINCE, CONTINUES, REPEATS, SHARES, SUBFOLDER};
use muster_model::threads::CHOSEN_THREADS_VARIABLE;
use muster_model::{AddressMount, MetaField, ObjectMeta};
use muster_outputs::weights::REPEATED_RESULTS;
use serde_json::{Value, json};

use self::software::Installation;
pub use self::software::own_environment;
use crate::attachments::Attachments;
use crate::batch_script::BatchScript;
use crate::error::Error;
use crate::manifest::escape;
use crate::options::Program;
use crate::paths::make_relative;
use crate::shell::shell_line;
use crate::variables;

/// The annotations that are about one job, and not about what it runs.
const JOB_ANNOTATIONS: [&str; 6] = [
    AFTER,
    CONTINUES,
    INTERRUPTED,
    RESUME,
    KEEP_SUSPENDED,
    "kubectl.kubernetes.io/last-applied-configuration",
];

/// An agent of 0.7 would let a repetition write everywhere. It expects an object in this
/// annotation, and so refuses the job with this text. Later agents ignore it.
const REFUSAL_BY_OLD_AGENTS: (&str, &str) =
    ("runs.muster.dev/originals", r#""upgrade this node's agent to repeat a run""#);

/// A job that repeats a run. It has neither a name nor its folder yet.
#[derive(Debug)]
pub struct Repetition {
    pub manifest: Value,
    /// What `--volume` and `--secret` add.
    pub attachments: Attachments,
    /// A description of its environment.
    pub environment: String,
    /// The inputs that may differ from those of the run, besides its files.
    pub unrecorded: Vec<String>,
}

/// Builds the repetition. `has_own_environment` is whether the nodes see the run's
/// [`own_environment`], and it is unchanged. It may write to the `shares`. A run that has
/// inherited the variables of a Slurm job's script gets those of `script` instead.
///
/// # Errors
/// If options are invalid, or an input no longer exists.
pub fn build(
    record: &RunRecord,
    flags: &Program,
    has_own_environment: bool,
    shares: &[PathBuf],
    script: Option<BatchScript<'_>>,
) -> Result<Repetition, Error> {
    let mut problems = Vec::new();
    let mut unrecorded = record.unrecorded.clone();
    let directory = JobOptions::of(&record.manifest).submit_dir;
    let attachments = Attachments::read(flags, directory.map(Path::new), &mut problems);
    let mut added = json!({"spec": {"containers": [{}]}});
    attachments.add_to(&mut added);

    let mut variables = BTreeMap::new();
    let given = variables::read(&flags.env, &flags.env_file, &mut problems);
    variables.extend(given.into_iter().map(|(name, value)| (name, escape(&value))));
    let threads = record.software.as_ref().and_then(|software| software.threads);
    if threads.is_none() {
        unrecorded.push(format!("the number of threads ({THREADS_VARIABLE})"));
    }

    let installation =
        Installation::choose(record, flags, has_own_environment, &mut unrecorded, &mut problems);
    // Whoever gives a volume again means it.
    let mounts = container_items(&added, "volumeMounts");
    let targets = mounts.filter_map(|mount| mount["mountPath"].as_str().map(Into::into));
    let shares = Vec::from_iter(shares.iter().map(|path| path.to_string_lossy()).chain(targets));
    let shares = shares.join("\n");
    let arguments = flags.command.iter().map(|word| escape(word)).collect();
    let mut changes = Changes {
        record,
        variables,
        arguments,
        has_added_arguments: false,
        threads,
        installation,
        shares,
        added,
        problems,
    };
    let mut manifest = without_history(&record.manifest);
    manifest.set_annotation(REPEATS, record.name.as_str());
    if templates(&manifest).iter().any(|template| template.annotation(INHERITS).is_some()) {
        unrecorded.push("the variables of its Slurm script".to_owned());
        for_each_template(&mut manifest, &mut |template| {
            template.remove_annotation(INHERITS);
            if let Some(script) = script {
                template.set_annotation(INHERITS, script.variables);
            }
        });
    }
    if manifest["kind"] == "TrainJob" {
        changes.apply_to_train_job(&mut manifest["spec"]);
    } else {
        // A Pod is its own template.
        for_each_template(&mut manifest, &mut |template| changes.apply(template));
    }
    if let Some(Value::String(line)) = manifest.pointer_mut("/spec/entrypoint") {
        *line = format!("{line} {}", shell_line(&flags.command)).trim_end().into();
    } else if !flags.command.is_empty() && !changes.has_added_arguments {
        changes.problems.push(format!("{} has no command that takes arguments", record.name));
    }
    if let Some(directory) = directory {
        relocate(&mut manifest["spec"], directory, false);
    }
    if let Some(root) = record.root()
        && starts_below_root(record)
        && subfolder_of(&record.manifest).is_none()
    {
        manifest.set_annotation(SUBMIT_DIR, root.to_string_lossy());
        let directory = Path::new(&record.left_out.directory);
        for_each_template(&mut manifest, &mut |template| start_in(directory, template));
    }

    changes.problems.dedup();
    if !changes.problems.is_empty() {
        return Err(Error::InvalidOptions(changes.problems));
    }
    let environment = changes.installation.description;
    Ok(Repetition { manifest, attachments, environment, unrecorded })
}

/// Whether the repetition gets the code of the whole repository, and starts in a directory of it.
/// Otherwise it gets only the code of the run's directory.
pub fn starts_below_root(record: &RunRecord) -> bool {
    // An image resolves a relative directory from its own root, and a TrainJob has no templates.
    !record.left_out.directory.is_empty()
        && record.manifest["kind"] != "TrainJob"
        && record.software.as_ref().is_some_and(|it| it.source != SoftwareSource::Image)
}

/// Returns where a private run has started in the snapshot of its repository.
pub fn subfolder_of(manifest: &Value) -> Option<&str> {
    templates(manifest).into_iter().find_map(|template| template.annotation(SUBFOLDER))
}

/// Returns the lines of [`REPEATED_RESULTS`].
fn results_outside(record: &RunRecord) -> Vec<String> {
    let Some(root) = record.root() else { return Vec::new() };
    // A private run names its outputs from the top of its snapshot.
    let is_private = JobOptions::of(&record.manifest).folder.is_some();
    let base = root.join(if is_private { "" } else { &record.left_out.directory });
    let mut lines = Vec::new();
    for output in record.observation.iter().flat_map(|seen| seen.outputs.iter().flatten()) {
        let path = base.join(&output.path);
        let path = path.canonicalize().unwrap_or(path);
        if !path.starts_with(root) && !output.path.contains('\n') {
            lines.push(format!("{} {}", output.modified_ns, path.display()));
        }
    }
    lines
}

fn start_in(directory: &Path, template: &mut Value) {
    for field in ["initContainers", "containers"] {
        edit_list(&mut template["spec"], field, |containers| {
            for container in containers {
                let working_dir = &mut container["workingDir"];
                let start = directory.join(working_dir.as_str().unwrap_or_default());
                *working_dir = start.components().as_path().to_string_lossy().into();
            }
        });
    }
}

fn without_history(old: &Value) -> Value {
    let mut new = json!({"apiVersion": old["apiVersion"], "kind": old["kind"], "metadata": {}});
    for field in [MetaField::Labels, MetaField::Annotations] {
        if let Some(kept) = old.metadata().get(field.key()) {
            new.set_meta(field, kept.clone());
        }
    }
    new["spec"] = old["spec"].clone();
    remove(&mut new, "/metadata/annotations", &JOB_ANNOTATIONS);
    remove(&mut new, "/spec", &["suspend"]);
    remove(&mut new, "/spec/runPolicy", &["suspend"]);
    new
}

fn remove(value: &mut Value, pointer: &str, names: &[&str]) {
    if let Some(fields) = value.pointer_mut(pointer).and_then(Value::as_object_mut) {
        fields.retain(|name, _| !names.contains(&name.as_str()));
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns the items of a list in the first container of a template.
fn container_items<'v>(
    template: &'v Value,
    field: &str,
) -> impl Iterator<Item = &'v Value> + use<'v> {
    items(&template["spec"]["containers"][0][field])
}

/// Changes a list that may be absent.
fn edit_list(object: &mut Value, field: &str, edit: impl FnOnce(&mut Vec<Value>)) {
    let mut list: Vec<Value> = items(&object[field]).cloned().collect();
    edit(&mut list);
    if list.is_empty() {
        remove(object, "", &[field]);
    } else {
        object[field] = list.into();
    }
}

fn for_each_template(value: &mut Value, visit: &mut dyn FnMut(&mut Value)) {
    if is_template(value) {
        return visit(value);
    }
    let children: Vec<&mut Value> = match value {
        Value::Object(fields) => fields.values_mut().collect(),
        Value::Array(items) => items.iter_mut().collect(),
        _ => return,
    };
    for child in children {
        for_each_template(child, visit);
    }
}

/// Returns the values that [`for_each_template`] visits.
fn templates(value: &Value) -> Vec<&Value> {
    match value {
        _ if is_template(value) => vec![value],
        Value::Object(fields) => fields.values().flat_map(templates).collect(),
        Value::Array(items) => items.iter().flat_map(templates).collect(),
        _ => Vec::new(),
    }
}

fn is_template(value: &Value) -> bool {
    value.pointer("/spec/containers").is_some()
}

/// Makes the paths in the run's directory relative, so that they name the recorded files.
fn relocate(value: &mut Value, directory: &str, has_paths: bool) {
    match value {
        Value::String(text) if has_paths => *text = make_relative(text, directory),
        Value::Array(items) => {
            for item in items {
                relocate(item, directory, has_paths);
            }
        }
        Value::Object(fields) => {
            for (name, field) in fields {
                let names = ["command", "args", "value", "workingDir", "entrypoint", PACKAGES];
                relocate(field, directory, names.contains(&name.as_str()));
            }
        }
        _ => {}
    }
}

fn mounts_of(template: &Value) -> Vec<AddressMount<'_>> {
    let list = template.annotation(MOUNTS).unwrap_or_default();
    list.split([',', '\n']).filter_map(|text| AddressMount::parse(text.trim()).ok()).collect()
}

/// What changes in each pod template.
struct Changes<'r> {
    record: &'r RunRecord,
    variables: BTreeMap<String, String>,
    /// What is added to the command.
    arguments: Vec<String>,
    has_added_arguments: bool,
    threads: Option<u32>,
    installation: Installation,
    /// The value of [`SHARES`].
    shares: String,
    /// A template with the volumes and secrets of the options.
    added: Value,
    problems: Vec<String>,
}

impl Changes<'_> {
    fn apply(&mut self, template: &mut Value) {
        template.remove_annotation(METRICS_COLLECTOR);
        self.installation.apply(template);
        self.protect_original(template);
        self.pin_mounts(template);

        let pod = &mut template["spec"];
        let main = items(&pod["containers"]).position(|it| it["name"] == *self.record.container);
        let main = main.unwrap_or(0);
        self.add_volumes(pod, main);

        let container = &mut pod["containers"][main];
        self.set_variables(container);
        self.add_arguments(container);
        edit_list(container, "envFrom", |sources| {
            // It belongs to the earlier job, and perhaps to another user.
            sources.retain(|it| !it["secretRef"]["name"].as_str().is_some_and(is_own_secret));
            sources.extend(container_items(&self.added, "envFrom").cloned());
        });
    }

    /// The templates of a TrainJob are in its runtime, so it gets a patch.
    fn apply_to_train_job(&mut self, spec: &mut Value) {
        if self.added["spec"] != json!({"containers": [{}]}) {
            let problem = "a repeated TrainJob takes no --secret, and only addresses as --volume";
            self.problems.push(problem.into());
        }
        if self.threads.is_some() || !self.variables.is_empty() {
            self.set_variables(&mut spec["trainer"]);
        }

        if let Some(trainer) = spec.get_mut("trainer") {
            self.add_arguments(trainer);
        }

        let mut mounts = Vec::new();
        for target in self.record.mounts.keys() {
            match target.strip_suffix("-initializer") {
                Some(content) => {
                    let uri = spec.pointer_mut(&format!("/initializer/{content}/storageUri"));
                    if let Some(uri) = uri.filter(|uri| uri.is_string()) {
                        *uri = self.address_at(target).into();
                    }
                }
                None => mounts.push(target.clone()),
            }
        }

        let mut template = json!({});
        self.set_mounts(&mut template, mounts);
        self.installation.apply(&mut template);
        self.protect_original(&mut template);
        if template.get("metadata").is_some() {
            let job = json!({"name": "node", "template": {"spec": {"template": template}}});
            let runtime = json!({"template": {"spec": {"replicatedJobs": [job]}}});
            let manager = "muster.dev/repetition";
            edit_list(spec, "runtimePatches", |patches| {
                patches.retain(|patch| patch["manager"] != manager);
                patches.push(json!({"manager": manager, "trainingRuntimeSpec": runtime}));
            });
        }
    }

    fn protect_original(&self, template: &mut Value) {
        template.set_annotation(PROTECT_ORIGINAL, "true");
        template.set_annotation(REFUSAL_BY_OLD_AGENTS.0, REFUSAL_BY_OLD_AGENTS.1);
        remove(template, "/metadata/annotations", &[SHARES, CONTINUED_SINCE]);
        if !self.shares.is_empty() {
            template.set_annotation(SHARES, self.shares.as_str());
        }
        // A repetition of a repetition keeps the list of the first run.
        let results = results_outside(self.record);
        if !results.is_empty() {
            template.set_annotation(REPEATED_RESULTS, results.join("\n"));
        }
    }

    /// Leaves a container without a command as it is, and one whose shell would drop them.
    fn add_arguments(&mut self, container: &mut Value) {
        let words = || items(&container["command"]).chain(items(&container["args"]));
        let words = Vec::from_iter(words().filter_map(Value::as_str));
        let drops_them = matches!(words[..], [shell, option, line, ..]
            if shell.ends_with("sh") && option.starts_with('-') && option.ends_with('c')
                && !line.contains("$@"));
        if words.is_empty() || drops_them {
            return;
        }
        self.has_added_arguments = true;
        let field = if container.get("args").is_some() { "args" } else { "command" };
        edit_list(container, field, |list| list.extend(self.arguments.iter().map(|it| json!(it))));
    }

    fn set_variables(&self, container: &mut Value) {
        edit_list(container, "env", |list| {
            for (name, value) in &self.variables {
                // Later variables may refer to it, so it keeps its place.
                let variable = json!({"name": name, "value": value});
                match list.iter_mut().rfind(|it| it["name"] == **name) {
                    Some(old) => *old = variable,
                    None => list.push(variable),
                }
            }
            if let Some(folders) = &self.installation.import_path {
                let old = list.iter().rfind(|it| it["name"] == "PYTHONPATH");
                let first = if old.is_some() { "$(PYTHONPATH):" } else { "" };
                list.push(json!({"name": "PYTHONPATH", "value": format!("{first}{folders}")}));
            }
            if let Some(threads) = self.threads
                && list.iter().all(|it| it["name"] != THREADS_VARIABLE)
            {
                // Ranks that Lightning starts then share the threads, as they did in the run.
                for name in [THREADS_VARIABLE, CHOSEN_THREADS_VARIABLE] {
                    list.push(json!({"name": name, "value": threads.to_string()}));
                }
            }
        });
    }

    /// Whether `--volume` mounts something at this path.
    fn replaces(&self, target: &str) -> bool {
        let mut volumes = container_items(&self.added, "volumeMounts");
        let target = Path::new(target);
        volumes.any(|mount| mount["mountPath"].as_str().map(Path::new) == Some(target))
            || mounts_of(&self.added).iter().any(|mount| Path::new(mount.target) == target)
    }

    fn pin_mounts(&mut self, template: &mut Value) {
        let targets = mounts_of(template).iter().map(|mount| mount.target.to_owned()).collect();
        self.set_mounts(template, targets);
    }

    /// Mounts what the run had at these targets, and the addresses of the options.
    fn set_mounts(&mut self, template: &mut Value, mut targets: Vec<String>) {
        targets.retain(|target| !self.replaces(target));
        let mut mounts: Vec<String> =
            targets.iter().map(|target| format!("{}:{target}", self.address_at(target))).collect();
        mounts.extend(self.added.annotation(MOUNTS).map(str::to_owned));
        template.remove_annotation(MOUNTS);
        if !mounts.is_empty() {
            template.set_annotation(MOUNTS, mounts.join(","));
        }
    }

    fn address_at(&mut self, target: &str) -> String {
        if self.record.versions.get(target).is_some_and(|version| version.is_number_reused) {
            self.problems.push(format!(
                "the version that {} had at {target} was removed, and its number now names other \
                 files; choose files with --volume",
                self.record.name
            ));
        }
        self.record.mounts.get(target).cloned().flatten().unwrap_or_else(|| {
            self.problems.push(format!(
                "the job whose outputs {} had at {target} was deleted; mount others with --volume",
                self.record.name
            ));
            String::new()
        })
    }

    fn add_volumes(&self, pod: &mut Value, main: usize) {
        let suffix = uuid::Uuid::new_v4().simple().to_string();
        let renamed = |item: &Value| {
            let mut item = item.clone();
            let name = item["name"].as_str().unwrap_or_default();
            item["name"] = format!("{name}-{suffix:.8}").into();
            item
        };
        let added = &self.added["spec"];
        edit_list(&mut pod["containers"][main], "volumeMounts", |mounts| {
            mounts.retain(|it| !it["mountPath"].as_str().is_some_and(|path| self.replaces(path)));
            mounts.extend(container_items(&self.added, "volumeMounts").map(renamed));
        });

        let containers = items(&pod["containers"]).chain(items(&pod["initContainers"]));
        let mounts = containers.flat_map(|container| items(&container["volumeMounts"]));
        let used: Vec<Value> = mounts.map(|mount| mount["name"].clone()).collect();
        edit_list(pod, "volumes", |volumes| {
            volumes.retain(|volume| used.contains(&volume["name"]));
            volumes.extend(items(&added["volumes"]).map(renamed));
        });
    }
}
