//! Gives the project's files to the steps that use them.
//!
//! Such a step gets the digest of a snapshot as an annotation, which is part of its cache key. All
//! other steps stay as they were compiled, so an edit does not make them run again.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use muster_client::Client;
use muster_model::annotations::FOLDER;
use serde_json::{Value, json};

use super::args::PipelineFile;
use crate::args::Global;
use crate::cluster::folder;
use crate::cluster::workspace::secrets;
use crate::exit::Failure;
use crate::output::print_message;
use crate::project::mentions::Mentions;

/// Names the folder of the pipeline's file in the project, from which steps may import too.
const SOURCE_FOLDER_VARIABLE: &str = "MUSTER_PIPELINE_FOLDER";
/// What the SDK's command for a Python function starts.
const EXECUTOR_MODULE: &str = "kfp.dsl.executor_main";
/// The SDK imports these for every function.
const SDK_IMPORTS: [&str; 2] = ["kfp", "typing"];

/// The folder of a pipeline's source.
struct Project {
    root: PathBuf,
    /// The folder of the pipeline's file, relative to the root.
    source_folder: PathBuf,
}

/// Adds a snapshot of the project to the steps of a run's `spec` that import or name its files.
pub(super) async fn attach(
    client: &Client,
    global: &Global,
    args: &PipelineFile,
    spec: &mut Value,
) -> Result<(), Failure> {
    if !args.is_python() {
        return Ok(());
    }

    // Most pipelines name nothing that exists, and their folder need not be read.
    let project = Project::of(&args.file)?;
    let mut steps = mentions_by_executor(spec);
    steps.retain(|_, step| project.is_used_by(step, &|path| project.root.join(path).exists()));
    if steps.is_empty() {
        return Ok(());
    }

    match send(client, global, &project, spec, &mut steps).await {
        Ok(None) => {}
        Ok(Some(digest)) => {
            for executor in steps.keys() {
                give_snapshot(spec, executor, &digest, &project.source_folder);
            }
            let names = step_names(&steps);
            print_message(format!(
                "steps that get the folder, and run again if it changes: {names}"
            ));
        }
        // A name may match by chance, or the image may have the file.
        Err(failure) => print_message(format!(
            "warning: these steps name files in {}, and run without them: {}; {failure}",
            project.root.display(),
            step_names(&steps)
        )),
    }
    Ok(())
}

/// Keeps the steps that use files of the snapshot, and uploads it if there are any.
async fn send(
    client: &Client,
    global: &Global,
    project: &Project,
    spec: &Value,
    steps: &mut BTreeMap<String, Mentions>,
) -> Result<Option<String>, Failure> {
    let root = &project.root;
    let mut additions = folder::additions(root)?;
    let mut remarks = Vec::new();

    // Otherwise each run would change the digest.
    let artifacts = Path::new(spec["pipelineRoot"].as_str().unwrap_or_default()).strip_prefix(root);
    if let Some(path) = artifacts.ok().filter(|path| path.file_name().is_some()) {
        remarks.push(format!("without {} (the artifacts)", path.display()));
        additions.withheld.push(path.to_owned());
    }
    remarks.extend(secrets::withhold(root, &mut additions)?);

    let files = folder::paths(root, &additions)?;
    let sent: BTreeSet<&Path> = files.iter().flat_map(|file| file.ancestors()).collect();
    let has_python = |package: &Path| {
        files.iter().any(|it| it.starts_with(package) && it.extension() == Some("py".as_ref()))
    };
    steps.retain(|executor, step| {
        step.modules.retain(|module| project.module_paths(module).any(|path| has_python(&path)));
        if project.is_used_by(step, &|path| sent.contains(path)) {
            return true;
        }
        if project.is_used_by(step, &|path| root.join(path).is_file()) {
            let name = step_name(executor);
            print_message(format!("warning: {name} names an ignored file, which steps do not get"));
        }
        false
    });

    if steps.is_empty() {
        return Ok(None);
    }
    folder::send_additions(client, global, root, additions, &remarks).await.map(Some)
}

impl Project {
    /// The root is the working directory if the file is below it, as for the compiler's imports.
    fn of(file: &Path) -> Result<Self, Failure> {
        let file = std::fs::canonicalize(file)?;
        let beside = file.parent().unwrap_or(&file);
        let current = std::env::current_dir()?;
        Ok(match beside.strip_prefix(&current) {
            Ok(below) if !folder::contains_home(&current) => {
                Self { source_folder: below.to_owned(), root: current }
            }
            _ => Self { root: beside.to_owned(), source_folder: PathBuf::new() },
        })
    }

    /// Returns the relative paths at which a top-level module may be.
    fn module_paths(&self, module: &str) -> impl Iterator<Item = PathBuf> {
        let names = [format!("{module}.py"), module.to_owned()];
        names.into_iter().flat_map(|name| [self.source_folder.join(&name), name.into()])
    }

