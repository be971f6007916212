//! Gives the project's files to the steps that use them.
//!
//! Such a step gets the digest of a snapshot as an annotation. The files that a step can read, in
//! the snapshot or in place, are part of its cache key. All other steps stay as they were compiled,
//! so an edit does not make them run again.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use muster_client::Client;
use muster_folders::{Digest, List};
use muster_model::annotations::FOLDER;
use muster_pipelines::FILES_KEY;
use serde_json::{Value, json};

use super::args::PipelineFile;
use super::cache_key::{self, Stamps};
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
/// With one of these files, `src` holds the project's packages. See `import_project.py`.
const PACKAGING_FILES: [&str; 3] = ["pyproject.toml", "setup.cfg", "setup.py"];

/// When the steps of a pipeline run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Timing {
    Now,
    /// Nothing compares the files of this machine before a scheduled run.
    Scheduled,
}

/// The uploaded copy of a project.
struct Snapshot {
    digest: Digest,
    /// Stands for it in cache keys.
    key: Digest,
    /// The absolute paths that its files name, and its links that lead out of it. A step on this
    /// machine can read them.
    outside: BTreeSet<PathBuf>,
    executors: BTreeSet<String>,
}

/// The folder of a pipeline's source.
struct Project {
    root: PathBuf,
    /// The folder of the pipeline's file, relative to the root.
    source_folder: PathBuf,
    /// The pipeline's file, relative to the root.
    file: PathBuf,
}

/// Adds a snapshot of the project to the steps of a run's `spec` that import or name its files, and
/// makes the cache keys depend on the files that each step can read.
pub(super) async fn attach(
    client: &Client,
    global: &Global,
    args: &PipelineFile,
    timing: Timing,
    spec: &mut Value,
) -> Result<(), Failure> {
    let steps = mentions_by_executor(spec);
    let mut snapshot = None;
    if args.is_python() {
        let project = Project::of(&args.file)?;
        snapshot = give_project(client, global, &project, spec).await;
        let has_copy =
            |executor| snapshot.as_ref().is_some_and(|it| it.executors.contains(executor));
        for (executor, step) in steps.iter().filter(|(executor, _)| !has_copy(*executor)) {
            project.warn_of_plain_folder(executor, step);
        }
    } else if args.file.is_file() {
        warn_of_missing_project(&args.file, spec)?;
    }

    let mut stamps = Stamps::default();
    for (executor, step) in &steps {
        let mut in_place = cache_key::absolute_paths(step);
        let mut key = String::new();
        if let Some(snapshot) = snapshot.as_ref().filter(|it| it.executors.contains(executor)) {
            in_place.extend(snapshot.outside.iter().cloned());
            key = snapshot.key.to_string();
        }
        let stamp = match in_place.first() {
            Some(path) if timing == Timing::Scheduled => Err((path.as_path(), "a scheduled run")),
            _ => stamps.of(&in_place).map_err(|path| (path, "so many files")),
        };
        match stamp {
            Ok(stamp) => key += &stamp,
            Err((path, obstacle)) => {
                for_each_task(spec, executor, &|task| {
                    task["cachingOptions"]["enableCache"] = false.into();
                });
                // Its result must not be found by a later run that can compare the files.
                key += "unchecked";
                if !args.no_cache {
                    print_message(format!(
                        "{} is not cached: it can read {}, which cannot be compared for \
                         {obstacle}; mount a data set instead",
                        step_name(executor),
                        path.display()
                    ));
                }
            }
        }
        if !key.is_empty() {
            annotate(spec, executor, FILES_KEY, &Digest::of(key.as_bytes()).to_string());
        }
    }
    Ok(())
}

/// Names the steps of a compiled or uploaded pipeline that would get the project from its source.
pub(super) fn warn_of_missing_project(file: &Path, spec: &Value) -> Result<(), Failure> {
    let project = Project::of(file)?;
    let has_python = |path: PathBuf| {
        let path = project.root.join(path);
        let mut entries = std::fs::read_dir(&path).into_iter().flatten().flatten();
        path.is_file() || entries.any(|entry| entry.path().extension() == Some("py".as_ref()))
    };

    let mut steps = mentions_by_executor(spec);
    steps.retain(|_, step| {
        step.modules.retain(|module| project.module_paths(module).any(has_python));
        project.is_used_by(step, &|path| project.root.join(path).exists())
    });
    if !steps.is_empty() {
        print_message(format!(
            "warning: these steps import or name files in {}, and run without them: {}; only \
             `muster pipeline run` and `schedule` of a Python file send the project",
            project.root.display(),
            step_names(&steps)
        ));
    }
    Ok(())
}

