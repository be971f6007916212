//! Generates `docs/reference/environment-variables.md`, and checks it against the source code.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use clap::{Command, CommandFactory as _};

use crate::commands::Cli;
use crate::generated_pages::{self, repository};

const PREFIX: &str = "MUSTER_";
const PRODUCT_FOLDERS: [&str; 7] =
    ["api", "cli", "coordinator", "operators", "python", "support", "worker"];

/// Variables that no flag stands for, as pairs of name and description.
struct Section {
    heading: &'static str,
    variables: &'static [(&'static str, &'static str)],
}

const SECTIONS: [Section; 5] = [
    Section {
        heading: "Other settings",
        variables: &[
            (
                "MUSTER_OPTIONS",
                "Further flags for the daemon, in the settings file of its systemd unit",
            ),
            (
                "MUSTER_ENVIRONMENTS",
                "The directory of a node's cached [environments](training/environments.md)",
            ),
            ("MUSTER_SLURM", "`0` ignores the [allocation](../guides/slurm.md) of a Slurm job"),
            ("MUSTER_RECORD", "`0` turns off the [recording](runs.md) of code in place"),
            (
                "MUSTER_BUCKET_IDENTITY",
                "Where the machine gets \
                 [credentials for buckets](security/secrets.md#a-machines-identity-for-buckets): \
                 `instance`, `web-identity` or `container`",
            ),
            ("MUSTER_BUCKET_NAMESPACES", "The namespaces that may use those credentials, or `*`"),
            (
                "MUSTER_BUCKET_CREDENTIALS",
                "Set for the jobs of those namespaces: the file with them",
            ),
            ("MUSTER_UV", "The `uv` program that builds environments, or `off` to use pip"),
            (
                "MUSTER_ISOLATE_GPUS",
                "Whether the agent keeps a replica from opening the GPUs of other jobs: \
                 `1` or `0`. The default is `1` where users are isolated",
            ),
            (
                "MUSTER_FATAL_XIDS",
                "XIDs to add to or remove from those that [withdraw a \
                 GPU](cluster/node-health.md#faults), such as `109,-74`",
            ),
            (
                "MUSTER_HEALTH_CHECK",
                "A program that the agent runs as the node's \
                 [health check](cluster/node-health.md#your-own-check)",
            ),
            ("MUSTER_HEALTH_CHECK_SECONDS", "The seconds between its runs; 60 by default"),
            (
                "MUSTER_STANDBY_AFTER",
                "The seconds after which the agent prepares a job's \
                 [standby](training/warm-starts.md#standbys), or `never`. By default, it waits \
                 until that hardly slows the job down",
            ),
            (
                "MUSTER_OPEN_STORE",
                "`1` lets anybody use the [rendezvous \
                 store](security/access.md#the-rendezvous-store) of a job. The job's own value \
                 takes precedence",
            ),
            (
                "MUSTER_SYSFS",
                "Where the agent reads the machine's [topology](cluster/gpus.md); `/sys` by \
                 default",
            ),
            (
                "MUSTER_GPU_PROBE",
                "In a job: with `0`, it starts without the [probe of its \
                 GPUs](cluster/gpus.md#whether-a-job-can-use-its-gpus)",
            ),
            (
                "MUSTER_PEER_GPUS",
                "In a job: with `1`, Docker and Podman give a replica [the cards of its \
                 gang](cluster/gpus.md#shared-memory) on the node",
            ),
            (
                "MUSTER_PREFERRED_GPUS",
                "In a job: the [GPUs](cluster/gpus.md#topology) that it gets if they are free, by \
                 index or UUID",
            ),
            (
                "MUSTER_CHECKPOINT_FOLDER",
                "In a job: where [`--auto-resume`](training/auto-resume.md) saves",
            ),
            ("MUSTER_CHECKPOINT_EVERY", "In a job: the seconds between its checkpoints"),
            (
                "MUSTER_CHECKPOINT_UPLOAD",
                "In a job: the default of `upload` in `muster.init`; see [checkpoint \
                 storage](training/checkpoints.md#nodes-that-share-nothing)",
            ),
            (
                "MUSTER_ALLOW_EPHEMERAL_CHECKPOINTS",
                "On Kubernetes: with `1` or `true`, `muster.init` accepts a folder that is deleted \
                 with the pod",
            ),
            (
                "OTEL_EXPORTER_OTLP_ENDPOINT",
                "Turns on the export of [traces](../operations/monitoring.md#traces); the other \
                 standard `OTEL_` variables apply too",
            ),
        ],
    },
    Section {
        heading: "Printed by `muster shell-env`",
        variables: &[
            ("MUSTER_CA_FILE", "A file with the authorities of the system and of the cluster"),
            ("MUSTER_GATEWAY_TOKEN", "Your bearer token, for requests to `MUSTER_GATEWAY`"),
        ],
    },
    Section {
        heading: "Set by Muster in every replica",
        variables: &[
            ("MUSTER_JOB", "The name of the job"),
            ("MUSTER_JOB_KIND", "The kind of the job, such as `PyTorchJob`"),
            (
                "MUSTER_JOB_UID",
                "The UID of the job, which differs between two jobs of the same name",
            ),
            ("MUSTER_NAMESPACE", "The namespace of the job"),
            ("MUSTER_REPLICA", "The name of the replica, such as `mnist-worker-1`"),
            ("MUSTER_ROLE", "The role of the replica, such as `Worker`"),
            ("MUSTER_ROLE_INDEX", "The index of the replica within its role"),
            (
                "MUSTER_RANK",
                "The index of the replica within the gang. It equals torch's `RANK` only with one \
                 process per replica",
            ),
            ("MUSTER_LOCAL_RANK", "The index of the process within its replica"),
            ("MUSTER_GANG_SIZE", "The number of replicas in the gang"),
            ("MUSTER_ATTEMPT", "Increases each time the gang is placed on nodes"),
            ("MUSTER_GENERATION", "Increases each time the gang starts or restarts"),
            ("MUSTER_CONTAINER", "The name of the container"),
            ("MUSTER_NODE", "The name of the node"),
        ],
    },
    Section {
        heading: "Set by Muster where they apply",
        variables: &[
            (
                "MUSTER_RESUME_DIR",
                "The directory of the latest committed checkpoint, if the job has one",
            ),
            ("MUSTER_RESUME_STEP", "The step of that checkpoint"),
            (
                "MUSTER_RESTORE_EPOCH",
                "The epoch of the cluster, if the job comes from a restored backup",
            ),
            ("MUSTER_AUTO_RESUME", "`1` in a job with `--auto-resume`"),
            ("MUSTER_RESUME_REQUEST", "In such a job: changes when a user resumes it"),
            ("MUSTER_RESTART_ARGS", "At every start but the first: the job's `--restart-args`"),
            (
                "MUSTER_RESUME_FROM",
                "The checkpoints of another job from which `muster run --resume` has started this \
                 one, as a JSON array of paths",
            ),
            (
                "MUSTER_RESUME_THREADS",
                "The number of threads of the run from whose checkpoint `muster run --resume` has \
                 started this job, if it would get another",
            ),
            ("MUSTER_ARRAY_INDEX", "With `muster run --array`: the replica's index"),
            ("SLURM_ARRAY_TASK_ID", "The same as `MUSTER_ARRAY_INDEX`"),
            ("SLURM_ARRAY_TASK_COUNT", "With `--array`: the number of indexes"),
            ("SLURM_ARRAY_TASK_MIN", "With `--array`: the lowest index"),
            ("SLURM_ARRAY_TASK_MAX", "With `--array`: the highest index"),
            ("SLURM_ARRAY_TASK_STEP", "With `--array`: the first step above 1, or else 1"),
            ("SLURM_ARRAY_JOB_ID", "With `--array`: a number that identifies the job"),
            (
                "MUSTER_GPU_FRACTION",
                "The fraction of a shared GPU that the replica has requested, such as `0.5`",
            ),
            (
                "MUSTER_PIPELINE_FOLDER",
                "In a step with the project's code: the subfolder of the pipeline's file",
            ),
            ("MUSTER_MOUNTS", "The mounted addresses, as `ADDRESS:TARGET` with commas between"),
            ("MUSTER_FOLDER_COPY", "The path of the node's copy of the folder that was sent"),
            ("MUSTER_SIGNAL", "The signal that announces the time limit, such as `USR1`"),
            ("MUSTER_SIGNAL_TIME", "When that signal is due, in seconds since the epoch"),
            ("MUSTER_SOCKET", "The Unix socket of the [training protocol](training/protocol.md)"),
            ("MUSTER_ENDPOINT_SOCKET", "In the stock model server: the Unix socket to listen on"),
            ("MUSTER_MODEL_VERSION", "In a server: the number of its model's stored version"),
            (
                "MUSTER_HUB_CONTENT",
                "In the download of a [built-in initializer](training/job-steps.md): whether its \
                 `hf://` address is a `dataset` or the `weights` of a model",
            ),
            ("MUSTER_MODEL_RESULTS", "In the stock model server: the default of `--results`"),
            (
                "MUSTER_GATEWAY",
                "In a [notebook](notebooks.md#jobs-from-a-cell): the URL at which it calls \
                 services. [`muster shell-env`](../guides/workstation.md) prints it too",
            ),
            ("MUSTER_NOTEBOOK_FOLDER", "In a notebook: the digest of the folder that was sent"),
            ("MUSTER_NOTEBOOK_IMAGE", "In a notebook: its image, for `muster run`"),
            ("MUSTER_NOTEBOOK_PACKAGES", "In a notebook: the packages added to that image"),
            ("MUSTER_NOTEBOOK_PATH", "In a notebook: the `PATH` that login shells restore"),
            ("MUSTER_GIT_COMMIT", "With `muster run -- PROGRAM` in a git repository: its commit"),
            ("MUSTER_GIT_DIRTY", "`true` if tracked files differed from that commit, else `false`"),
            ("MUSTER_BINARY", "The path of the `muster` binary"),
            (
                "MUSTER_SSH",
                "Set it to allow [SSH](ssh.md#ssh) into a container that Docker or Podman runs",
            ),
            (
                "MUSTER_ENDPOINTS",
                "In an XGBoostJob: `host:port` of all replicas, separated by commas",
            ),
            ("MUSTER_ENDPOINT", "In an XGBoostJob: `host:port` of this replica"),
            ("MUSTER_RAY_LAUNCHER", "In a RayJob: the path of the program that starts Ray"),
            (
                "MUSTER_ENVIRONMENT",
                "The key of the cached environment that stands in for the image",
            ),
            ("MUSTER_LAYER", "The directory of the replica's writable layer over that environment"),
        ],
    },
    Section {
        heading: "Internal",
        variables: &[
            (
                "MUSTER_INITIAL_VARIABLES",
                "The names of the replica's other variables, from which `muster.init` sees those \
                 that a script has added",
            ),
            ("MUSTER_VERIFYING_RANK", "The rank that has begun to verify its checkpoint"),
            ("MUSTER_THREADS", "`OMP_NUM_THREADS`, if Muster has chosen it"),
            ("MUSTER_AGENT_SOCKET", "The socket through which `muster rsh` reaches the agent"),
            ("MUSTER_LAUNCHER", "In an MPI Launcher: what `muster rsh` knows about it"),
            ("MUSTER_RSH_SEND", "The variables that `muster rsh` sends in place of `mpirun`"),
            ("MUSTER_RSH_FOLLOW", "Makes `muster rsh` start in the counterpart of its directory"),
            ("MUSTER_RSH_WATCH", "Where `muster rsh` reports the failure of a daemon"),
            ("MUSTER_ENVIRONMENT_DIR", "In an MPI job: the directory of the replica's environment"),
            ("MUSTER_INHERITED_", "The prefix under which a shim gets a Slurm script's variables"),
            (
                "MUSTER_RECORD_SOCKET",
                "On Kubernetes: the socket through which rank 0 stores the commit record for its \
                 sidecar",
            ),
            (
                "MUSTER_SIDECAR_KEY",
                "The key with which the sidecars of a gang authenticate each other",
            ),
            (
                "MUSTER_REPLICA_TOKEN",
                "Marks the processes of a replica, so that none is left behind. Do not unset it",
            ),
        ],
    },
];

