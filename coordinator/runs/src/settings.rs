//! Finds the settings that differ between runs: those that their programs have parsed, and those in
//! their JSON, YAML and TOML files.

mod yaml;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::Hash;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use muster_apiserver::Caller;
use muster_folders::{
    Content, Digest, EntryKind, SettingsFormat as Format, Store, file_without_secrets,
    has_secret_name,
};
use muster_model::observation::Observation;
use muster_model::run_record::{Code, LeftOut, THREADS_VARIABLE};
use muster_model::run_summary::REPEATS;
use muster_model::secrets::{asterisks, value_without_secrets};
use muster_model::threads::CHOSEN_THREADS_VARIABLE;
use muster_model::{EnvVar, JobId, JobKey, JobName, Namespace, ObjectMeta};
use muster_runs::parameters;
use muster_runs::settings::{Given, setting_text};
use muster_state::{Job, Owned, State};
use parking_lot::Mutex;
use serde_json::Value;

use crate::access::{readable_code, require_access};
use crate::record::measured_role;

/// A larger file holds data, such as a vocabulary.
const MAX_FILE_BYTES: u64 = 64 << 10;
/// How many files of a run are read: those with the shortest paths.
const MAX_FILES: usize = 200;
/// The limit for the settings of one run.
const MAX_SETTINGS: usize = 100;
const MAX_VALUE_CHARS: usize = 200;
/// Longer keys are left out, because every value below a key repeats it.
const MAX_KEY_BYTES: usize = 200;
/// The limit for a YAML file with its aliases expanded.
const MAX_YAML_NODES: usize = 20_000;
/// The TOML parser limits the parts of a key and the nesting of tables, but not their product,
/// which can overflow the stack.
const MAX_TOML_DOTS: usize = 1000;
const MAX_TOML_DEPTH: usize = 32;
/// A cache that has this many files or values is emptied. The files of the page's jobs must fit.
const MAX_CACHED_ITEMS: usize = 2 * MAX_RECENT_JOBS * MAX_FILES;
/// How many jobs the page reads the settings of.
const MAX_RECENT_JOBS: usize = 500;

type Files = BTreeMap<PathBuf, Content>;
type Values = BTreeMap<String, Value>;

// Their keys are digests, so they hold for every store.
static FILES: LazyLock<Cache<Digest, PathBuf, Content>> = LazyLock::new(Cache::new);
static VALUES: LazyLock<Cache<(Format, Content), String, Value>> = LazyLock::new(Cache::new);

/// Where the settings of a run are.
pub struct Source {
    /// The namespace and the directory of the submission.
    pub project: (Namespace, Option<String>),
    /// `None` unless the caller may read it.
    pub code: Option<Digest>,
    /// Where the run was in its code. Files are named from there, whatever else was recorded.
    pub place: LeftOut,
    /// The files of which the run may have read another version.
    pub uncertain: BTreeSet<String>,
    /// The files that the run has opened. If that is unknown, it is empty, and all files count.
    pub read: BTreeSet<String>,
    pub given: Given,
}

/// The settings of one run. Those of files are named `PATH:KEY`.
#[derive(Debug, Default)]
pub struct Settings {
    pub values: Values,
    pub uncertain: BTreeSet<String>,
}

