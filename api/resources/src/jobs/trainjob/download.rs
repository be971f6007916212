//! Initializers whose download a Muster cluster does itself.
//!
//! The node fetches `STORAGE_URI` into its cache of models, as for a service, and the initializer
//! copies it from there to the place where upstream's image writes it. Files that the node already
//! has are copied from where they are.

use muster_model::annotations::{ENVIRONMENT, RuntimeChoice};
use muster_model::{
    ContainerSpec, EnvSource, EnvVar, FieldPath, HUB_DATASET, HUB_WEIGHTS, MODEL_DIR, ModelSource,
    PodSpec, StorageUri, StorageUriError, Volume, VolumeMount, VolumeSource, without_query,
};
use serde_json::{Value, json};

use super::runtimes::Runtimes;
use crate::jobs::kind::Job;
use crate::parse::cursor::items;
use crate::parse::findings::Findings;

/// The fields of `spec.initializer`.
const CONTENTS: [&str; 2] = ["dataset", "model"];
const IMAGES: &str = "ghcr.io/kubeflow/trainer";
const WORKSPACE: &str = "/workspace";
const CLAIM: &str = "initializer";
/// A claim outlives its job. Files of two models in one folder would load as either of them, and
/// a file that has left a data set would still be trained on. `.source` therefore has the address,
/// a line that tells the fetched commit, and the files that came from there.
const COPY: &str = r#"set -e
mkdir -p "$2"
if [ -f "$2/.source" ]; then
    tail -n +2 "$2/.source" | while IFS= read -r file; do
        case "/$file" in */../*) continue ;; esac
        [ -e "$1/$file" ] || [ ! -f "$2/$file" ] || rm -f "$2/$file"
    done
fi
describe() (printf '%s\n' "$2" "mounted $MUSTER_MOUNTS"; cd "$1"; find -L . -type f)
describe "$1" "$3" > "$2/.source"
cp -RLf "$1"/. "$2"
# The source may have such a file too.
rm -f "$2/.source"
describe "$1" "$3" > "$2/.source"
echo "Downloaded $3 to $2"
"#;

/// Upstream's variables, and their usual names.
const VARIABLES: [(&str, &str); 5] = [
    ("ACCESS_TOKEN", "HF_TOKEN"),
    ("ACCESS_KEY_ID", "AWS_ACCESS_KEY_ID"),
    ("SECRET_ACCESS_KEY", "AWS_SECRET_ACCESS_KEY"),
    ("ENDPOINT", "AWS_ENDPOINT_URL"),
    ("REGION", "AWS_REGION"),
];
/// Upstream's variables that have no effect.
const IGNORED_VARIABLES: [&str; 2] = ["IGNORE_PATTERNS", "ROLE_ARN"];

/// Returns a built-in runtime with the initializers that a job asks for, or `None` if the runtime
/// stays as it is.
pub(super) fn add_initializers(
    job: &Job<'_>,
    runtime: &Value,
    findings: &mut Findings,
) -> Option<Value> {
    let initializer = job.spec.field("initializer");
    let written_jobs = items(&runtime["spec"]["template"]["spec"]["replicatedJobs"]);
    let is_missing = |content: &&str| {
        initializer.field(content).is_set()
            && written_jobs.iter().all(|job| job["name"] != format!("{content}-initializer"))
    };
    let contents: Vec<&str> = CONTENTS.into_iter().filter(is_missing).collect();
    if contents.is_empty()
        || findings.is_on_kubernetes()
        || Runtimes::shipped().iter().all(|shipped| shipped != runtime)
    {
        return None;
    }

    let mounts = json!([{"name": CLAIM, "mountPath": WORKSPACE}]);
    let mut jobs = Vec::new();
    let mut dependencies = Vec::new();
    for content in contents {
        let uri = initializer.field(content).field("storageUri");
        match uri.nonempty() {
            None => findings.required(uri.path(), "name what to download, such as hf://OWNER/NAME"),
            Some(text) => {
                if let Some(error) = unsupported_scheme(text) {
                    findings.invalid(uri.path(), without_query(text), error.to_string());
                }
            }
        }

        let name = format!("{content}-initializer");
        let container =
            json!({"name": name, "image": format!("{IMAGES}/{name}"), "volumeMounts": mounts});
        let pod = json!({"spec": {"containers": [container]}});
        jobs.push(json!({"name": name, "template": {"spec": {"template": pod}}}));
        dependencies.push(json!({"name": name, "status": "Complete"}));
    }

    let mut runtime = runtime.clone();
    let set = &mut runtime["spec"]["template"]["spec"];
    for mut own in set["replicatedJobs"].as_array()?.iter().cloned() {
        let written = own["dependsOn"].as_array().into_iter().flatten();
        own["dependsOn"] = dependencies.iter().chain(written).cloned().collect();
        own["template"]["spec"]["template"]["spec"]["containers"][0]["volumeMounts"] =
            mounts.clone();
        jobs.push(own);
    }
    set["replicatedJobs"] = jobs.into();
    set["volumeClaimPolicies"] = json!([{"templates": [{"metadata": {"name": CLAIM}}]}]);
    Some(runtime)
}

/// Replaces upstream's initializer in a pod, unless its image is asked for or needed.
pub(super) fn replace_initializer(pod: &mut PodSpec, path: &FieldPath, findings: &mut Findings) {
    let wants_image = pod.options().runtime() == Ok(Some(RuntimeChoice::Container));
    let Some(container) = pod.containers.get_mut(pod.main) else { return };
    let Some((content, written)) = content_of(container).zip(storage_uri(container)) else {
        return;
    };
    let is_known = written.contains("://") && unsupported_scheme(&written).is_none();
    if findings.is_on_kubernetes() || wants_image || !is_known {
        return;
    }

    // As upstream, this downloads the whole repository of a data set whose address names a folder.
    let uri = match written.strip_prefix("hf://") {
        Some(rest) if content == "dataset" && !rest.contains(':') => {
            let count = if rest.starts_with("datasets/") { 3 } else { 2 };
            format!("hf://{}", rest.split('/').take(count).collect::<Vec<_>>().join("/"))
        }
        _ => written,
    };
    let hub_content = if content == "dataset" { HUB_DATASET } else { HUB_WEIGHTS };
    let source = match ModelSource::of_address(&uri, hub_content) {
        Ok(source) => source,
        Err(error) => {
            let path = FieldPath::root().field("spec").field("initializer");
            let path = path.field(content).field("storageUri");
            let advice = match error {
                StorageUriError::Form(_) if content == "dataset" && uri.starts_with("hf:") => {
                    "must have the form hf://OWNER/DATASET".to_owned()
                }
                other => other.to_string(),
            };
            return findings.invalid(&path, without_query(&uri), advice);
        }
    };
    for variable in container.env.iter().filter(|it| IGNORED_VARIABLES.contains(&&*it.name)) {
        findings.note(path, format!("{} has no effect on Muster's download", variable.name));
    }

    add_usual_variables(container);
    let target = format!("{WORKSPACE}/{content}");
    let shown = without_query(&uri);
    container.command =
        ["sh", "-c", COPY, "sh", MODEL_DIR, &target, shown].map(str::to_owned).into();
    container.args.clear();
    container.image = "busybox".to_owned();

    let volume = format!("muster-{content}");
    container.mounts.push(VolumeMount {
        volume: volume.clone(),
        path: MODEL_DIR.to_owned(),
        read_only: true,
        ..VolumeMount::default()
    });
    // The copy needs only a shell, so it must not depend on a registry.
    if pod.options().packages().is_none() {
        pod.annotations.entry(ENVIRONMENT.to_owned()).or_insert_with(|| "host".to_owned());
    }
    pod.volumes.push(Volume { name: volume, source: VolumeSource::Model(Box::new(source)) });
}

fn unsupported_scheme(uri: &str) -> Option<StorageUriError> {
    use StorageUriError::{KubeflowRegistry, Scheme};
    let error = StorageUri::parse(uri).err()?;
    matches!(error, Scheme(_) | KubeflowRegistry).then_some(error)
}

/// Returns what a container downloads, if it runs one of upstream's initializers.
fn content_of(container: &ContainerSpec) -> Option<&'static str> {
    let name = container.image.strip_prefix(IMAGES)?.split([':', '@']).next()?;
    let content = CONTENTS.into_iter().find(|content| name == format!("/{content}-initializer"))?;
    container.command.is_empty().then_some(content)
}

fn storage_uri(container: &ContainerSpec) -> Option<String> {
    match &container.env.iter().rfind(|variable| variable.name == "STORAGE_URI")?.source {
        EnvSource::Value(uri) => Some(uri.clone()),
        _ => None,
    }
}

/// Gives upstream's variables the names under which the download looks for them.
fn add_usual_variables(container: &mut ContainerSpec) {
    let mut added = Vec::new();
    for (upstream, usual) in VARIABLES {
        for from in container.env_from.iter().filter(|from| from.prefix.is_empty()) {
            let source = from.source.clone();
            let source = EnvSource::Key { source, key: upstream.to_owned(), optional: true };
            added.push(EnvVar { name: usual.to_owned(), source });
        }
        for variable in container.env.iter().filter(|variable| variable.name == upstream) {
            added.push(EnvVar { name: usual.to_owned(), source: variable.source.clone() });
        }
    }
    container.env.splice(..0, added);
}
