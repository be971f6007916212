//! The environment of a container's process.
//!
//! Layers, each of which overrides the ones before it:
//!
//! 1. the marker of the replica ([`super::MARKER_VARIABLE`]);
//! 2. `PATH` with the image's environment in front, and the portable variables of the agent; in a
//!    container of its own image only the network variables ([`super::network_variables`]);
//! 3. the host variables of the agent, when the image is mapped to no environment, and those that
//!    the replica inherits from a Slurm job's script;
//! 4. the variables of the image's environment;
//! 5. what the manifest sets: the entries of `envFrom`, then `env` in its order, where `$(NAME)`
//!    expands to a variable that is defined before it, in any layer;
//! 6. what the job kind injects, except where it yields to the user's values (`user_wins`);
//! 7. `MUSTER_*`, which tell a program where it runs;
//! 8. the visible GPUs: their indices, or nothing on a node that has GPUs for other replicas.
//!
//! If the result names a proxy, Muster's own addresses are added to `no_proxy`.
//!
//! Before the generation is open (init containers, checks) the variables of layer 6 that need an
//! address or a port are left out.

use std::collections::BTreeMap;

use muster_model::run_record::THREADS_VARIABLE;
use muster_model::threads::CHOSEN_THREADS_VARIABLE;
use muster_model::{
    ContainerSpec, Datum, EnvSource, GenerationContext, GpuVendor, LaunchSpec, ResourceName,
    Resources, Roster, SourceRef, Template, Variable, host_of,
};
use serde::{Deserialize, Serialize};

use super::MARKER_VARIABLE;
use super::base::{network_variables, path_of};
use super::content::{entries, text};
use super::error::Error;
use super::expand::expand;
use super::field::field_value;
use super::threads::threads;

/// The facts about a node that its containers' environments depend on.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct NodeFacts {
    pub name: String,
    /// The address by which other nodes reach it.
    pub address: String,
    /// The node's total resources.
    #[serde(default)]
    pub capacity: Resources,
    /// Whether it has GPUs.
    pub has_gpus: bool,
    #[serde(default)]
    pub gpu_vendor: GpuVendor,
    /// The CUDA names of GPUs whose name is not their index on this node: UUIDs where CUDA may
    /// count differently than NVML, and the numbers of cards beside hidden ones.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub slices: BTreeMap<u32, String>,
    /// Whether the driver shows a process only the first of its MIG slices.
    #[serde(default)]
    pub shows_single_slice: bool,
    /// The agent's `PATH`.
    pub path: Option<String>,
    /// The agent's variables for every container ([`super::portable_variables`]).
    pub portable: Vec<(String, String)>,
    /// The agent's variables for containers of unmapped images ([`super::host_variables`]).
    pub host: Vec<(String, String)>,
    /// Variables by which programs find this node's agent.
    #[serde(default)]
    pub agent: Vec<(String, String)>,
    /// The variables of the script that has submitted the job. They may be secret, and so are never
    /// stored.
    #[serde(skip)]
    pub inherited: Vec<(String, String)>,
}

/// The environment that an image maps to on this node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Toolbox {
    /// Directories that come first in `PATH`. Empty for the host's own environment.
    pub path_prefix: Vec<String>,
    /// Variables that the environment needs.
    pub variables: Vec<(String, String)>,
    /// Whether a container engine runs the image, which has its own programs and `PATH`.
    #[serde(default)]
    pub in_container: bool,
    /// Whether the shim mounts the image as the root file system, with the host's devices.
    #[serde(default)]
    pub is_root: bool,
}

/// Where a program can report its progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProgressEndpoint {
    /// See [`Variable::ReportUrl`].
    pub url: String,
    /// See [`Variable::ReportFolder`].
    pub folder: String,
}