/// Collects a table row for each variable that a flag of `command` or its subcommands reads.
fn collect_flag_rows(command: &Command, rows: &mut BTreeMap<String, String>) {
    for argument in command.get_arguments() {
        let (Some(name), Some(flag)) = (argument.get_env(), argument.get_long()) else { continue };
        let help = argument.get_help().map(ToString::to_string).unwrap_or_default();
        let help = help.replace('|', "\\|");
        rows.entry(name.to_string_lossy().into_owned()).or_insert(format!("`--{flag}` | {help}"));
    }
    for subcommand in command.get_subcommands() {
        collect_flag_rows(subcommand, rows);
    }
}

fn render() -> String {
    let mut page = generated_pages::header("Environment variables");
    page.push_str(
        "Each job kind also gets the variables of its Kubeflow operator, such as `MASTER_ADDR` and \
         `TF_CONFIG`.\n\n\
         Muster's switches, such as `MUSTER_OPEN_STORE`, take `1`, `true`, `yes` or `on`, \
         and `0`, `false`, `no` or `off`, in any case. Other values are ignored with \
         a warning.\n\n\
         ## Defaults for flags\n\nA flag on the command line takes precedence.\n\n\
         | variable | flag | meaning |\n|---|---|---|\n",
    );
    let mut rows = BTreeMap::new();
    collect_flag_rows(&Cli::command(), &mut rows);
    for (name, row) in rows {
        let _ = writeln!(page, "| `{name}` | {row} |");
    }
    for Section { heading, variables } in SECTIONS {
        let _ = writeln!(page, "\n## {heading}\n\n| variable | meaning |\n|---|---|");
        for (name, description) in variables {
            let _ = writeln!(page, "| `{name}` | {description} |");
        }
    }
    page
}

