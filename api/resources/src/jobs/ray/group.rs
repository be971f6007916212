//! The head or a worker group of a RayJob: its pods, and the options of their Ray nodes.

use std::collections::BTreeMap;

use muster_model::annotations::{ENVIRONMENT, PACKAGES, RUNTIME, SIGNAL, WARM};
use muster_model::{PodSpec, ResourceName, RestartPolicy};
use serde_json::{Map, Value};

use super::LAUNCHER_VARIABLE;
use super::schema::NO_AUTOSCALER;
use crate::jobs::roles::ReplicaSpec;
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::pods::{self, PodRules};
use crate::schema::quantity;

/// Options of `ray start` that the launcher chooses, so that Ray nodes can share a machine.
const RESERVED_OPTIONS: [&str; 8] = [
    "address",
    "block",
    "disable-usage-stats",
    "head",
    "no-monitor",
    "node-ip-address",
    "port",
    "ray-client-server-port",
];
const TOKEN_VARIABLE: &str = "RAY_AUTH_TOKEN";
/// The packages that stand in for the image `rayproject/ray`.
pub const RAY_PACKAGES: &str = "ray[data,default,train,tune]";
/// Runs its first argument, and then the launcher. A command that ended or replaced this shell
/// with the exit code 0 would make the job succeed without its driver.
const SETUP_SCRIPT: &str = r#"
trap '[ $? != 0 ] || { echo "the command of the container has exited before Ray could start" >&2; exit 1; }' EXIT
enable -n exec
eval "$1"
muster_status=$?
[ $muster_status = 0 ] || exit $muster_status
enable exec
shift
exec python3 "$MUSTER_RAY_LAUNCHER" "$@"
"#;

/// Reads the pods of a group, and makes their first container run the launcher.
pub(super) fn read<'m>(
    group: &JsonCursor<'m>,
    role: &'m str,
    count: i64,
    restart: RestartPolicy,
    findings: &mut Findings,
) -> ReplicaSpec<'m> {
    let template = group.field("template");
    let mut pod = pods::read(&template, PodRules::PLAIN, findings);
    let policy = template.field("spec").field("restartPolicy");
    if policy.nonempty().is_some_and(|policy| policy != "Never") {
        findings.note(policy.path(), "the whole gang restarts, as spec.backoffLimit allows");
    }

    let annotations = template.field("metadata").field("annotations");
    for name in [SIGNAL, WARM] {
        if pod.annotations.remove(name).is_some_and(|value| value != "false") {
            findings.note(annotations.field(name).path(), "it has no effect in a RayJob");
        }
    }
    // A standby would hold the imports of the launcher, and not those of Ray's processes.
    pod.annotations.insert(WARM.to_owned(), "false".to_owned());

    note_own_tokens(&template.field("spec"), findings);
    if let Some(container) = template.field("spec").field("containers").items().next() {
        run_launcher(&mut pod, &container, findings);
        install_ray(&mut pod);
    }
    ReplicaSpec { role, node: group.clone(), declared_count: Some(count), restart, pod }
}

/// Warns about each variable that the shim replaces with the token of the cluster.
fn note_own_tokens(pod: &JsonCursor<'_>, findings: &mut Findings) {
    for list in ["initContainers", "containers"] {
        for container in pod.field(list).items() {
            for variable in container.field("env").items() {
                if variable.field("name").text() == Some(TOKEN_VARIABLE) {
                    let sentence = format!(
                        "{TOKEN_VARIABLE} has no effect, because Muster creates a token for each \
                         start of the cluster"
                    );
                    findings.note(variable.path(), sentence);
                }
            }
        }
    }
}

/// As in KubeRay, the container's own words are a shell command that runs before Ray starts.
fn run_launcher(pod: &mut PodSpec, container: &JsonCursor<'_>, findings: &mut Findings) {
    let main = &mut pod.containers[pod.main];
    let setup = [&main.command[..], &main.args[..]].concat().join(" ");
    if setup.contains("ray start") || setup.contains("KUBERAY_GEN_RAY_START_CMD") {
        findings.forbidden(
            container.path(),
            "Muster starts Ray; remove `ray start` from the command, and put its options in \
             rayStartParams",
        );
    }

    main.command = if setup.trim().is_empty() {
        vec!["python3".to_owned(), format!("$({LAUNCHER_VARIABLE})")]
    } else {
        ["bash", "-c", SETUP_SCRIPT, "bash", setup.trim()].map(str::to_owned).into()
    };
}

/// Gives Ray's own image an environment with that version of Ray, unless the pod chooses how it
/// runs. This is not a built-in rule, because jobs of other kinds run that image as a container.
fn install_ray(pod: &mut PodSpec) {
    if [ENVIRONMENT, RUNTIME].iter().any(|key| pod.annotations.contains_key(*key)) {
        return;
    }
    let Some(ray) = packages_of_ray_image(&pod.main_container().image) else { return };
    let packages = match pod.annotations.get(PACKAGES) {
        Some(others) => format!("{ray}, {others}"),
        None => ray,
    };
    pod.annotations.insert(PACKAGES.to_owned(), packages);
}