/// The inputs from which a container's environment is composed.
#[derive(Debug, Clone, Copy)]
pub struct Inputs<'a> {
    pub spec: &'a LaunchSpec,
    /// The container, one of the replica's.
    pub container: &'a ContainerSpec,
    pub node: &'a NodeFacts,
    /// The environment that the container's image maps to.
    pub toolbox: &'a Toolbox,
    /// The addresses and ports of the generation, or `None` before it is open.
    pub opened: Option<&'a GenerationContext>,
    /// The rank of the process within its replica.
    pub local_rank: u32,
    /// The indices of the GPUs that the container may use.
    pub gpus: &'a [u32],
    /// The replica's marker.
    pub marker: &'a str,
    /// The prefix of the paths of the role's files ([`Variable::FilesRoot`]).
    pub files_root: &'a str,
    /// Where the program can report its progress, if it can.
    pub reports: Option<&'a ProgressEndpoint>,
}

/// The value of a variable in a composed environment.
pub fn value_of<'e>(environment: &'e [(String, String)], name: &str) -> Option<&'e str> {
    let found = environment.iter().find(|(key, _)| key == name);
    found.map(|(_, value)| value.as_str())
}

/// The environment, every name once, in the order in which the names were first set.
///
/// # Errors
/// When a variable refers to an unknown field, has an unusable name or value, or needs a port that
/// the generation was opened without.
pub fn compose(inputs: &Inputs<'_>) -> Result<Vec<(String, String)>, Error> {
    let mut layers = Layers::default();
    let mut given = Vec::new();
    layers.set(MARKER_VARIABLE, inputs.marker);
    if inputs.toolbox.in_container || inputs.toolbox.is_root {
        layers.set_all(&network_variables(&inputs.node.portable));
    } else {
        let path = path_of(&inputs.toolbox.path_prefix, inputs.node.path.as_deref());
        layers.set("PATH", &path);
        layers.set_all(&inputs.node.portable);
        if inputs.toolbox.path_prefix.is_empty() {
            layers.set_all(&inputs.node.host);
        }
        layers.set_all(&inputs.node.inherited);
        given.extend(inputs.node.inherited.iter().map(|(name, _)| name.clone()));
    }
    layers.set_all(&inputs.toolbox.variables);
    given.extend(set_manifest_variables(inputs, &mut layers)?);
    set_injected_variables(inputs, &given, &mut layers)?;
    set_muster_variables(inputs, &mut layers);
    set_gpu_variables(inputs, &mut layers);
    bypass_proxy(inputs, &mut layers);
    let has_nul = |value: &str| value.contains('\0');
    match layers.pairs.iter().find(|(_, value)| has_nul(value)) {
        Some((name, _)) => Err(Error::Nul {
            container: inputs.container.name.clone(),
            what: format!("env {name}"),
        }),
        None => Ok(layers.pairs),
    }
}

/// Returns the node's capacity of a resource in units of `per`, rounded up.
pub(super) fn capacity(node: &NodeFacts, resource: &ResourceName, per: u64) -> String {
    node.capacity.get(resource).div_ceil(per.max(1)).to_string()
}

/// Applies the manifest's variables and returns their names.
fn set_manifest_variables(inputs: &Inputs<'_>, layers: &mut Layers) -> Result<Vec<String>, Error> {
    let container = &inputs.container.name;
    let mut names = Vec::new();
    let key_text = |name: &str, (object, key): (&SourceRef, &str), datum: &Datum| {
        text(datum).ok_or_else(|| Error::NoText {
            container: container.clone(),
            variable: name.to_owned(),
            object: object.clone(),
            key: key.to_owned(),
        })
    };

    for from in &inputs.container.env_from {
        for (key, datum) in entries(inputs.spec, &from.source).into_iter().flatten() {
            let name = format!("{}{key}", from.prefix);
            layers.set(&name, &key_text(&name, (&from.source, key), datum)?);
            names.push(name);
        }
    }

    for variable in &inputs.container.env {
        let name = variable.name.as_str();
        if name.is_empty() || name.contains(['=', '\0']) {
            return Err(Error::BadName { container: container.clone(), variable: name.to_owned() });
        }

        let value = match &variable.source {
            EnvSource::Value(text) => expand(text, |other| layers.get(other)),
            EnvSource::Field(field) => {
                field_value(field, inputs.spec, inputs.node).ok_or_else(|| Error::UnknownField {
                    container: container.clone(),
                    variable: name.to_owned(),
                    field: field.clone(),
                })?
            }
            EnvSource::Capacity { resource, per } => capacity(inputs.node, resource, *per),
            EnvSource::Key { source, key, .. } => {
                // Only optional keys can be missing, because the gang waits for required ones.
                let datum = entries(inputs.spec, source).and_then(|entries| entries.get(key));
                let Some(datum) = datum else { continue };
                key_text(name, (source, key), datum)?
            }
        };
        layers.set(name, &value);
        names.push(name.to_owned());
    }

    Ok(names)
}