impl Source {
    pub fn of(state: &State, caller: &Caller, job: &Job) -> Self {
        let code = match readable_code(state, caller, job) {
            Code::Stored(digest) => digest.parse().ok(),
            _ => None,
        };
        let project = (job.key.namespace.clone(), job.submit_dir.clone());
        let mut place = state.left_out(job.id).unwrap_or_default();
        let mut observation = state.observation(job.id).unwrap_or_default();
        if let Some(original) = original_of(state, job) {
            // A repetition is not observed. Its code is the repository, and it starts below that.
            let container = |job| measured_role(job).pod.main_container();
            let directory = state.left_out(original.id).unwrap_or_default().directory;
            if container(job).working_dir.as_ref() == Some(&directory) {
                place.directory = directory;
            }
            let is_unchanged = |variable: &EnvVar| {
                [THREADS_VARIABLE, CHOSEN_THREADS_VARIABLE].contains(&&*variable.name)
                    || container(original).env.contains(variable)
            };
            if container(job).env.iter().all(is_unchanged) {
                observation.settings_read =
                    state.observation(original.id).unwrap_or_default().settings_read;
            }
        }
        let Observation { uncertain, settings_read: read, .. } = observation;
        let main = measured_role(job).pod.main_container();
        let command = Vec::from_iter(main.command.iter().chain(&main.args).map(String::as_str));
        let options = parameters::of_command(&command).into_iter();
        let given = Given {
            parsed: require_access(caller, job).ok().and_then(|()| state.parsed_settings(job.id)),
            options: options.map(|(name, value)| (name.to_owned(), value)).collect(),
        };
        Self { project, code, place, uncertain, read, given }
    }

    fn has_read(&self, path: &Path) -> bool {
        path.to_str().is_some_and(|path| self.read.contains(path))
    }
}

/// Returns the run that a job repeats.
fn original_of<'s>(state: &'s State, job: &Job) -> Option<&'s Job> {
    if !job.has_private_workspace() {
        return None;
    }
    let manifest: Value = job.manifest.parse().ok()?;
    let name = JobName::for_lookup(manifest.annotation(REPEATS)?).ok()?;
    state.job(state.job_id(&JobKey { name, ..job.key.clone() })?)
}

impl Settings {
    /// Returns the names and the values as text, with `?` after an uncertain value.
    pub fn texts(&self) -> impl Iterator<Item = (&str, String)> {
        let text = |name, value| setting_text(value, self.uncertain.contains(name));
        self.values.iter().map(move |(name, value)| (name.as_str(), text(name, value)))
    }
}

/// Returns the newest jobs that are no trials or steps.
pub fn recent_jobs(state: &State) -> impl Iterator<Item = (&JobId, &Job)> {
    let jobs = state.tables().jobs.iter().rev();
    jobs.filter(|(id, _)| state.owners_of(&Owned::Job(**id)).is_empty()).take(MAX_RECENT_JOBS)
}

/// Like [`differing`], but compares each run only with those of its project.
pub fn by_project(store: &Store, sources: &[Source]) -> Vec<Settings> {
    let mut projects: BTreeMap<_, Vec<usize>> = BTreeMap::new();
    for (index, source) in sources.iter().enumerate() {
        projects.entry(&source.project).or_default().push(index);
    }
    let mut all: Vec<Settings> = sources.iter().map(|_| Settings::default()).collect();
    for indexes in projects.into_values() {
        let project: Vec<&Source> = indexes.iter().map(|index| &sources[*index]).collect();
        for (index, settings) in indexes.into_iter().zip(differing(store, &project)) {
            all[index] = settings;
        }
    }
    all
}

/// The runs that have each version of a file, by its path from their directory and its content.
type Versions<'f> = HashMap<(PathBuf, &'f Content), Vec<usize>>;

/// Returns each run's parsed values that differ among the runs that have any.
fn differing_parsed(sources: &[&Source]) -> Vec<Settings> {
    let parsed = Vec::from_iter(sources.iter().filter_map(|source| source.given.parsed.as_ref()));
    let same = same_keys(parsed.into_iter(), false);
    let of_run = |source: &&Source| {
        let own = source.given.parsed.iter().flatten().filter(|(name, _)| !same.contains(name));
        let values = own.take(MAX_SETTINGS).map(|(name, value)| (name.clone(), value.clone()));
        Settings { values: values.collect(), ..Settings::default() }
    };
    sources.iter().map(of_run).collect()
}