/// Returns the packages that replace an image, if it is Ray's own image of a release.
pub fn packages_of_ray_image(image: &str) -> Option<String> {
    let (repository, tag) = image.rsplit_once(':').unwrap_or((image, "latest"));
    if repository != "rayproject/ray" && !repository.ends_with("/rayproject/ray") {
        return None;
    }

    let version = tag.split('-').next().unwrap_or_default();
    if version == "latest" {
        return Some(RAY_PACKAGES.to_owned());
    }
    let is_release = version.split('.').all(|number| number.parse::<u32>().is_ok());
    is_release.then(|| format!("{RAY_PACKAGES}=={version}"))
}

/// Returns the number of pods of a worker group, as KubeRay computes it.
pub(super) fn worker_count(group: &JsonCursor<'_>, findings: &mut Findings) -> i64 {
    let mut number = |name: &str| {
        let field = group.field(name);
        let value = field.int()?;
        if value < 0 {
            findings.invalid(field.path(), value, "must not be negative");
        }
        Some(value.max(0))
    };
    let replicas = number("replicas");
    let min = number("minReplicas").unwrap_or(0);
    let max = number("maxReplicas").unwrap_or(i64::MAX);
    let hosts = number("numOfHosts").unwrap_or(1).max(1);
    if min > max {
        let advice = format!("must be at most maxReplicas, {max}");
        findings.invalid(group.field("minReplicas").path(), min, advice);
    }
    if group.field("suspend").flag() {
        return 0;
    }

    let count = replicas.unwrap_or(min).max(min).min(max);
    if replicas.map_or(count == 0, |replicas| replicas != count) {
        let sentence = format!("the group has {count} replicas, by minReplicas and maxReplicas");
        findings.note(group.field("replicas").path(), sentence);
    }
    count.saturating_mul(hosts)
}

/// Returns the options of `ray start` without their dashes: the resources of the container,
/// overridden by `rayStartParams`, and those by the group's `resources` and `labels`.
pub(super) fn start_options(
    group: &ReplicaSpec<'_>,
    findings: &mut Findings,
) -> BTreeMap<String, String> {
    let mut options = container_options(&group.pod);
    for (name, field) in group.node.field("rayStartParams").entries() {
        match name {
            "autoscaling-config" => findings.forbidden(field.path(), NO_AUTOSCALER),
            "redis-password" => findings.forbidden(
                field.path(),
                "it would be visible on a command line; remove it, because Ray uses no Redis here",
            ),
            _ if RESERVED_OPTIONS.contains(&name) => {
                findings.note(field.path(), "it has no effect, because Muster sets this option");
            }
            _ => {
                options.insert(name.to_owned(), field.text().unwrap_or_default().to_owned());
            }
        }
    }
    add_resources(&group.node.field("resources"), &mut options, findings);

    let labels = group.node.field("labels").text_map();
    if !labels.is_empty() {
        let pairs = labels.iter().map(|(key, value)| format!("{key}={value}"));
        let all: Vec<String> = options.remove("labels").into_iter().chain(pairs).collect();
        options.insert("labels".to_owned(), all.join(","));
    }

    let reserved = gpus(&group.pod);
    if options["num-gpus"].parse::<u64>().is_ok_and(|declared| declared > reserved) {
        let sentence = format!("Ray is told of more GPUs than the {reserved} of the container");
        findings.note(group.node.path(), sentence);
    }
    options
}

fn container_options(pod: &PodSpec) -> BTreeMap<String, String> {
    let mut options = BTreeMap::from([("num-gpus".to_owned(), gpus(pod).to_string())]);
    let Some(main) = pod.containers.get(pod.main) else { return options };
    let amount = |name: ResourceName| {
        [main.limits.get(&name), main.requests.get(&name)].into_iter().find(|amount| *amount > 0)
    };
    if let Some(millicores) = amount(ResourceName::cpu()) {
        options.insert("num-cpus".to_owned(), millicores.div_ceil(1000).to_string());
    }
    if let Some(bytes) = amount(ResourceName::memory()) {
        options.insert("memory".to_owned(), bytes.to_string());
    }
    options
}

/// Returns the number of GPUs that the Ray container sees. A share of one counts as one.
fn gpus(pod: &PodSpec) -> u64 {
    let requests = pod.containers.get(pod.main).into_iter().flat_map(|main| main.requests.iter());
    let whole: u64 = requests.filter(|(name, _)| name.is_gpu()).map(|(_, count)| count).sum();
    whole.max(pod.gpu_share.is_some().into())
}

fn add_resources(
    map: &JsonCursor<'_>,
    options: &mut BTreeMap<String, String>,
    findings: &mut Findings,
) {
    let mut custom = Map::new();
    for (name, field) in map.entries() {
        // The schema check has already reported an invalid quantity.
        let Some(Ok(amount)) = field.value().map(quantity) else { continue };
        let (Some(units), Some(millis)) = (amount.units(), amount.millis()) else {
            findings.invalid(field.path(), amount.to_string(), "is negative or too large");
            continue;
        };
        let option = match name.to_ascii_lowercase().as_str() {
            "cpu" => "num-cpus",
            "memory" => "memory",
            lower if lower == "gpu" || ResourceName(name.to_owned()).is_gpu() => "num-gpus",
            _ => {
                custom.insert(name.to_owned(), Value::from(millis as f64 / 1000.0));
                continue;
            }
        };
        options.insert(option.to_owned(), units.to_string());
    }

    if !custom.is_empty()
        && options.insert("resources".to_owned(), Value::Object(custom).to_string()).is_some()
    {
        findings.forbidden(map.path(), "rayStartParams has resources too; remove one of the two");
    }
}
