//! The size of a training: the number of nodes, and the processes, GPUs, cores and memory on each.

use std::ops::RangeInclusive;

use muster_model::{GpuVendor, Quantity, parse_gpu_share};

use crate::bytes::{self, Units};
use crate::nodes::Node;
use crate::options::Program;

/// The largest plausible number of nodes, processes or GPUs.
const MAX_COUNT: u32 = 4096;

/// The size of a training.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Size {
    pub(crate) nodes: u32,
    /// The minimum number of nodes.
    pub(crate) min_nodes: u32,
    /// The number of processes per node. GPUs, cores and memory are also per node.
    pub(crate) processes: u32,
    pub(crate) gpus: u64,
    /// The thousandths of the one GPU in `gpus`, if it is shared.
    pub(crate) gpu_share: Option<u16>,
    pub(crate) cpus: Option<String>,
    pub(crate) memory: Option<String>,
}

impl Size {
    /// Parses the flags. Defaults come from `cluster_nodes`, the schedulable nodes with the most
    /// GPUs first; if there are none, nothing is checked against them. `per_gpu` is whether the
    /// program is started once per GPU by default.
    pub(crate) fn read(
        flags: &Program,
        cluster_nodes: &[Node],
        per_gpu: bool,
        problems: &mut Vec<String>,
    ) -> Self {
        let (nodes, max_nodes) =
            parse_node_range(flags.nodes.as_deref().unwrap_or("1"), problems).into_inner();
        // Use the smallest of the `nodes` largest nodes: all of them have at least its GPUs.
        let index = usize::try_from(nodes).unwrap_or(usize::MAX).min(cluster_nodes.len());
        let node = index.checked_sub(1).and_then(|index| cluster_nodes.get(index)).copied();
        let gpu_text = flags.gpus.as_deref();
        let gpu_share = gpu_text.filter(|text| text.contains('.')).and_then(parse_gpu_share);
        let requested_gpus = match gpu_share {
            Some(_) => Some(1),
            None => parse_count("--gpus", gpu_text, 0, problems).map(u64::from),
        };

        let max_gpus = node.map_or(u64::MAX, |node| node.gpus);
        if let Some(gpus) = gpu_text
            && requested_gpus > Some(max_gpus)
        {
            let advice = match max_gpus {
                // The number may be the default of the queue, which cannot be left out.
                0 => "use --gpus 0 to train on the cores".to_owned(),
                max_gpus => format!("ask for {max_gpus} or fewer"),
            };
            problems
                .push(format!("--gpus {gpus}: {}; {advice}", describe_shortage(max_gpus, nodes)));
        }

        let available_gpus = requested_gpus.or(node.map(|node| node.gpus)).unwrap_or(0);
        let processes =
            processes(&ProcessRequest { flags, node, available_gpus, per_gpu, nodes }, problems);

        // With an explicit number of processes, the remaining GPUs are left to other jobs.
        let is_number =
            flags.nproc_per_node.as_deref().is_some_and(|text| text.parse::<u32>().is_ok());
        let gpus = match requested_gpus {
            None if is_number => available_gpus.min(u64::from(processes)),
            _ => available_gpus,
        };
        let cpus = flags.cpus.as_deref().and_then(|text| cores(text, problems));
        let memory = flags.memory.as_deref().and_then(|text| memory(text, problems));
        Self { nodes: max_nodes, min_nodes: nodes, processes, gpus, gpu_share, cpus, memory }
    }

    /// Checks that the nodes can share the GPUs of `vendor`, if a fraction of one is requested.
    pub(crate) fn check_share(&self, vendor: GpuVendor, problems: &mut Vec<String>) {
        if self.gpu_share.is_some() && vendor == GpuVendor::Amd {
            problems.push("--gpus: AMD GPUs cannot be shared; ask for a whole number".to_owned());
        }
    }
}

/// The GPUs of this machine that a variable of the shell names.
#[derive(Debug)]
pub(crate) struct ChosenGpus {
    pub(crate) variable: &'static str,
    pub(crate) list: String,
    count: usize,
}