/// Returns whether any step of a run's `spec` starts in a copy of the project.
pub(super) fn has_snapshot(spec: &Value) -> bool {
    let executors = spec.pointer("/platformSpec/platforms/kubernetes/deploymentSpec/executors");
    executors
        .into_iter()
        .flat_map(fields)
        .any(|(_, settings)| settings["podMetadata"]["annotations"][FOLDER].is_string())
}

async fn give_project(
    client: &Client,
    global: &Global,
    project: &Project,
    spec: &mut Value,
) -> Option<Snapshot> {
    // Most pipelines name nothing that exists, and their folder need not be read.
    let mut steps = mentions_by_executor(spec);
    steps.retain(|_, step| project.is_used_by(step, &|path| project.root.join(path).exists()));
    if steps.is_empty() {
        return None;
    }

    let snapshot =
        send(client, global, project, spec, &mut steps).await.unwrap_or_else(|failure| {
            // A name may match by chance, or the image may have the file.
            print_message(format!(
                "warning: these steps name files in {}, and run without them: {}; {failure}",
                project.root.display(),
                step_names(&steps)
            ));
            None
        })?;
    for executor in &snapshot.executors {
        give_snapshot(spec, executor, &snapshot.digest.to_string(), &project.source_folder);
    }
    Some(snapshot)
}

/// Keeps the steps that use files of the snapshot, and uploads it if there are any.
async fn send(
    client: &Client,
    global: &Global,
    project: &Project,
    spec: &Value,
    steps: &mut BTreeMap<String, Mentions>,
) -> Result<Option<Snapshot>, Failure> {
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
        // A folder is among the files if it is a link.
        let is_code = |it: &PathBuf| it == package || it.extension() == Some("py".as_ref());
        let may_be_module = package.extension().is_some() || root.join(package).is_dir();
        may_be_module && files.iter().any(|it| it.starts_with(package) && is_code(it))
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
    let scan = folder::scan_and_send(client, global, root, root, additions, &remarks).await?;
    let list = List::decode(&scan.list).map_err(|error| folder::not_sent(&error))?;
    let mut mentions = cache_key::mentions_in(root, &list, &project.file)?;
    let unnamed = cache_key::unnamed_files(&list, &project.file, steps.values().chain([&mentions]));
    if !unnamed.contains(&project.file) {
        cache_key::add_file(&mut mentions, &root.join(&project.file))?;
    }
    let mut outside = cache_key::absolute_paths(&mentions);
    outside.extend(scan.links_out.iter().map(|link| root.join(link)));
    let key =
        cache_key::digest_without(&list, &unnamed).map_err(|error| folder::not_sent(&error))?;

    let mut message =
        format!("steps that get the folder, and run again if it changes: {}", step_names(steps));
    if !unnamed.is_empty() {
        let names: Vec<String> = unnamed.iter().map(|path| path.display().to_string()).collect();
        message += &format!("; the cache assumes that they do not read {}", names.join(", "));
    }
    print_message(message);
    Ok(Some(Snapshot {
        digest: scan.digest,
        key,
        outside,
        executors: steps.keys().cloned().collect(),
    }))
}

impl Project {
    /// The root is the working directory if the file is below it, as for the compiler's imports.
    fn of(file: &Path) -> Result<Self, Failure> {
        let file = std::fs::canonicalize(file)?;
        let beside = file.parent().unwrap_or(&file);
        let current = std::env::current_dir()?;
        let is_below = beside.starts_with(&current) && !folder::contains_home(&current);
        let root = if is_below { current } else { beside.to_owned() };
        let file = file.strip_prefix(&root).unwrap_or(&file).to_owned();
        Ok(Self { source_folder: file.with_file_name("").components().collect(), root, file })
    }

    /// Returns the relative paths at which a top-level module may be.
    fn module_paths(&self, module: &str) -> impl Iterator<Item = PathBuf> {
        let mut folders = vec![self.source_folder.clone(), PathBuf::new()];
        if PACKAGING_FILES.iter().any(|name| self.root.join(name).is_file()) {
            folders.push("src".into());
        }
        let names = [format!("{module}.py"), module.to_owned()];
        folders.into_iter().flat_map(move |folder| names.clone().map(|name| folder.join(name)))
    }