fn set_injected_variables(
    inputs: &Inputs<'_>,
    given: &[String],
    layers: &mut Layers,
) -> Result<(), Error> {
    use Variable::{FreePort, LeaderAddress, LeaderHost, ReportFolder, ReportUrl, StorePort};
    let role = &inputs.spec.role;
    let is_main = role.pod.main_container().name == inputs.container.name;
    let main_env = if is_main { role.main_env.as_slice() } else { &[] };
    for template in role.env.iter().chain(main_env) {
        if template.user_wins && given.contains(&template.name) {
            continue;
        }

        let mentions = |variable| template.value.mentions(variable);
        if inputs.reports.is_none() && [ReportUrl, ReportFolder].into_iter().any(mentions) {
            continue;
        }

        let needs_opening = template.value.mentions_peers()
            || [LeaderAddress, LeaderHost, StorePort, FreePort].into_iter().any(mentions);
        let value = match inputs.opened {
            None if needs_opening => continue,
            opened => {
                let port = |variable, port: Option<u16>, name| {
                    if mentions(variable) && port.is_none() {
                        return Err(Error::NoPort { variable: template.name.clone(), port: name });
                    }
                    Ok(())
                };
                if let Some(opened) = opened {
                    port(StorePort, opened.store_port, "rendezvous store's port")?;
                    port(FreePort, opened.free_port, "free port")?;
                }
                fill(&template.value, inputs)
            }
        };

        layers.set(&template.name, &value);
        if template.name == THREADS_VARIABLE {
            layers.set(CHOSEN_THREADS_VARIABLE, &value);
        }
    }

    Ok(())
}

/// Fills in a template of the job kind for this replica. Values that need an open generation are
/// empty before it opens.
pub fn fill(template: &Template, inputs: &Inputs<'_>) -> String {
    let roster = Roster {
        roles: inputs.opened.map_or(&[], |opened| &opened.peers),
        own_role: inputs.spec.role_index,
        own_index: inputs.spec.index_in_role,
    };
    template.fill(&roster, |variable| variable_value(variable, inputs))
}

fn variable_value(variable: Variable, inputs: &Inputs<'_>) -> String {
    let spec = inputs.spec;
    let address = || inputs.opened.map(|opened| opened.leader_address.clone()).unwrap_or_default();
    let port = |port: Option<u16>| port.map(|port| port.to_string()).unwrap_or_default();
    match variable {
        Variable::Rank => spec.id.rank.to_string(),
        Variable::ProcessRank => {
            let first = u64::from(spec.id.rank.0) * u64::from(spec.role.processes.max(1));
            (first + u64::from(inputs.local_rank)).to_string()
        }
        Variable::LocalRank => inputs.local_rank.to_string(),
        Variable::RoleIndex => spec.index_in_role.to_string(),
        Variable::LeaderAddress => address(),
        Variable::LeaderHost => host_of(&address()),
        Variable::StorePort => port(inputs.opened.and_then(|opened| opened.store_port)),
        Variable::FreePort => port(inputs.opened.and_then(|opened| opened.free_port)),
        Variable::RestartCount => {
            spec.fence.generation.0.saturating_sub(1 + spec.downloads.spent_generations).to_string()
        }
        Variable::Generation => spec.fence.generation.to_string(),
        Variable::JobUid => spec.job_uid.to_string(),
        Variable::Threads => {
            threads(spec, inputs.node.capacity.get(&ResourceName::cpu())).to_string()
        }
        Variable::NodeAddress => inputs.node.address.clone(),
        Variable::FilesRoot => inputs.files_root.to_owned(),
        Variable::ReportUrl => {
            inputs.reports.map(|reports| reports.url.clone()).unwrap_or_default()
        }
        Variable::ReportFolder => {
            inputs.reports.map(|reports| reports.folder.clone()).unwrap_or_default()
        }
    }
}