impl ChosenGpus {
    /// Returns `None` unless the variable names some of the GPUs of `node`.
    pub(crate) fn of_shell(node: Node, vendor: GpuVendor) -> Option<Self> {
        // ROCm falls back to CUDA's variable.
        let variables = [vendor, GpuVendor::Nvidia].map(GpuVendor::visibility_variable);
        let (variable, list) =
            variables.into_iter().find_map(|name| Some((name, std::env::var(name).ok()?)))?;
        let is_gpu = |name: &str| {
            name.trim().parse::<u32>().is_ok()
                || name.starts_with("GPU-")
                || name.starts_with("MIG-")
        };
        let count = list.split(',').count();
        let is_choice = list.split(',').all(is_gpu) && count as u64 <= node.gpus;
        is_choice.then_some(Self { variable, list, count })
    }

    /// Whether they are all GPUs of `node`.
    pub(crate) fn is_all(&self, node: Node) -> bool {
        self.count as u64 == node.gpus
    }
}

/// Where the number of GPUs comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DefaultGpus<'a> {
    /// The flags determine it.
    None,
    OfQueue(&'a str),
    OnePerIndex,
    OnePerTrial,
    /// The nodes are unknown, but the queue hands out GPUs. This has the number of processes.
    OnePerProcess(u32),
    /// As many as this variable of the shell names.
    OfShell(usize, &'static str),
    OneSlice,
    WholeNodes,
    /// No node is ready, or the user may not list nodes.
    UnknownNodes,
}

impl<'a> DefaultGpus<'a> {
    pub(crate) fn of(flags: &Program, of_queue: Option<&'a str>, cluster_nodes: &[Node]) -> Self {
        let processes = flags.nproc_per_node.as_deref();
        let count = processes.and_then(|text| text.parse().ok());
        let count = count.filter(|count| (1..=MAX_COUNT).contains(count));
        match of_queue {
            _ if flags.gpus.is_some() => Self::None,
            _ if processes.is_some() && !cluster_nodes.is_empty() => Self::None,
            Some(gpus) if gpus != "0" => count.map_or(Self::OfQueue(gpus), Self::OnePerProcess),
            Some(gpus) => Self::OfQueue(gpus),
            None if flags.array.is_some() && cluster_nodes.iter().any(|node| node.gpus > 0) => {
                Self::OnePerIndex
            }
            None if !flags.search.parameters.is_empty()
                && flags.nodes.is_none()
                && cluster_nodes.iter().any(|node| node.gpus > 0) =>
            {
                Self::OnePerTrial
            }
            None if cluster_nodes.is_empty() => Self::UnknownNodes,
            None => Self::WholeNodes,
        }
    }

    /// Takes less than whole nodes if their GPUs are MIG slices, or the shell has chosen some.
    pub(crate) fn narrow(self, are_slices: bool, chosen: Option<&ChosenGpus>) -> Self {
        match (self, chosen) {
            (Self::WholeNodes, Some(chosen)) => Self::OfShell(chosen.count, chosen.variable),
            (Self::WholeNodes, None) if are_slices => Self::OneSlice,
            _ => self,
        }
    }

    /// Returns the flags with the default as `--gpus`.
    pub(crate) fn apply(self, flags: &Program) -> Program {
        let gpus = match self {
            Self::OfQueue(gpus) => Some(gpus.to_owned()),
            Self::OnePerIndex | Self::OnePerTrial | Self::OneSlice => Some("1".to_owned()),
            Self::OfShell(count, _) => Some(count.to_string()),
            Self::OnePerProcess(count) => Some(count.to_string()),
            Self::None | Self::WholeNodes | Self::UnknownNodes => flags.gpus.clone(),
        };
        Program { gpus, ..flags.clone() }
    }

    /// Says what a run takes without having asked for it.
    pub(crate) fn describe(self, gpus: u64) -> Option<String> {
        let taken = match self {
            Self::OfQueue(gpus) => format!("{gpus}, the default of the queue"),
            Self::OnePerIndex => "1 for each index".to_owned(),
            Self::OnePerTrial => "1 for each trial".to_owned(),
            Self::OnePerProcess(_) => "1 for each process".to_owned(),
            Self::OfShell(count, variable) => format!("{count}, as in {variable}"),
            Self::OneSlice => "1 MIG slice, because NCCL does not support slices".to_owned(),
            Self::WholeNodes if gpus > 1 => format!("all {gpus} of each node"),
            Self::UnknownNodes => {
                "none, because no node is ready or you may not list nodes".to_owned()
            }
            Self::None | Self::WholeNodes => return None,
        };
        Some(format!("GPUs: {taken}; --gpus sets another number"))
    }
}

/// The inputs that determine the number of processes per node.
struct ProcessRequest<'a> {
    flags: &'a Program,
    node: Option<Node>,
    /// The GPUs that the processes of a node share.
    available_gpus: u64,
    per_gpu: bool,
    nodes: u32,
}