/// Returns each run's parsed values that differ, and its values of the keys that differ among the
/// runs that have their file. A run whose code has expired has none of the latter. Blocks.
pub fn differing(store: &Store, sources: &[&Source]) -> Vec<Settings> {
    let files: Vec<_> = sources.iter().map(|source| files_of(store, source.code?)).collect();
    let mut all = differing_parsed(sources);
    for (label, versions) in group(sources, &files).into_iter().filter(|(_, it)| it.len() > 1) {
        let read = |((path, content), runs): ((PathBuf, &Content), _)| {
            Some((values_of(store, &path, content)?, path, runs))
        };
        let versions: Vec<(Arc<Values>, PathBuf, Vec<usize>)> =
            versions.into_iter().filter_map(read).collect();
        let Some((_, first_path, _)) = versions.first() else { continue };
        let is_one_file = versions.iter().all(|(_, path, _)| path == first_path);
        let label = if is_one_file { first_path } else { &label };
        let same = same_keys(versions.iter().map(|(values, ..)| &**values), is_one_file);

        for (values, path, runs) in &versions {
            let own: Vec<_> = values.iter().filter(|(key, _)| !same.contains(key)).collect();
            for run in runs {
                let Source { place, uncertain, given, .. } = sources[*run];
                let is_uncertain =
                    uncertain.iter().any(|it| place.seen_from_directory(it.as_ref()) == *path);
                let settings = &mut all[*run];
                for &(key, value) in own.iter().take(MAX_SETTINGS - settings.values.len()) {
                    let name = format!("{}:{key}", label.display());
                    settings.uncertain.extend(is_uncertain.then(|| name.clone()));
                    settings.values.insert(name, given.beside(path, key, value));
                }
            }
        }
    }
    all
}

/// Groups the files that runs have read by their paths. Where each run has chosen one of several
/// files, as with `--config a.yaml`, those are one group, such as `*` or `model/*`.
fn group<'f>(
    sources: &[&Source],
    files: &'f [Option<Arc<Files>>],
) -> BTreeMap<PathBuf, Versions<'f>> {
    let mut readers: HashMap<&Path, usize> = HashMap::new();
    for path in sources.iter().flat_map(|source| &source.read) {
        *readers.entry(path.as_ref()).or_default() += 1;
    }
    let observed = sources.iter().filter(|source| !source.read.is_empty()).count();
    let is_chosen = |path: &&Path| readers.get(path).is_some_and(|count| *count < observed);

    // A file must have the same group in all runs.
    let mut is_single_choice = true;
    let mut ungrouped: BTreeSet<&Path> = BTreeSet::new();
    for source in sources {
        let chosen = Vec::from_iter(source.read.iter().map(Path::new).filter(is_chosen));
        is_single_choice &= chosen.len() <= 1;
        let has_sibling =
            |path: &&&Path| chosen.iter().any(|it| it != *path && it.parent() == path.parent());
        ungrouped.extend(chosen.iter().filter(has_sibling));
    }

    let mut groups: BTreeMap<PathBuf, Versions<'f>> = BTreeMap::new();
    for (run, (source, files)) in sources.iter().zip(files).enumerate() {
        for (path, content) in files.iter().flat_map(|files| files.iter()) {
            if !source.read.is_empty() && !source.has_read(path) {
                continue;
            }
            let shown = source.place.seen_from_directory(path);
            let is_choice =
                source.has_read(path) && is_chosen(&&**path) && !ungrouped.contains(&**path);
            let label = match (is_choice, is_single_choice) {
                (true, true) => PathBuf::from("*"),
                (true, false) => shown.with_file_name("*"),
                (false, _) => shown.clone(),
            };
            groups.entry(label).or_default().entry((shown, content)).or_default().push(run);
        }
    }
    groups
}

/// Returns the keys that have one value. That a file lacks a key is a difference too, unless the
/// files have little in common, as those of two programs.
fn same_keys<'v>(
    files: impl ExactSizeIterator<Item = &'v Values>,
    is_one_file: bool,
) -> BTreeSet<&'v String> {
    let all = files.len();
    let mut found: BTreeMap<&String, (usize, Option<&Value>)> = BTreeMap::new();
    for (key, value) in files.flatten() {
        let (count, same) = found.entry(key).or_insert((0, Some(value)));
        *count += 1;
        same.take_if(|first| *first != value);
    }
    let common = found.values().filter(|(count, _)| *count == all).count();
    let are_alike = is_one_file || 2 * common >= found.len();
    found.retain(|_, (count, same)| same.is_some() && (*count == all || !are_alike));
    found.into_keys().collect()
}