    /// Whether a step imports or names one of the relative paths that the project `has`.
    fn is_used_by(&self, step: &Mentions, has: &dyn Fn(&Path) -> bool) -> bool {
        if step.modules.iter().flat_map(|module| self.module_paths(module)).any(|it| has(&it)) {
            return true;
        }

        let relative = step.words.iter().filter(|word| !word.starts_with('/'));
        let relative = relative.filter(|word| word.split('/').all(|part| part != ".."));
        relative.clone().any(|word| {
            let path = Path::new(word.trim_start_matches("./"));
            if path.file_name().is_none() || !has(path) {
                return false;
            }
            // Plain words such as "train" or "data" are often the name of a folder by chance.
            let is_plain_folder = !word.contains('/') && self.root.join(path).is_dir();
            let is_file_in_it =
                |name: &String| has(&path.join(name)) && self.root.join(path).join(name).is_file();
            !is_plain_folder || relative.clone().any(is_file_in_it)
        })
    }
}

pub(super) fn step_name(executor: &str) -> &str {
    executor.strip_prefix("exec-").unwrap_or(executor)
}

fn step_names(steps: &BTreeMap<String, Mentions>) -> String {
    let names: Vec<String> = steps.keys().map(|executor| step_name(executor).into()).collect();
    folder::first_names(&names)
}

fn fields(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

/// Returns what the program and the known inputs of each step mention.
fn mentions_by_executor(spec: &Value) -> BTreeMap<String, Mentions> {
    let pipeline = &spec["pipelineSpec"];
    let mut steps = BTreeMap::new();
    for (label, executor) in fields(&pipeline["deploymentSpec"]["executors"]) {
        steps.extend(mentions_of(&executor["container"]).map(|found| (label.clone(), found)));
    }

    let mut inputs = input_values(&pipeline["root"], &Value::Null, &BTreeMap::new());
    inputs.extend(fields(&spec["parameters"]).map(|(name, value)| (name.as_str(), value)));
    add_inputs(pipeline, &pipeline["root"], &inputs, &mut steps);
    steps
}

/// Returns `None` for a step without a program, or whose function is in its image.
fn mentions_of(container: &Value) -> Option<Mentions> {
    let words = |name: &str| {
        container[name].as_array().into_iter().flatten().filter_map(Value::as_str).collect()
    };
    let command: Vec<&str> = words("command");
    let arguments: Vec<&str> = words("args");

    let mut mentions = Mentions::default();
    match &command[..] {
        [] if arguments.is_empty() => return None,
        [.., EXECUTOR_MODULE] => return None,
        [setup @ .., script, source] if script.contains(EXECUTOR_MODULE) => {
            let mut installed = Mentions::default();
            installed.add_text(&setup.join(" "));
            mentions.add_python(source);
            mentions.modules.retain(|module| {
                let is_installed =
                    installed.has_name(module) || installed.has_name(&module.replace('_', "-"));
                !is_installed && !SDK_IMPORTS.contains(&module.as_str())
            });
            // A package may be a file of the project.
            mentions.words.extend(installed.words.into_iter().filter(|it| it.contains(['.', '/'])));
        }
        _ => {
            let all = [command, arguments].concat();
            mentions.add_text(&all.join(" "));
            mentions.add_imports(&all.join("\n").replace(['"', '\''], "\n"));
        }
    }

    for variable in container["env"].as_array().into_iter().flatten() {
        add_value(&variable["value"], &mut mentions);
    }
    Some(mentions)
}

/// Returns the inputs of a task that are known before the run. `outer` are those of its DAG.
fn input_values<'v>(
    component: &'v Value,
    task: &'v Value,
    outer: &BTreeMap<&str, &'v Value>,
) -> BTreeMap<&'v str, &'v Value> {
    let defined = fields(&component["inputDefinitions"]["parameters"]);
    let mut values: BTreeMap<_, _> =
        defined.map(|(name, input)| (name.as_str(), &input["defaultValue"])).collect();
    for (name, input) in fields(&task["inputs"]["parameters"]) {
        let passed = input["componentInputParameter"].as_str().and_then(|name| outer.get(name));
        values.insert(name, passed.copied().unwrap_or(&input["runtimeValue"]["constant"]));
    }

    let iterator = &task["parameterIterator"];
    if let Some(item) = iterator["itemInput"].as_str() {
        let passed = iterator["items"]["inputParameter"].as_str().and_then(|name| values.get(name));
        let items = passed.copied().unwrap_or(&iterator["items"]["raw"]);
        values.insert(item, items);
    }
    values
}

/// Adds the known inputs of the tasks in a DAG to their steps.
fn add_inputs<'v>(
    pipeline: &'v Value,
    dag: &'v Value,
    outer: &BTreeMap<&str, &'v Value>,
    steps: &mut BTreeMap<String, Mentions>,
) {
    for (_, task) in fields(&dag["dag"]["tasks"]) {
        let component = component_of(pipeline, task);
        let inputs = input_values(component, task, outer);
        add_inputs(pipeline, component, &inputs, steps);
        if let Some(step) = component["executorLabel"].as_str().and_then(|it| steps.get_mut(it)) {
            for value in inputs.values() {
                add_value(value, step);
            }
        }
    }
}

