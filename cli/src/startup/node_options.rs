//! The agent's configuration from the flags of `muster up` and `muster agent`.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use clap::Args;
use muster_agent::agent::{
    Access, Config, CutOff, EnvironmentOptions, KnownNode, NodeCaches, RuntimeChoice,
};
use muster_agent::runtime::ShimCommand;
use muster_commands::args::duration::{DurationError, seconds};
use muster_commands::args::registries::Registries;
use muster_commands::args::size::disk_budget;
use muster_commands::exit::Failure;
use muster_commands::node_paths::{AGENT_DIRECTORY, environments_root};
use muster_disk::BudgetUsage;
use muster_machine::{CgroupOptions, Overrides, default_node_name};
use muster_model::{ErrorCode, NodeName};

/// How an agent reaches and authenticates to its coordinator.
pub(crate) struct Membership {
    pub(crate) coordinator: String,
    pub(crate) access: Access,
    pub(crate) address: Option<IpAddr>,
}

/// Builds an agent's configuration from the flags.
///
/// The cluster's records find the data on a node by its name, so a data directory keeps that name.
/// If it has not stored one, `registered_name` returns it for the id of its agent.
pub(crate) fn agent_config(
    data: &Path,
    node: &Node,
    membership: Membership,
    registered_name: impl FnOnce(&str) -> Option<NodeName>,
) -> Result<Config, Failure> {
    let kept = match (&node.node_name, KnownNode::read(&data.join(AGENT_DIRECTORY))) {
        (Some(_), _) | (None, KnownNode::New) => None,
        (None, KnownNode::Named(name)) => Some(name),
        (None, KnownNode::OfAgent(agent)) => registered_name(&agent),
    };
    let host = default_node_name();
    let new_host_name = host.clone().ok().filter(|host| kept.as_ref().is_some_and(|it| it != host));
    if let (Some(kept), Some(host)) = (&kept, &new_host_name) {
        tracing::info!("the node keeps its name {kept} on the host {host}");
    }
    let node_name = match &node.node_name {
        Some(name) => NodeName::new(name.clone()),
        None => kept.map_or(host, Ok),
    };
    let node_name = node_name.map_err(|error| Failure::usage(format!("--node-name: {error}")))?;

    let overrides = match &node.capacity {
        Some(text) => text
            .parse::<Overrides>()
            .map_err(|error| Failure::usage(format!("--capacity: {error}")))?,
        None => Overrides::default(),
    };

    warn_of_short_cut_off(node);
    Ok(Config {
        data: data.join(AGENT_DIRECTORY),
        coordinator: membership.coordinator,
        access: membership.access,
        node_name,
        new_host_name,
        address: membership.address,
        overrides,
        environments: EnvironmentOptions {
            root: environments_root(data),
            map: image_map(data, node.images.as_deref()),
        },
        disk_budget: node.disk_budget,
        log_limit: node.log_limit,
        runtime: node.runtime,
        engine: node.engine.clone(),
        registries: registry_config(&node.registries),
        claims: node.claims_dir.as_deref().map(absolute).transpose()?,
        cgroups: CgroupOptions { disabled: node.no_cgroups, ..CgroupOptions::default() },
        isolates_users: false,
        allows_other_users: node.allow_other_users,
        shim: ShimCommand::own(),
        cut_off: node.cut_off_after.unwrap_or_default(),
        witness_port: node.witness_port,
        variables: variables(),
        inheritance: None,
    })
}

fn warn_of_short_cut_off(node: &Node) {
    if let Some(CutOff::After(after)) = node.cut_off_after
        && after < CutOff::MIN_ADVISED_TIMEOUT
    {
        tracing::warn!(
            "with --cut-off-after below {} s, a busy machine may stop its ranks while the \
             coordinator is down",
            CutOff::MIN_ADVISED_TIMEOUT.as_secs()
        );
    }
}

/// Returns the caches as the agent of this data directory last configured them, or else the
/// defaults.
pub(crate) fn node_caches(data: &Path) -> Result<NodeCaches, Failure> {
    let agent = data.join(AGENT_DIRECTORY);
    let saved = NodeCaches::load(&agent).map_err(|error| unreadable_data_dir(data, &error))?;
    Ok(saved.unwrap_or_else(|| NodeCaches {
        data: agent,
        environments: environments_root(data),
        budget: None,
    }))
}

/// Measures the caches of the agent and the coordinator in a data directory.
pub(crate) fn measure_caches(data: &Path) -> Result<Vec<BudgetUsage>, Failure> {
    let mut budgets = node_caches(data)?.usage();
    let coordinator = muster_coordinator::disk_usage(data);
    budgets.extend(coordinator.map_err(|error| unreadable_data_dir(data, &error))?);
    Ok(budgets)
}

fn unreadable_data_dir(data: &Path, error: &std::io::Error) -> Failure {
    let message = format!(
        "cannot read the data directory {}: {error}; run this command as its owner",
        data.display()
    );
    Failure::unreachable(ErrorCode::DATA_DIR_UNUSABLE, message)
}