fn files_of(store: &Store, code: Digest) -> Option<Arc<Files>> {
    FILES.get_or_read(code, || {
        let mut files = Vec::new();
        for entry in store.list(code).ok()??.entries() {
            if let EntryKind::File { content, .. } = &entry.kind
                && Format::of(&entry.path).is_some()
                && content.size() <= MAX_FILE_BYTES
                && !entry.path.ancestors().any(has_secret_name)
            {
                files.push((entry.path.clone(), content.clone()));
            }
        }
        files.sort_by_key(|(path, _)| path.components().count());
        Some(files.into_iter().take(MAX_FILES).collect())
    })
}

/// Returns `None` for a file that is missing or invalid. A comparison still shows its lines.
fn values_of(store: &Store, path: &Path, content: &Content) -> Option<Arc<Values>> {
    let format = Format::of(path)?;
    let values = VALUES.get_or_read((format, content.clone()), || {
        let text = String::from_utf8(store.read(content).ok()?).unwrap_or_default();
        Some(parse(format, path, &text).unwrap_or_default())
    });
    values.filter(|values| !values.is_empty())
}

fn parse(format: Format, path: &Path, text: &str) -> Option<Values> {
    // This word is valid wherever a secret can stand in a string or in YAML.
    let text = file_without_secrets(path, text, |_| "REDACTED".to_owned())?;
    let document = match format {
        Format::Json => serde_json::from_str(&text).ok()?,
        Format::Yaml => yaml::parse(&text)?,
        Format::Toml if text.matches('.').count() > MAX_TOML_DOTS => return None,
        Format::Toml => {
            let table = text.parse::<toml_edit::DocumentMut>().ok()?.into_table();
            from_toml(&table.into_inline_table().into(), MAX_TOML_DEPTH)?
        }
    };
    let mut values = Values::new();
    if let Value::Object(_) = document {
        flatten(String::new(), document, &mut values);
    }
    Some(values)
}

/// Returns `None` if the value has more than `depth` levels.
fn from_toml(value: &toml_edit::Value, depth: usize) -> Option<Value> {
    use toml_edit::Value as Toml;
    let nested = |value| from_toml(value, depth.checked_sub(1)?);
    Some(match value {
        Toml::String(text) => text.value().as_str().into(),
        Toml::Integer(number) => (*number.value()).into(),
        Toml::Float(number) if number.value().is_finite() => (*number.value()).into(),
        Toml::Float(number) => number.value().to_string().to_lowercase().into(),
        Toml::Boolean(switch) => (*switch.value()).into(),
        Toml::Datetime(time) => time.value().to_string().into(),
        Toml::Array(items) => items.iter().map(nested).collect::<Option<_>>()?,
        Toml::InlineTable(table) => {
            table.iter().map(|(key, it)| Some((key, nested(it)?))).collect::<Option<_>>()?
        }
    })
}

/// Joins nested keys with dots. A list of numbers or words is one value.
fn flatten(key: String, value: Value, values: &mut Values) {
    let below = |name: &str| if key.is_empty() { name.to_owned() } else { format!("{key}.{name}") };
    match value {
        _ if key.len() > MAX_KEY_BYTES => {}
        Value::Object(fields) => {
            for (name, field) in fields {
                flatten(below(&name), field, values);
            }
        }
        Value::Array(items) if items.iter().any(Value::is_object) => {
            for (index, item) in items.into_iter().enumerate() {
                flatten(below(&index.to_string()), item, values);
            }
        }
        value => {
            let text = setting_text(&value, false);
            let mut shown = value_without_secrets(&key, &text, asterisks);
            if shown.chars().count() > MAX_VALUE_CHARS {
                shown = shown.chars().take(MAX_VALUE_CHARS).chain(['…']).collect();
            }
            values.insert(key, if shown == text { value } else { shown.into() });
        }
    }
}