/// Returns the names with [`PREFIX`] that stand in `text` between a pair of `quote` characters.
fn quoted_names(text: &str, quote: char) -> impl Iterator<Item = String> {
    let is_name = |word: &&str| {
        word.chars().all(|c| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_')
    };
    text.split(quote)
        .filter(|word| word.len() > PREFIX.len() && word.starts_with(PREFIX))
        .filter(is_name)
        .map(str::to_owned)
}

/// Collects the variables that the product's code under `path` names. Tests are left out.
fn collect_used_names(path: &Path, names: &mut BTreeSet<String>) {
    if path.file_stem().is_some_and(|stem| stem == "tests" || stem == "variables_reference") {
        return;
    }
    if let Ok(entries) = fs::read_dir(path) {
        for entry in entries {
            collect_used_names(&entry.expect("the entry is readable").path(), names);
        }
    } else if path.extension().is_some_and(|extension| extension == "rs" || extension == "py") {
        let text = fs::read_to_string(path).expect("source files are UTF-8");
        let product_code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        names.extend(quoted_names(product_code, '"'));
    }
}

#[test]
fn the_page_is_up_to_date() {
    generated_pages::assert_up_to_date("docs/reference/environment-variables.md", &render());
}

#[test]
fn the_page_lists_exactly_the_variables_that_the_code_names() {
    let mut used = BTreeSet::new();
    for folder in PRODUCT_FOLDERS {
        collect_used_names(&repository().join(folder), &mut used);
    }
    let documented: BTreeSet<_> = quoted_names(&render(), '`').collect();
    let differing: Vec<_> = used.symmetric_difference(&documented).collect();
    assert!(differing.is_empty(), "add to or remove from SECTIONS: {differing:?}");
}
