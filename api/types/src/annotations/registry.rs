//! The list of all keys. After a change, regenerate `docs/reference/annotations.md`; a test says
//! how.

use derive_more::Display;

use super::value::{LauncherChoice, RuntimeChoice, ValueType, Workspace};

/// Where a key has an effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Display)]
pub enum Scope {
    /// An annotation of a pod template, or of a `Pod`.
    #[display("an annotation of a pod template")]
    PodTemplate,
    /// An annotation of a job of any kind.
    #[display("an annotation of a job")]
    Job,
    /// An annotation of a `PyTorchJob`.
    #[display("an annotation of a PyTorchJob")]
    PyTorchJob,
    /// An annotation of a job that the Kubernetes operator runs.
    #[display("an annotation of a job that the Kubernetes operator runs")]
    KubernetesJob,
    /// An annotation of an `Experiment`.
    #[display("an annotation of an Experiment")]
    Experiment,
    /// An annotation of a `Namespace`.
    #[display("an annotation of a Namespace")]
    Namespace,
    /// An annotation of an `InferenceService` or of one of its components.
    #[display("an annotation of an InferenceService")]
    InferenceService,
    /// An annotation of a `Notebook`.
    #[display("an annotation of a Notebook")]
    Notebook,
    /// An annotation of a `ClusterQueue`.
    #[display("an annotation of a ClusterQueue")]
    ClusterQueue,
    /// An annotation of a `LocalQueue`.
    #[display("an annotation of a LocalQueue")]
    LocalQueue,
    /// An annotation of a `PipelineRun` or a `RecurringRun`.
    #[display("an annotation of a PipelineRun")]
    PipelineRun,
    /// An annotation of a `PriorityClass` or a `WorkloadPriorityClass`.
    #[display("an annotation of a priority class")]
    PriorityClass,
    /// An annotation that Muster sets on the pod of a replica.
    #[display("an annotation that Muster sets on a pod")]
    Replica,
    /// A label that Muster sets on a `Trial`.
    #[display("a label that Muster sets on a Trial")]
    TrialLabel,
    /// A label of a node.
    #[display("a label of a node")]
    NodeLabel,
    /// A taint of a node.
    #[display("a taint of a node")]
    NodeTaint,
    /// An annotation of a `PersistentVolumeClaim`.
    #[display("an annotation of a PersistentVolumeClaim")]
    Claim,
}

/// The description of a key.
#[derive(Debug, Clone, Copy)]
pub struct Key {
    /// The whole key, with its prefix.
    pub name: &'static str,
    /// Where it has an effect. The reference lists it under the first scope.
    pub scopes: &'static [Scope],
    /// The values that it takes.
    pub value_type: ValueType,
    /// What applies without it, in Markdown; empty if nothing does.
    pub default: &'static str,
    /// What it does, in Markdown.
    pub description: &'static str,
}

impl Key {
    /// The key with this exact name.
    pub fn find(name: &str) -> Option<&'static Self> {
        KEYS.iter().find(|key| key.name == name)
    }
}

const POD: &[Scope] = &[Scope::PodTemplate];
const SUBMITTED: &[Scope] = &[Scope::Job, Scope::Experiment];
const EXPERIMENT: &[Scope] = &[Scope::Experiment];
const REPLICA: &[Scope] = &[Scope::Replica];
const TRIAL: &[Scope] = &[Scope::TrialLabel];

/// Defines a constant with the name of each key, and [`KEYS`].
macro_rules! keys {
    ($($constant:ident = $name:literal { $($field:ident: $value:expr,)* })*) => {
        $(
            #[doc = concat!("The key `", $name, "`; [`KEYS`] describes it.")]
            pub const $constant: &str = $name;
        )*

        /// Every key that Muster reads from or writes to an object.
        pub static KEYS: &[Key] = &[$(Key { name: $constant, $($field: $value,)* }),*];
    };
}