/// Maps that never change.
struct Cache<D, K, V>(Mutex<Cached<D, K, V>>);

struct Cached<D, K, V> {
    maps: HashMap<D, Arc<BTreeMap<K, V>>>,
    items: usize,
}

impl<D: Eq + Hash, K, V> Cache<D, K, V> {
    fn new() -> Self {
        Self(Mutex::new(Cached { maps: HashMap::new(), items: 0 }))
    }

    fn get_or_read(
        &self,
        digest: D,
        read: impl FnOnce() -> Option<BTreeMap<K, V>>,
    ) -> Option<Arc<BTreeMap<K, V>>> {
        if let Some(map) = self.0.lock().maps.get(&digest) {
            return Some(Arc::clone(map));
        }
        let map = Arc::new(read()?);
        let mut cached = self.0.lock();
        if cached.items > MAX_CACHED_ITEMS {
            *cached = Cached { maps: HashMap::new(), items: 0 };
        }
        cached.items += map.len() + 1;
        cached.maps.insert(digest, Arc::clone(&map));
        Some(map)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_format_gives_the_same_keys_and_no_secret() {
        let json = r#"{"n": 2, "opt": {"lr": 1e-3, "betas": [1, 2]}, "runs": [{"token": "abc"}]}"#;
        let yaml = "n: 2\nopt:\n  lr: 1e-3\n  betas: [1, 2]\nruns:\n- token: abc\n";
        let toml = "n = 2\n[opt]\nlr = 1e-3\nbetas = [1, 2]\n[[runs]]\ntoken = 'abc'\n";
        let expected = json!({"n": 2, "opt.lr": 0.001, "opt.betas": [1, 2], "runs.0.token": "***"});
        for (name, text) in [("a.json", json), ("a.yml", yaml), ("a.toml", toml)] {
            let path = Path::new(name);
            assert_eq!(json!(parse(Format::of(path).unwrap(), path, text)), expected, "{name}");
        }
        let secret = "kind: Secret\ndata: {a: b}";
        assert_eq!(parse(Format::Yaml, Path::new("a.yaml"), secret), None);
    }

    fn values(name: &str, text: &str) -> Value {
        let path = Path::new(name);
        json!(parse(Format::of(path).unwrap(), path, text))
    }

    #[test]
    fn values_are_shown_as_they_were_written() {
        let expected = json!({"target": "y", "clip": ".inf", "fold": "007", "amp": true});
        assert_eq!(values("a.yaml", "target: y\nclip: .inf\nfold: 007\namp: true"), expected);
        assert_eq!(values("a.toml", "clip = inf"), json!({"clip": "inf"}));

        let seed = (1_u128 << 100).to_string();
        let text = format!("seed: {seed}\nresume:\nweights: {{1: 0.5}}\nsize: !!python/tuple [2]");
        let expected = json!({"seed": seed, "resume": null, "weights.1": 0.5, "size": [2]});
        assert_eq!(values("a.yaml", &text), expected);
    }

    #[test]
    fn a_small_file_cannot_take_much_memory_or_stack() {
        let long = "a".repeat(30_000);
        assert_eq!(
            values("a.json", &json!({&long: {"b": 1}, "c": 2}).to_string()),
            json!({"c": 2})
        );

        let ten = |name| format!("[{}]", [name; 10].join(","));
        let copies = format!("a: &a {long}\nb: &b {}\nc: {}", ten("*a"), ten("*b"));
        assert!(values("a.yaml", &copies).is_null());

        let key = ["a"; 76].join(".");
        for tables in [MAX_TOML_DOTS / 75, 75] {
            let text =
                format!("b = {}1{}", format!("{{{key} = ").repeat(tables), "}".repeat(tables));
            assert!(values("a.toml", &text).is_null());
        }
    }
}