fn processes(request: &ProcessRequest<'_>, problems: &mut Vec<String>) -> u32 {
    let gpus = u32::try_from(request.available_gpus).unwrap_or(MAX_COUNT);
    let cores = request.flags.cpus.as_deref().and_then(|text| text.parse().ok());
    let cores = cores.or(request.node.and_then(|node| u32::try_from(node.cores).ok())).unwrap_or(1);
    match request.flags.nproc_per_node.as_deref() {
        None if request.per_gpu => gpus.max(1),
        None => 1,
        Some("auto") if gpus > 0 => gpus,
        Some("auto" | "cpu") => cores.max(1),
        Some("gpu") if gpus > 0 => gpus,
        Some("gpu") => {
            let shortage = describe_shortage(0, request.nodes);
            problems.push(format!(
                "--nproc-per-node gpu: {shortage}; give a number to train on its cores"
            ));
            1
        }
        text => {
            let number = parse_count("--nproc-per-node", text, 1, problems).unwrap_or(1);
            // On a machine without GPUs, any number of processes may train on its cores.
            if gpus > 0 && number > gpus {
                let shortage = match &request.flags.gpus {
                    Some(text) => format!("--gpus {text} allows at most {gpus} processes"),
                    None => describe_shortage(request.available_gpus, request.nodes),
                };
                problems.push(format!(
                    "--nproc-per-node {number}: {shortage}; ask for {gpus} or fewer, or train on \
                     the cores with --gpus 0"
                ));
            }
            number
        }
    }
}

fn describe_shortage(gpus: u64, nodes: u32) -> String {
    let node = if nodes == 1 {
        "no node has".to_owned()
    } else {
        format!("there are not {nodes} nodes with")
    };
    match gpus {
        0 => format!("{node} a GPU"),
        1 => format!("{node} more than 1 GPU"),
        gpus => format!("{node} more than {gpus} GPUs"),
    }
}

/// Parses a number of nodes, or a range as torchrun and Slurm write it.
fn parse_node_range(text: &str, problems: &mut Vec<String>) -> RangeInclusive<u32> {
    let (min, max) = text.split_once([':', '-']).unwrap_or((text, text));
    match (min.parse(), max.parse()) {
        (Ok(min @ 1..), Ok(max @ ..=MAX_COUNT)) if min <= max => min..=max,
        _ => {
            let note = if text == "all" { "; all needs a real run in a Slurm job" } else { "" };
            problems.push(format!(
                "--nodes {text}: write a number from 1 to {MAX_COUNT}, or a range such as 2:8{note}"
            ));
            1..=1
        }
    }
}

fn parse_count(
    option: &str,
    text: Option<&str>,
    min: u32,
    problems: &mut Vec<String>,
) -> Option<u32> {
    let text = text?;
    let number = text.parse().ok().filter(|number| (min..=MAX_COUNT).contains(number));
    if number.is_none() {
        let words = match option {
            "--gpus" if text.contains(char::is_alphabetic) && text.contains(char::is_numeric) => {
                "; --gpu-model selects the model, as in --gpus 1 --gpu-model A100"
            }
            "--gpus" => ", or a fraction of one GPU, such as 0.5",
            _ => ", or gpu, cpu or auto",
        };
        problems.push(format!("{option} {text}: write a number from {min} to {MAX_COUNT}{words}"));
    }
    number
}

fn cores(text: &str, problems: &mut Vec<String>) -> Option<String> {
    let amount = text.parse::<Quantity>().ok().and_then(Quantity::millis);
    if amount.is_none_or(|amount| amount == 0) {
        problems.push(format!("--cpus {text}: write a number of cores, such as 4 or 0.5"));
        return None;
    }
    Some(text.to_owned())
}