keys! {
    ENVIRONMENT = "muster.dev/environment" {
        scopes: POD,
        value_type: ValueType::Environment,
        default: "the rule for the image",
        description: "The [environment](training/environments.md) to run in, whatever the image: \
            `host` (the node's own programs), `none`, or a rule of the node's image map.",
    }
    VIRTUAL_ENVIRONMENT = "muster.dev/virtual-environment" {
        scopes: POD,
        value_type: ValueType::Path,
        default: "",
        description: "With the environment `host`: the virtual environment to use. `muster run` \
            and `muster apply` set it to the active one.",
    }
    PACKAGES = "muster.dev/packages" {
        scopes: POD,
        value_type: ValueType::List("Python requirements"),
        default: "",
        description: "Packages to add to the environment, such as `scikit-learn, pandas==2.2, -r \
            requirements.txt`. The node checks them.",
    }
    PROCESS_PACKAGES = "muster.dev/process-packages" {
        scopes: POD,
        value_type: ValueType::List("Python requirements"),
        default: "",
        description: "Packages to add only if the image is mapped to an environment. Pipelines set \
            it to a step's `packages_to_install`.",
    }
    NO_DEPS = "muster.dev/no-deps" {
        scopes: POD,
        value_type: ValueType::List("package names"),
        default: "",
        description: "The names of those packages that are installed without their dependencies, \
            as by `pip install --no-deps`.",
    }
    COPY_ON_WRITE = "muster.dev/copy-on-write" {
        scopes: POD,
        value_type: ValueType::List("volumes"),
        default: "",
        description: "The pod may change these `hostPath` volumes and claims, but its changes are \
            discarded with it. Pipelines set it to a step's input artifacts.",
    }
    IMAGE = "muster.dev/image" {
        scopes: POD,
        value_type: ValueType::Choice(&["required"]),
        default: "",
        description: "Fail unless this image, or the version of Python that it names, is \
            available. Otherwise a substitute may run, with a warning.",
    }
    RUNTIME = "muster.dev/runtime" {
        scopes: POD,
        value_type: ValueType::Choice(RuntimeChoice::NAMES),
        default: "the agent's `--runtime`",
        description: "Whether containers run from their images or as processes of the node.",
    }
    WARM = "muster.dev/warm" {
        scopes: POD,
        value_type: ValueType::FlagOrModules,
        default: "only restarts are warm",
        description: "[Start Python warm](training/warm-starts.md), with these modules imported. \
            `true` stands for numpy, torch and `torch._dynamo`.",
    }
    PIN_MODEL = "muster.dev/pin-model" {
        scopes: POD,
        value_type: ValueType::Flag,
        default: "`true`, except for a folder that your own container reads in place",
        description: "Whether a revision of a service [pins](serving/sources.md#pins) the content \
            of its models. With `false`, each replica takes what it finds.",
    }
    GPU_MODEL = "muster.dev/gpu-model" {
        scopes: POD,
        value_type: ValueType::List("GPU models"),
        default: "any model",
        description: "Use only nodes with one of these \
            [models](scheduling/placement.md#gpu-models), such as `H100, A100`. Each is matched \
            against whole words of the product name.",
    }
    SPREAD = "muster.dev/spread" {
        scopes: POD,
        value_type: ValueType::Flag,
        default: "`false`",
        description: "Place the replicas on different nodes, as long as there are enough.",
    }
    PREFLIGHT = "muster.dev/preflight" {
        scopes: POD,
        value_type: ValueType::Flag,
        default: "`false`",
        description: "[Check the nodes](cluster/node-checks.md) of the gang whenever it is placed.",
    }
    SIGNAL = "muster.dev/signal" {
        scopes: POD,
        value_type: ValueType::Signal,
        default: "",
        description: "Send the program a signal this many seconds (60 if omitted) before \
            `activeDeadlineSeconds` ends, and before a preemption stops it, such as `USR1@60`.",
    }
    AUTO_RESUME = "muster.dev/auto-resume" {
        scopes: POD,
        value_type: ValueType::Flag,
        default: "`false`",
        description: "[Save and resume](../guides/checkpoints.md) an unmodified Trainer or \
            Lightning script. On one template, it applies to the whole job.",
    }
    RESTART_ARGS = "muster.dev/restart-args" {
        scopes: POD,
        value_type: ValueType::Text,
        default: "",
        description: "Arguments, quoted as in a shell, that the main container gets at every start \
            but the first, so that it [resumes from its own \
            files](training/restarts.md#scripts-with-their-own-checkpoints).",
    }
    CURVES = "muster.dev/curves" {
        scopes: POD,
        value_type: ValueType::Flag,
        default: "`true`",
        description: "Record the job's [curves](training/curves.md).",
    }
    OBSERVE = "muster.dev/observe" {
        scopes: POD,
        value_type: ValueType::Flag,
        default: "`true`",
        description: "Observe the job's Python processes for \
            [findings](../guides/findings.md). `false` also implies `muster.dev/record-files: \
            \"false\"`.",
    }
    RECORD_FILES = "muster.dev/record-files" {
        scopes: POD,
        value_type: ValueType::Flag,
        default: "`true`",
        description: "Record what a run in place reads and writes, and keep \
            [copies of its outputs](runs.md#outputs-of-a-run-in-place).",
    }
    HANG_AFTER = "muster.dev/hang-after" {
        scopes: POD,
        value_type: ValueType::Duration,
        default: "a stuck job is only reported",
        description: "Restart a training that has been [stuck](training/restarts.md#stuck-jobs) \
            for this long. A script's own `hang_after` takes precedence.",
    }
    FAIL_ON = "muster.dev/fail-on" {
        scopes: POD,
        value_type: ValueType::Findings,
        default: "",
        description: "Fail the whole job at any of these [findings](../guides/findings.md).",
    }
    EVENT_FILES = "muster.dev/event-files" {
        scopes: POD,
        value_type: ValueType::Text,
        default: "Muster searches for the files that the job's processes write",
        description: "A folder that only this job writes [event \
            files](training/curves.md#event-files) to.",
    }
    ARRAY = "muster.dev/array" {
        scopes: POD,
        value_type: ValueType::Indexes,
        default: "",
        description: "The numbers that the replicas of an \
            [array](scheduling/job-options.md#arrays) get in `MUSTER_ARRAY_INDEX`, one for each. \
            Set by `muster run --array`.",
    }
    LIGHTHOUSE = "muster.dev/lighthouse" {
        scopes: POD,
        value_type: ValueType::Name,
        default: "",
        description: "The [torchft lighthouse](../compatibility/torchft.md) to use. Jobs of a \
            namespace with the same name form one quorum.",
    }
    LIGHTHOUSE_MIN_REPLICAS = "muster.dev/lighthouse-min-replicas" {
        scopes: POD,
        value_type: ValueType::Count("replica groups"),
        default: "1",
        description: "The minimum size of a new quorum.",
    }
    LIGHTHOUSE_JOIN_TIMEOUT = "muster.dev/lighthouse-join-timeout" {
        scopes: POD,
        value_type: ValueType::Count("seconds"),
        default: "60",
        description: "How long a quorum waits for a live group that has not asked to join.",
    }
    LIGHTHOUSE_HEARTBEAT_TIMEOUT = "muster.dev/lighthouse-heartbeat-timeout" {
        scopes: POD,
        value_type: ValueType::Count("seconds"),
        default: "5",
        description: "How long this job's group may be silent before it counts as dead.",
    }
    WORLD_SIZE = "muster.dev/world-size" {
        scopes: POD,
        value_type: ValueType::CountOrInput,
        default: "1",
        description: "Only in a step of a [pipeline](pipelines.md): run the step as a `PyTorchJob` \
            with this many ranks.",
    }
    API_ACCESS = "muster.dev/api-access" {
        scopes: POD,
        value_type: ValueType::Flag,
        default: "`false`",
        description: "Only in a step of a pipeline: its clients [need no address or \
            token](pipelines.md#clients-in-a-step), and act as an editor of the run's namespace.",
    }
    LAUNCHER = "muster.dev/launcher" {
        scopes: &[Scope::PyTorchJob, Scope::PodTemplate],
        value_type: ValueType::Choice(LauncherChoice::NAMES),
        default: "detected from the command",
        description: "Only in a `PyTorchJob`. `agent`: Muster starts `nprocPerNode` processes per \
            replica, as torchrun would. `command`: the command starts a launcher itself.",
    }
    TORCHRUN_ENV = "muster.dev/torchrun-env" {
        scopes: &[Scope::PyTorchJob],
        value_type: ValueType::Flag,
        default: "`true`",
        description: "Only on the job. With `false`, its containers get none of torchrun's \
            variables, such as `RANK`, `WORLD_SIZE` and `MASTER_ADDR`, and may set them themselves.",
    }
    ORIGIN = "muster.dev/origin" {
        scopes: POD,
        value_type: ValueType::Choice(&[crate::JobOrigin::COMMAND_LINE]),
        default: "",
        description: "Set by `muster run -- PROGRAM`. Messages about the job then name flags \
            instead of manifest fields, and an elastic job succeeds only when all its Workers do.",
    }
    FOLDER = "muster.dev/folder" {
        scopes: &[Scope::Job, Scope::Experiment, Scope::PodTemplate],
        value_type: ValueType::Folder,
        default: "",
        description: "On a job or an experiment, `send` makes `muster apply` [send the manifest's \
            directory](../concepts/files.md) to the nodes. Muster replaces the value with the \
            digest of what was sent.",
    }
    WORKSPACE = "muster.dev/workspace" {
        scopes: SUBMITTED,
        value_type: ValueType::Choice(Workspace::NAMES),
        default: "`private`; for a service, `shared` if all nodes see the directory",
        description: "`private`: the job, or each trial, runs in a copy of the manifest's \
            directory from the time of the submission. `shared`: it runs in the directory itself, \
            and nothing is sent.",
    }
    MOUNTS = "muster.dev/mounts" {
        scopes: POD,
        value_type: ValueType::List("mounts of the form ADDRESS:TARGET"),
        default: "",
        description: "What the containers of a job see read-only at each target, such as the \
            outputs of an earlier job (`job://prep:/in`), a model (`model://churn@3:/model`) or a \
            data set (`data://digits@2:/data`). See [addresses](addresses.md).",
    }
    SUBMIT_DIR = "muster.dev/submit-dir" {
        scopes: SUBMITTED,
        value_type: ValueType::Path,
        default: "the directory of the manifest",
        description: "The directory in which containers start, and against which relative paths \
            are resolved.",
    }
    PROTECT_ORIGINAL = "muster.dev/protect-original" {
        scopes: POD,
        value_type: ValueType::Flag,
        default: "`false`",
        description: "Set by `muster run --from`: the job can write only to its own folders, \
            caches, devices, temporary files and the paths of `--share`.",
    }
    TMP_INPUTS = "muster.dev/tmp-inputs" {
        scopes: POD,
        value_type: ValueType::List("names"),
        default: "",
        description: "Set by `muster run`: the folders of the machine's `/tmp` that the project's \
            files name. The node warns if a private `/tmp` hides them.",
    }
    INHERITS = "muster.dev/inherits" {
        scopes: POD,
        value_type: ValueType::Text,
        default: "",
        description: "Set in a Slurm job: names the script's variables, which agents hold in \
            memory.",
    }
    RUN = "muster.dev/run" {
        scopes: SUBMITTED,
        value_type: ValueType::Text,
        default: "",
        description: "Set by `muster run`: the name of the program.",
    }
    RESUME = "muster.dev/resume" {
        scopes: &[Scope::Job],
        value_type: ValueType::Text,
        default: "",
        description: "An update that gives this annotation a new value \
            [continues](runs.md#continuing-a-run) a job that has ended, from its checkpoints. The \
            same update may change the whole `spec` of an ended or suspended job.",
    }
    INTERRUPTED = "muster.dev/interrupted" {
        scopes: &[Scope::Job],
        value_type: ValueType::Text,
        default: "",
        description: "Set by `muster run`: the `metadata.generation` in which \
            [Ctrl-C](training/running.md#signals) suspended the job.",
    }
    ALLOCATION_END = "muster.dev/allocation-end" {
        scopes: &[Scope::Job],
        value_type: ValueType::Text,
        default: "",
        description: "Set in a Slurm job: when and why Muster suspended the run.",
    }
    AFTER = "muster.dev/after" {
        scopes: &[Scope::Job],
        value_type: ValueType::List("jobs"),
        default: "",
        description: "[Start only after](scheduling/job-options.md#dependencies) these jobs have \
            succeeded. `failure:JOB` waits for a failure, and `any:JOB` for any end.",
    }
    NOTIFY = "muster.dev/notify" {
        scopes: &[Scope::Job],
        value_type: ValueType::List("webhooks"),
        default: "",
        description: "The [webhooks](scheduling/notifications.md) to call when the job ends. \
            `failure:NAME` is called only for a failure, `success:NAME` only for a success, and \
            `finding:NAME` for each finding instead.",
    }
    PREEMPTIBLE = "muster.dev/preemptible" {
        scopes: &[Scope::Job, Scope::Experiment, Scope::PipelineRun, Scope::PodTemplate],
        value_type: ValueType::Flag,
        default: "`false`",
        description: "The job may use any idle resources, and [gives way](scheduling/policy.md) \
            when another job needs them. Also on a pod template or a pipeline run.",
    }
    KEEP_SUSPENDED = "muster.dev/keep-suspended" {
        scopes: &[Scope::Job],
        value_type: ValueType::Flag,
        default: "`false`",
        description: "Keep `suspend: true` in a job that is [submitted to a \
            queue](scheduling/job-options.md#suspended-jobs), instead of letting the queue start \
            it.",
    }
    SIDECAR = "muster.dev/sidecar" {
        scopes: &[Scope::KubernetesJob],
        value_type: ValueType::Flag,
        default: "the operator's `--sidecar-by-default`",
        description: "Add the [sidecar](kubernetes-operator.md) to the pods, for checkpoints and \
            `muster.step`.",
    }
    RESTART_GANG = "muster.dev/restart-gang" {
        scopes: &[Scope::KubernetesJob],
        value_type: ValueType::Flag,
        default: "the smallest restart that is correct",
        description: "Whether a [failure](kubernetes-operator.md#failures) replaces all pods. With \
            `false`, each pod restarts alone, as under upstream's operators.",
    }
    OPERATOR_STATE = "muster.dev/operator-state" {
        scopes: &[Scope::KubernetesJob],
        value_type: ValueType::Text,
        default: "",
        description: "Set by the operator: the generation of the gang, its phase and its failures.",
    }
    STOP_AT_GOAL = "muster.dev/stop-at-goal" {
        scopes: EXPERIMENT,
        value_type: ValueType::Flag,
        default: "`false`",
        description: "Stop the running trials when the [experiment](experiments.md) ends.",
    }
    STOP_BY_STEP = "muster.dev/stop-by-step" {
        scopes: EXPERIMENT,
        value_type: ValueType::Flag,
        default: "`false`",
        description: "Let `medianstop` [compare trials at the same \
            step](experiments.md#early-stopping), as `--stop-early` does.",
    }
    MINIMIZE = "muster.dev/minimize" {
        scopes: EXPERIMENT,
        value_type: ValueType::List("metrics"),
        default: "",
        description: "Further objectives to minimize.",
    }
    MAXIMIZE = "muster.dev/maximize" {
        scopes: EXPERIMENT,
        value_type: ValueType::List("metrics"),
        default: "",
        description: "Further objectives to maximize.",
    }
    LEARN_FROM = "muster.dev/learn-from" {
        scopes: EXPERIMENT,
        value_type: ValueType::List("experiments"),
        default: "",
        description: "Earlier experiments of the namespace whose trials the algorithm learns from.",
    }
    DEFAULT_GPUS = "muster.dev/default-gpus" {
        scopes: &[Scope::LocalQueue],
        value_type: ValueType::Gpus,
        default: "all GPUs of a node",
        description: "The GPUs that `muster run -- PROGRAM` takes on each node without `--gpus` \
            and `--nproc-per-node`.",
    }
    RANK = "muster.dev/rank" {
        scopes: REPLICA,
        value_type: ValueType::Text,
        default: "",
        description: "The replica's rank in its gang.",
    }
    ROLE_INDEX = "muster.dev/role-index" {
        scopes: REPLICA,
        value_type: ValueType::Text,
        default: "",
        description: "The replica's index within its role.",
    }
    ATTEMPT = "muster.dev/attempt" {
        scopes: REPLICA,
        value_type: ValueType::Text,
        default: "",
        description: "The placement of the gang for which the replica was started.",
    }
    GENERATION = "muster.dev/generation" {
        scopes: REPLICA,
        value_type: ValueType::Text,
        default: "",
        description: "The generation in which the replica was started.",
    }
    PARENT_JOB = "muster.dev/parent-job" {
        scopes: REPLICA,
        value_type: ValueType::Text,
        default: "",
        description: "The uid of the job whose checkpoints a trial of `pbt` starts from.",
    }
    METRICS_COLLECTOR = "muster.dev/metrics-collector" {
        scopes: REPLICA,
        value_type: ValueType::Text,
        default: "",
        description: "The container that is the `customCollector` of a trial.",
    }
    DEFAULT_RUN_TIME = "muster.dev/default-run-time" {
        scopes: &[Scope::ClusterQueue],
        value_type: ValueType::Duration,
        default: "the cluster's default, or else the maximum",
        description: "The [time limit](scheduling/queues.md#limits) of a job that sets none.",
    }
    MAX_RUN_TIME = "muster.dev/max-run-time" {
        scopes: &[Scope::ClusterQueue],
        value_type: ValueType::Duration,
        default: "the cluster's maximum",
        description: "The longest time limit. A job that asks for more does not start.",
    }
    MAX_GPUS_PER_USER = "muster.dev/max-gpus-per-user" {
        scopes: &[Scope::ClusterQueue],
        value_type: ValueType::Count("GPUs"),
        default: "",
        description: "How many GPUs one user may hold in the queue. Further jobs wait.",
    }
    MAX_RUNNING_JOBS_PER_USER = "muster.dev/max-running-jobs-per-user" {
        scopes: &[Scope::ClusterQueue],
        value_type: ValueType::Count("jobs"),
        default: "",
        description: "How many jobs one user may run in the queue. Further jobs wait.",
    }
    MAX_WAITING_JOBS_PER_USER = "muster.dev/max-waiting-jobs-per-user" {
        scopes: &[Scope::ClusterQueue],
        value_type: ValueType::Count("jobs"),
        default: "",
        description: "How many jobs of one user may wait in the queue. Further jobs are refused.",
    }
    ALLOWED_USERS = "muster.dev/allowed-users" {
        scopes: &[Scope::PriorityClass],
        value_type: ValueType::List("user names"),
        default: "everybody",
        description: "[Reserves the class](scheduling/queues.md#priorities) for these users, and \
            for the allowed namespaces.",
    }
    ALLOWED_NAMESPACES = "muster.dev/allowed-namespaces" {
        scopes: &[Scope::PriorityClass],
        value_type: ValueType::List("namespaces"),
        default: "all",
        description: "Reserves the class for jobs in these namespaces, and for the allowed users.",
    }
    BRACKET = "muster.dev/bracket" {
        scopes: TRIAL,
        value_type: ValueType::Text,
        default: "",
        description: "The hyperband bracket of the trial.",
    }
    RUNG = "muster.dev/rung" {
        scopes: TRIAL,
        value_type: ValueType::Text,
        default: "",
        description: "How often the trial's parameters have been promoted.",
    }
    PARENT = "muster.dev/parent" {
        scopes: TRIAL,
        value_type: ValueType::Text,
        default: "",
        description: "The trial whose parameters were promoted.",
    }
    MEMBER = "muster.dev/member" {
        scopes: TRIAL,
        value_type: ValueType::Text,
        default: "",
        description: "The trial's place in the population, in population-based training.",
    }
    CONTAINERS = "muster.dev/containers" {
        scopes: &[Scope::NodeLabel],
        value_type: ValueType::Text,
        default: "",
        description: "The agent sets it to `false` if the node cannot run containers from their \
            images.",
    }
    GPU_SHARING = "muster.dev/gpu-sharing" {
        scopes: &[Scope::NodeLabel],
        value_type: ValueType::Text,
        default: "",
        description: "The agent sets it to `true` if the node has GPUs. Only such nodes get \
            [fractions of a GPU](scheduling/placement.md#shared-gpus).",
    }
    SERVICES = "muster.dev/services" {
        scopes: &[Scope::NodeLabel],
        value_type: ValueType::Text,
        default: "",
        description: "Every agent sets it to `true`.",
    }
    OWNER_ONLY = "muster.dev/owner-only" {
        scopes: &[Scope::NodeLabel],
        value_type: ValueType::Text,
        default: "",
        description: "The agent sets it to `true` if it neither isolates users nor has \
            `--allow-other-users`. The node then takes only [its owner's jobs](security/isolation.md#nodes-without-isolation).",
    }
    RUN_AS = "muster.dev/run-as" {
        scopes: &[Scope::Namespace],
        value_type: ValueType::Choice(&["own-account", "manifest-user", "root"]),
        default: "`own-account`",
        description: "Which [accounts](security/teams.md#other-accounts) the namespace's jobs may \
            ask for on nodes that isolate users. `muster account allow` sets it.",
    }
    MAX_QUEUE = "muster.dev/max-queue" {
        scopes: &[Scope::InferenceService],
        value_type: ValueType::Count("requests"),
        default: "1000",
        description: "How many requests may [wait for a \
            replica](serving/gateway.md#queue-limits-and-failures) of one revision.",
    }
    IDLE_TIMEOUT = "muster.dev/idle-timeout" {
        scopes: &[Scope::Namespace, Scope::LocalQueue, Scope::ClusterQueue, Scope::Notebook],
        value_type: ValueType::Duration,
        default: "never",
        description: "Notebooks are [stopped](notebooks.md#idle-stop) after this long without \
            activity. It may also be on a LocalQueue, a ClusterQueue or a Notebook; the shortest \
            applies.",
    }
    PER_NODE = "muster.dev/per-node" {
        scopes: &[Scope::Claim],
        value_type: ValueType::Flag,
        default: "`false`",
        description: "Each node has [its own \
            directory](cluster/storage.md#a-directory-on-each-node) of the claim, as for a cache, \
            and work that mounts it runs on any node.",
    }
    HOST_NAME = "muster.dev/host-name" {
        scopes: &[Scope::NodeLabel],
        value_type: ValueType::Text,
        default: "",
        description: "The agent sets it if the host has been renamed. Selectors of \
            `kubernetes.io/hostname` also match it.",
    }
    SHARED_CLAIMS = "muster.dev/shared-claims" {
        scopes: &[Scope::NodeLabel],
        value_type: ValueType::Text,
        default: "",
        description: "The agent sets it to `true` if its `--claims-dir` is on a network file \
            system. Work with [claims](cluster/storage.md#claims) then runs on any such node.",
    }
    ISOLATES_USERS = "muster.dev/isolates-users" {
        scopes: &[Scope::NodeLabel],
        value_type: ValueType::Text,
        default: "",
        description: "The agent sets it to `true` if it runs each job as [its own \
            account](security/access.md).",
    }
    SPARE = "muster.dev/spare" {
        scopes: &[Scope::NodeTaint],
        value_type: ValueType::Text,
        default: "",
        description: "Keeps the node free as a [hot spare](training/restarts.md): it only replaces \
            failed nodes.",
    }
}