/// Sets the `MUSTER_*` variables.
fn set_muster_variables(inputs: &Inputs<'_>, layers: &mut Layers) {
    let spec = inputs.spec;
    layers.set("MUSTER_JOB", spec.job.name.as_str());
    layers.set("MUSTER_JOB_KIND", &spec.job.kind.to_string());
    layers.set("MUSTER_JOB_UID", &spec.job_uid.to_string());
    layers.set("MUSTER_NAMESPACE", spec.job.namespace.as_str());
    layers.set("MUSTER_REPLICA", &spec.name);
    layers.set("MUSTER_ROLE", &spec.role.name.to_string());
    layers.set("MUSTER_ROLE_INDEX", &spec.index_in_role.to_string());
    layers.set("MUSTER_RANK", &spec.id.rank.to_string());
    layers.set("MUSTER_GANG_SIZE", &spec.gang_size.to_string());

    layers.set("MUSTER_ATTEMPT", &spec.fence.attempt.to_string());
    layers.set("MUSTER_GENERATION", &spec.fence.generation.to_string());
    layers.set("MUSTER_CONTAINER", &inputs.container.name);
    layers.set("MUSTER_LOCAL_RANK", &inputs.local_rank.to_string());
    layers.set("MUSTER_NODE", &inputs.node.name);
    if let Some(share) = spec.role.pod.gpu_share {
        layers.set("MUSTER_GPU_FRACTION", &muster_model::show_gpu_millis(share.into()));
    }

    let options = spec.role.pod.options();
    if let Some(copy) = options.folder().and(spec.submit_dir.as_deref()) {
        layers.set("MUSTER_FOLDER_COPY", copy);
    }

    if let (Ok(Some(signal)), Some(deadline)) = (options.signal(), spec.deadline) {
        layers.set("MUSTER_SIGNAL", signal.name);
        layers.set("MUSTER_SIGNAL_TIME", &(signal.due(deadline).0 / 1000).to_string());
    }

    for (name, value) in &inputs.node.agent {
        layers.set(name, value);
    }

    // Set again, so that a manifest cannot override the marker.
    layers.set(MARKER_VARIABLE, inputs.marker);
}

fn set_gpu_variables(inputs: &Inputs<'_>, layers: &mut Layers) {
    let mut amounts = inputs.container.requests.iter().chain(inputs.container.limits.iter());
    let vendor = inputs.node.gpu_vendor;
    let requests_gpus = amounts.any(|(name, _)| vendor.makes(name));
    if !requests_gpus && !inputs.node.has_gpus {
        return;
    }
    if inputs.toolbox.in_container {
        // The engine exposes only the container's own GPUs, which CUDA numbers from 0. CUDA images
        // request all GPUs with this variable, and some engines would grant that.
        if inputs.gpus.is_empty() {
            layers.set("NVIDIA_VISIBLE_DEVICES", "void");
        }
        return;
    }
    let name = |gpu: &u32| inputs.node.slices.get(gpu).cloned().unwrap_or_else(|| gpu.to_string());
    let mut names: Vec<String> = inputs.gpus.iter().map(name).collect();
    let role = &inputs.spec.role;
    let is_main = role.pod.main_container().name == inputs.container.name;
    let are_slices = !names.is_empty() && names.iter().all(|name| name.starts_with("MIG-"));
    if is_main && role.processes > 1 && are_slices && inputs.node.shows_single_slice {
        // Otherwise all processes would share the first slice.
        names = vec![names[inputs.local_rank as usize % names.len()].clone()];
    }
    for (name, value) in visibility_variables(vendor, &names) {
        layers.set(name, &value);
    }
    if vendor == GpuVendor::Amd {
        // The numbers would index what it leaves, and could then name another job's card.
        layers.remove("ROCR_VISIBLE_DEVICES");
    }
}