    /// Warns if a step that starts in an empty directory has a word that may mean a folder.
    fn warn_of_plain_folder(&self, executor: &str, step: &Mentions) {
        let is_folder = |word: &&String| {
            !word.contains('/') && !word.starts_with('.') && self.root.join(word).is_dir()
        };
        if let Some(word) = step.words.iter().find(is_folder) {
            print_message(format!(
                "warning: {} starts in an empty directory; if \"{word}\" means the project's \
                 folder, write \"./{word}\"",
                step_name(executor)
            ));
        }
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
            for word in mentions.words.clone() {
                if ['"', '\''].iter().any(|it| is_listed(source, &format!("{it}{word}{it}"), 0)) {
                    add_folder(&word, &mut mentions);
                }
            }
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

/// Whether the occurrence of `expression` with this index is the argument of a call that lists a
/// folder. A function that begins with that cannot have made the folder itself.
fn is_listed(source: &str, expression: &str, index: usize) -> bool {
    let is_in_name = |c: char| c.is_alphanumeric() || c == '_';
    let around = |(at, _)| (&source[..at], &source[at + expression.len()..]);
    let mut uses = source.match_indices(expression).map(around).filter(|(before, after)| {
        !before.ends_with(is_in_name) && !before.ends_with('.') && !after.starts_with(is_in_name)
    });
    uses.nth(index).is_some_and(|(before, after)| {
        ["listdir(", "scandir(", "walk("].iter().any(|call| before.ends_with(call))
            || before.ends_with("Path(")
                && [").glob(", ").iterdir(", ").rglob("].iter().any(|call| after.starts_with(call))
    })
}

/// Adds a word that is known to be a path.
fn add_folder(word: &str, mentions: &mut Mentions) {
    if !word.contains('/') {
        mentions.words.insert(format!("./{word}"));
    }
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
        let executor = component["executorLabel"].as_str().unwrap_or_default();
        let Some(step) = steps.get_mut(executor) else { continue };
        let command = &pipeline["deploymentSpec"]["executors"][executor]["container"]["command"];
        let source =
            command.as_array().and_then(|words| words.last()?.as_str()).unwrap_or_default();
        for (name, value) in inputs {
            add_value(value, step);
            // The first occurrence is in the function's signature.
            if let Value::String(word) = value
                && is_listed(source, name, 1)
            {
                add_folder(word, step);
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
        // A path may have spaces.
        if text.starts_with('/') {
            mentions.words.insert(text.clone());
        }
    }
    let items = value.as_array().into_iter().flatten();
    for item in items.chain(fields(value).map(|(_, item)| item)) {
        add_value(item, mentions);
    }
}

/// Makes the steps of an executor start in a copy of the snapshot.
fn give_snapshot(spec: &mut Value, executor: &str, digest: &str, source_folder: &Path) {
    annotate(spec, executor, FOLDER, digest);
    if source_folder.file_name().is_some() {
        let container =
            &mut spec["pipelineSpec"]["deploymentSpec"]["executors"][executor]["container"];
        let mut variables = container["env"].as_array().cloned().unwrap_or_default();
        let value = source_folder.to_string_lossy();
        variables.push(json!({"name": SOURCE_FOLDER_VARIABLE, "value": value}));
        container["env"] = variables.into();
    }

    // A task's own key lacks its program, so the pipeline's file has to count too.
    for_each_task(spec, executor, &|task| {
        if let Some(Value::String(key)) = task.pointer_mut("/cachingOptions/cacheKey")
            && !key.is_empty()
        {
            key.push_str(digest);
        }
    });
}

fn annotate(spec: &mut Value, executor: &str, name: &str, value: &str) {
    let platform = &mut spec["platformSpec"]["platforms"]["kubernetes"];
    let settings = &mut platform["deploymentSpec"]["executors"][executor];
    settings["podMetadata"]["annotations"][name] = value.into();
}

/// Changes the tasks that an executor runs.
fn for_each_task(spec: &mut Value, executor: &str, change: &dyn Fn(&mut Value)) {
    let pipeline = &mut spec["pipelineSpec"];
    let components = fields(&pipeline["components"]);
    let components = components.filter(|(_, component)| component["executorLabel"] == executor);
    let components: Vec<String> = components.map(|(name, _)| name.clone()).collect();

    let mut pending = vec![pipeline];
    while let Some(value) = pending.pop() {
        if components.iter().any(|name| value["componentRef"]["name"] == **name) {
            change(value);
        } else {
            pending.extend(value.as_object_mut().into_iter().flat_map(|it| it.values_mut()));
        }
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
        for file in [
            "features.py",
            "datasets/own.py",
            "train/a.csv",
            "flows/steps.py",
            "src/shop.py",
            "setup.py",
        ] {
            std::fs::create_dir_all(root.join(file).parent().unwrap()).unwrap();
            std::fs::write(root.join(file), "").unwrap();
        }

        let project = Project {
            root: root.to_owned(),
            source_folder: "flows".into(),
            file: "flows/all.py".into(),
        };
        for (container, expected) in [
            (function("", "from features import scale"), true),
            (function("", "import steps"), true),
            (function("", "import datasets"), true),
            (function("'datasets==3'", "import datasets"), false),
            (function("", "features = 1; print('train', '.', '..', '/')"), false),
            (function("", "open(join('train', 'a.csv'))"), true),
            (function("", "listdir('./train')"), true),
            (function("", "Path('train').glob('*')"), true),
            (function("", "mkdir('train'); listdir('train')"), false),
            (function("", "import shop"), true),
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