fn memory(text: &str, problems: &mut Vec<String>) -> Option<String> {
    bytes::read("--memory", text, Units::Binary, problems)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the size for some flags on nodes with these GPU counts and 8 cores, or the problems.
    fn size(options: &[(&str, &str)], gpus: &[u64]) -> Result<Size, String> {
        let mut flags = Program::default();
        for (option, value) in options {
            let field = match *option {
                "nodes" => &mut flags.nodes,
                "nproc" => &mut flags.nproc_per_node,
                "gpus" => &mut flags.gpus,
                "cpus" => &mut flags.cpus,
                _ => &mut flags.memory,
            };
            *field = Some((*value).to_owned());
        }
        let cluster_nodes: Vec<Node> =
            gpus.iter().map(|gpus| Node { gpus: *gpus, cores: 8 }).collect();
        let mut problems = Vec::new();
        let size = Size::read(&flags, &cluster_nodes, true, &mut problems);
        if problems.is_empty() { Ok(size) } else { Err(problems.join("\n")) }
    }

    #[test]
    fn processes_follow_the_gpus() {
        for (options, gpus, expected) in [
            (&[][..], &[0][..], (1, 1, 0)),
            (&[], &[4], (1, 4, 4)),
            (&[], &[], (1, 1, 0)),
            (&[("nodes", "2")], &[8, 4, 0], (2, 4, 4)),
            (&[("nodes", "2:8")], &[8, 4, 0], (8, 4, 4)),
            (&[("nodes", "3")], &[2], (3, 2, 2)),
            (&[("nproc", "2")], &[4], (1, 2, 2)),
            (&[("nproc", "2")], &[0], (1, 2, 0)),
            (&[("nproc", "8"), ("gpus", "0")], &[4], (1, 8, 0)),
            (&[("nproc", "1"), ("gpus", "4")], &[4], (1, 1, 4)),
            (&[("gpus", "2")], &[4], (1, 2, 2)),
            (&[("gpus", "0.5")], &[4], (1, 1, 1)),
            (&[("nproc", "gpu")], &[4], (1, 4, 4)),
            (&[("nproc", "auto")], &[4], (1, 4, 4)),
            (&[("nproc", "auto")], &[0], (1, 8, 0)),
            (&[("nproc", "cpu"), ("cpus", "3")], &[0], (1, 3, 0)),
        ] {
            let found = size(options, gpus).map(|size| (size.nodes, size.processes, size.gpus));
            assert_eq!(found, Ok(expected), "{options:?} on {gpus:?}");
        }
    }

    #[test]
    fn all_problems_are_reported_at_once() {
        let options = [("nodes", "0"), ("nproc", "x"), ("memory", "16"), ("cpus", "-1")];
        assert_eq!(
            size(&options, &[0]).unwrap_err(),
            "--nodes 0: write a number from 1 to 4096, or a range such as 2:8\n\
             --nproc-per-node x: write a number from 1 to 4096, or gpu, cpu or auto\n\
             --cpus -1: write a number of cores, such as 4 or 0.5\n\
             --memory 16: write a number with its unit, such as 16G or 500M"
        );

        for (options, gpus, expected) in [
            (
                &[("nproc", "8")][..],
                &[2][..],
                "--nproc-per-node 8: no node has more than 2 GPUs; ask for 2 or fewer, or train on \
                 the cores with --gpus 0",
            ),
            (
                &[("nproc", "8"), ("gpus", "2")],
                &[4],
                "--nproc-per-node 8: --gpus 2 allows at most 2 processes; ask for 2 or fewer, or \
                 train on the cores with --gpus 0",
            ),
            (
                &[("nproc", "gpu")],
                &[0],
                "--nproc-per-node gpu: no node has a GPU; give a number to train on its cores",
            ),
            (
                &[("gpus", "1")],
                &[0],
                "--gpus 1: no node has a GPU; use --gpus 0 to train on the cores",
            ),
            (
                &[("gpus", "3"), ("nodes", "2")],
                &[4, 2],
                "--gpus 3: there are not 2 nodes with more than 2 GPUs; ask for 2 or fewer",
            ),
        ] {
            assert_eq!(size(options, gpus).unwrap_err(), expected);
        }
    }

    #[test]
    fn sizes_of_memory_have_units() {
        for (text, expected) in [("16G", "16Gi"), ("1.5gb", "1.5Gi"), ("500MiB", "500Mi")] {
            assert_eq!(size(&[("memory", text)], &[0]).unwrap().memory.as_deref(), Some(expected));
        }
    }
}