fn component_of<'v>(pipeline: &'v Value, task: &Value) -> &'v Value {
    &pipeline["components"][task["componentRef"]["name"].as_str().unwrap_or_default()]
}

fn add_value(value: &Value, mentions: &mut Mentions) {
    if let Value::String(text) = value {
        mentions.add_text(text);
    }
    let items = value.as_array().into_iter().flatten();
    for item in items.chain(fields(value).map(|(_, item)| item)) {
        add_value(item, mentions);
    }
}

/// Makes the steps of an executor start in a copy of the snapshot.
fn give_snapshot(spec: &mut Value, executor: &str, digest: &str, source_folder: &Path) {
    let platform = &mut spec["platformSpec"]["platforms"]["kubernetes"];
    let settings = &mut platform["deploymentSpec"]["executors"][executor];
    settings["podMetadata"]["annotations"][FOLDER] = digest.into();

    let pipeline = &mut spec["pipelineSpec"];
    if source_folder.file_name().is_some() {
        let container = &mut pipeline["deploymentSpec"]["executors"][executor]["container"];
        let mut variables = container["env"].as_array().cloned().unwrap_or_default();
        let value = source_folder.to_string_lossy();
        variables.push(json!({"name": SOURCE_FOLDER_VARIABLE, "value": value}));
        container["env"] = variables.into();
    }

    let components = fields(&pipeline["components"]);
    let components = components.filter(|(_, component)| component["executorLabel"] == executor);
    let components: Vec<String> = components.map(|(name, _)| name.clone()).collect();
    extend_own_keys(pipeline, &components, digest);
}

/// Adds the digest to the cache keys that tasks of these components set themselves, because such a
/// key replaces the usual one.
fn extend_own_keys(value: &mut Value, components: &[String], digest: &str) {
    let is_task = components.iter().any(|name| value["componentRef"]["name"] == **name);
    if is_task
        && let Some(Value::String(key)) = value.pointer_mut("/cachingOptions/cacheKey")
        && !key.is_empty()
    {
        key.push_str(digest);
    }
    for child in value.as_object_mut().into_iter().flat_map(|fields| fields.values_mut()) {
        extend_own_keys(child, components, digest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn function(packages: &str, source: &str) -> Value {
        let install = format!("python3 -m pip install {packages}");
        let script = format!("python3 -m {EXECUTOR_MODULE} \"$@\"");
        json!({"command": ["sh", "-c", install, "sh", "-ec", script, source]})
    }

    #[test]
    fn a_step_uses_the_project_only_if_it_imports_or_names_a_file() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path();
        for file in ["features.py", "datasets/own.py", "train/a.csv", "flows/steps.py"] {
            std::fs::create_dir_all(root.join(file).parent().unwrap()).unwrap();
            std::fs::write(root.join(file), "").unwrap();
        }

        let project = Project { root: root.to_owned(), source_folder: "flows".into() };
        for (container, expected) in [
            (function("", "from features import scale"), true),
            (function("", "import steps"), true),
            (function("", "import datasets"), true),
            (function("'datasets==3'", "import datasets"), false),
            (function("", "features = 1; print('train', '.', '..', '/')"), false),
            (function("", "open(join('train', 'a.csv'))"), true),
            (function("", "listdir('./train')"), true),
            (json!({"command": ["sh", "-c", "python features.py"]}), true),
            (json!({"command": ["python", "-c", "import features"]}), true),
            (json!({"command": ["echo"], "args": ["features"]}), false),
        ] {
            let step = mentions_of(&container).unwrap();
            let is_used = project.is_used_by(&step, &|path| root.join(path).exists());
            assert_eq!(is_used, expected, "{container}");
        }
    }

    #[test]
    fn parameters_reach_their_step_and_an_own_cache_key_gets_the_digest() {
        let task = json!({
            "componentRef": {"name": "comp-a"},
            "cachingOptions": {"cacheKey": "mine"},
            "inputs": {"parameters": {"file": {"componentInputParameter": "config"}}},
        });
        let mut spec = json!({"parameters": {"config": "a.yaml"}, "pipelineSpec": {
            "root": {"dag": {"tasks": {"a": task}}},
            "components": {"comp-a": {"executorLabel": "exec-a"}},
            "deploymentSpec": {"executors": {"exec-a": {"container": function("", "")}}},
        }});
        assert!(mentions_by_executor(&spec)["exec-a"].has_name("a.yaml"));

        give_snapshot(&mut spec, "exec-a", "sha256:1", Path::new(""));
        let options = &spec["pipelineSpec"]["root"]["dag"]["tasks"]["a"]["cachingOptions"];
        assert_eq!(options["cacheKey"], "minesha256:1");
    }
}