/// Builds the registry configuration from the flags.
pub(crate) fn registry_config(args: &Registries) -> muster_images::Registries {
    muster_images::Registries {
        mirrors: args.mirrors.clone(),
        plain_http: args.insecure.clone(),
        ..muster_images::Registries::default()
    }
}

/// Shims have another working directory, so the path must be absolute. It need not exist yet, if it
/// is mounted later.
fn absolute(path: &Path) -> Result<std::path::PathBuf, Failure> {
    std::path::absolute(path).map_err(|error| Failure::usage(format!("--claims-dir: {error}")))
}

/// Returns the path of the given image map, or else of the one in the data directory.
pub(crate) fn image_map(data: &Path, explicit: Option<&Path>) -> Option<std::path::PathBuf> {
    let default_path = data.join("images.yaml");
    explicit.map(Path::to_path_buf).or_else(|| default_path.is_file().then_some(default_path))
}

pub(crate) fn variables() -> Vec<(String, String)> {
    let text = |value: std::ffi::OsString| value.into_string().ok();
    std::env::vars_os().filter_map(|(name, value)| Some((text(name)?, text(value)?))).collect()
}

/// The settings of a node.
#[derive(Debug, Clone, Args)]
pub(crate) struct Node {
    /// The node's name. [default: the host name at the first start]
    #[arg(long, value_name = "NAME")]
    pub(crate) node_name: Option<String>,
    /// Resources that override or extend the detected ones: cpu=8,nvidia.com/gpu=4.
    #[arg(long, value_name = "NAME=QUANTITY,..")]
    pub(crate) capacity: Option<String>,
    /// A YAML file that maps images to environments. [default: DATA_DIR/images.yaml if it exists]
    #[arg(long, value_name = "FILE", env = "MUSTER_IMAGES")]
    pub(crate) images: Option<PathBuf>,
    /// How to run containers: process (in an environment for the image), container (from the
    /// image), or auto (from the image if there is no environment for it).
    #[arg(long, value_name = "RUNTIME", default_value = "auto", env = "MUSTER_RUNTIME")]
    pub(crate) runtime: RuntimeChoice,
    /// The socket of the Docker or Podman daemon to run images with. [default: the first standard
    /// socket that responds]
    #[arg(long, value_name = "SOCKET", env = "MUSTER_ENGINE")]
    pub(crate) engine: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) registries: Registries,
    /// The directory for PersistentVolumeClaims. Use a file system that all nodes mount to share
    /// them between nodes. [default: DATA_DIR/agent/claims]
    #[arg(long, value_name = "DIR", env = "MUSTER_CLAIMS_DIR")]
    pub(crate) claims_dir: Option<PathBuf>,
    /// The limit for cached environments, images, directories and models together, such as 200GB.
    /// The least recently used are deleted first, unless they are in use. [default: 70 % of the
    /// file system]
    #[arg(long, value_name = "SIZE", env = "MUSTER_DISK_BUDGET", value_parser = disk_budget)]
    pub(crate) disk_budget: Option<u64>,
    /// The limit for the log of each replica and start, such as 1GB. A longer log keeps its first
    /// MiB and at least half of this size at its end. [default: 128Mi]
    #[arg(long, value_name = "SIZE", env = "MUSTER_LOG_LIMIT", value_parser = disk_budget)]
    pub(crate) log_limit: Option<u64>,
    /// Take the jobs of all users although the node does not isolate them. They can then read the
    /// files and keys of the account that runs Muster. [default: only the cluster owner's jobs]
    #[arg(long, env = "MUSTER_ALLOW_OTHER_USERS", value_parser = clap::builder::BoolishValueParser::new())]
    pub(crate) allow_other_users: bool,
    /// Do not use control groups. Resource limits are then not enforced.
    #[arg(long)]
    pub(crate) no_cgroups: bool,
    /// Stop all ranks this long after the last contact to a leader, unless there is no leader: 60s,
    /// 5m, or never. The coordinator then restarts them on other nodes. Setting it turns off the
    /// faster detection by the other nodes of a gang. [default: 60s; never, if all addresses of
    /// the coordinator are loopback addresses]
    #[arg(long, value_parser = cut_off, value_name = "TIME")]
    pub(crate) cut_off_after: Option<CutOff>,
    /// The port on which other agents ask this agent whether it can reach a leader. [default: any]
    #[arg(long, value_name = "PORT")]
    pub(crate) witness_port: Option<u16>,
}

/// Parses the time after which a disconnected agent has stopped all ranks, or `never`.
fn cut_off(text: &str) -> Result<CutOff, DurationError> {
    if text == "never" {
        return Ok(CutOff::Never);
    }
    let after = seconds(text)?;
    if after < CutOff::MIN_TIMEOUT {
        return Err(DurationError::CutOffBelow(CutOff::MIN_TIMEOUT));
    }
    Ok(CutOff::After(after))
}