/// Returns the variables that make a program use the GPUs with these names.
pub fn visibility_variables(vendor: GpuVendor, names: &[String]) -> [(&'static str, String); 2] {
    let list = names.join(",");
    match vendor {
        // The indices are NVML's, which orders by bus id. CUDA's default order is fastest first.
        GpuVendor::Nvidia => {
            [("CUDA_VISIBLE_DEVICES", list), ("CUDA_DEVICE_ORDER", "PCI_BUS_ID".into())]
        }
        // HIP reads both, and Ray requires them to be equal. `ROCR_VISIBLE_DEVICES` must not be
        // added, because these two index what it leaves. An empty list could count as unset.
        GpuVendor::Amd => {
            let list = if list.is_empty() { "-1".into() } else { list };
            [("HIP_VISIBLE_DEVICES", list.clone()), ("CUDA_VISIBLE_DEVICES", list)]
        }
    }
}

/// Keeps calls to this node, where the gateway of a notebook and the endpoint for reports listen,
/// and to the gang's leader away from a proxy.
fn bypass_proxy(inputs: &Inputs<'_>, layers: &mut Layers) {
    let is_proxy = |(name, value): &(String, String)| {
        let proxies = ["http_proxy", "https_proxy", "all_proxy"];
        !value.is_empty() && proxies.iter().any(|proxy| name.eq_ignore_ascii_case(proxy))
    };
    if !layers.pairs.iter().any(is_proxy) {
        return;
    }

    let leader = inputs.opened.map_or("", |opened| &opened.leader_address);
    let own = ["localhost", "127.0.0.1", &inputs.node.address, leader];
    // Programs differ in which spelling they prefer, so one that is missing starts as the other.
    let lower = layers.get("no_proxy").map(str::to_owned);
    let upper = layers.get("NO_PROXY").map(str::to_owned);
    let lists = [("no_proxy", lower.clone().or(upper.clone())), ("NO_PROXY", upper.or(lower))];
    for (name, list) in lists {
        let list = list.unwrap_or_default();
        let mut hosts: Vec<&str> = list.split(',').filter(|host| !host.is_empty()).collect();
        // `*` matches every host only if it stands alone.
        if hosts != ["*"] {
            for host in own {
                if !host.is_empty() && !hosts.contains(&host) {
                    hosts.push(host);
                }
            }
        }
        layers.set(name, &hosts.join(","));
    }
}

/// Variables in the order in which they were first set.
#[derive(Debug, Default)]
struct Layers {
    pairs: Vec<(String, String)>,
    positions: BTreeMap<String, usize>,
}

impl Layers {
    fn set(&mut self, name: &str, value: &str) {
        match self.positions.get(name) {
            Some(position) => self.pairs[*position].1 = value.to_owned(),
            None => {
                self.positions.insert(name.to_owned(), self.pairs.len());
                self.pairs.push((name.to_owned(), value.to_owned()));
            }
        }
    }

    fn set_all(&mut self, pairs: &[(String, String)]) {
        for (name, value) in pairs {
            self.set(name, value);
        }
    }

    fn remove(&mut self, name: &str) {
        let Some(removed) = self.positions.remove(name) else { return };
        self.pairs.remove(removed);
        for position in self.positions.values_mut() {
            if *position > removed {
                *position -= 1;
            }
        }
    }

    fn get(&self, name: &str) -> Option<&str> {
        let position = self.positions.get(name)?;
        Some(&self.pairs[*position].1)
    }
}

#[cfg(test)]
pub(super) mod tests;
