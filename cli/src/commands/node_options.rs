//! The agent's configuration from the flags of `muster up` and `muster agent`.

use std::net::IpAddr;
use std::path::Path;

use muster_agent::agent::{Access, Config, EnvironmentOptions, NodeCaches, default_node_name};
use muster_agent::machine::{CgroupOptions, Overrides};
use muster_agent::runtime::ShimCommand;
use muster_environments::{EnvironmentStore, Machine};
use muster_model::{ErrorCode, NodeName};

use crate::args::{Node, Registries};
use crate::exit::Failure;

/// The agent's part of the data directory.
pub(super) const AGENT_DIRECTORY: &str = "agent";

/// How an agent reaches and authenticates to its coordinator.
pub(super) struct Membership {
    pub(super) coordinator: String,
    pub(super) access: Access,
    pub(super) address: Option<IpAddr>,
}

/// Builds an agent's configuration from the flags.
pub(super) fn agent_config(
    data: &Path,
    node: &Node,
    membership: Membership,
) -> Result<Config, Failure> {
    let node_name = match &node.node_name {
        Some(name) => NodeName::new(name.clone()),
        None => default_node_name(),
    };
    let node_name = node_name.map_err(|error| Failure::usage(format!("--node-name: {error}")))?;

    let overrides = match &node.capacity {
        Some(text) => text
            .parse::<Overrides>()
            .map_err(|error| Failure::usage(format!("--capacity: {error}")))?,
        None => Overrides::default(),
    };

    Ok(Config {
        data: data.join(AGENT_DIRECTORY),
        coordinator: membership.coordinator,
        access: membership.access,
        node_name,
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
        shim: ShimCommand::own(),
        cut_off: node.cut_off_after.unwrap_or_default(),
        witness_port: node.witness_port,
        variables: variables(),
    })
}

/// Returns the caches as the agent of this data directory last configured them, or else the
/// defaults.
pub(super) fn node_caches(data: &Path) -> Result<NodeCaches, Failure> {
    let agent = data.join(AGENT_DIRECTORY);
    let saved = NodeCaches::load(&agent).map_err(|error| unreadable_data_dir(data, &error))?;
    Ok(saved.unwrap_or_else(|| NodeCaches {
        data: agent,
        environments: environments_root(data),
        budget: None,
    }))
}

pub(super) fn unreadable_data_dir(data: &Path, error: &std::io::Error) -> Failure {
    let message = format!(
        "cannot read the data directory {}: {error}; run this command as its owner",
        data.display()
    );
    Failure::unreachable(ErrorCode::DATA_DIR_UNUSABLE, message)
}

/// Builds the registry configuration from the flags.
pub(super) fn registry_config(args: &Registries) -> muster_images::Registries {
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

/// The directory of the environments. All data directories of a user share it, because environments
/// are large.
pub(super) fn environments_root(data: &Path) -> std::path::PathBuf {
    if let Some(root) = std::env::var_os("MUSTER_ENVIRONMENTS").filter(|root| !root.is_empty()) {
        return root.into();
    }
    EnvironmentStore::default_root(&Machine::from_process())
        .unwrap_or_else(|| data.join("environments"))
}

/// Returns the path of the given image map, or else of the one in the data directory.
pub(super) fn image_map(data: &Path, explicit: Option<&Path>) -> Option<std::path::PathBuf> {
    let default_path = data.join("images.yaml");
    explicit.map(Path::to_path_buf).or_else(|| default_path.is_file().then_some(default_path))
}

fn variables() -> Vec<(String, String)> {
    let text = |value: std::ffi::OsString| value.into_string().ok();
    std::env::vars_os().filter_map(|(name, value)| Some((text(name)?, text(value)?))).collect()
}
