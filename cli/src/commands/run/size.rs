//! How large a training is: nodes, and on each of them processes, GPUs, cores and memory.

use std::ops::RangeInclusive;

use muster_model::Quantity;

use super::nodes::Node;
use crate::args::Program;

/// The most replicas or processes that a person means.
const MOST: u32 = 4096;

/// The size of a training.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Size {
    pub(super) nodes: u32,
    /// The fewest nodes that it runs on.
    pub(super) least_nodes: u32,
    /// On each node, like all that follows.
    pub(super) processes: u32,
    pub(super) gpus: u64,
    pub(super) cpus: Option<String>,
    pub(super) memory: Option<String>,
}

impl Size {
    /// Reads the options. What they leave open follows from `there`, the nodes that take jobs, those with most GPUs first;
    /// nothing is checked against them if there are none. `per_gpu`: the program is started once for each GPU by default.
    pub(super) fn read(
        asked: &Program,
        there: &[Node],
        per_gpu: bool,
        wrong: &mut Vec<String>,
    ) -> Self {
        let (nodes, most_nodes) =
            node_range(asked.nodes.as_deref().unwrap_or("1"), wrong).into_inner();
        // So many nodes have at least as much as this one.
        let place = usize::try_from(nodes).unwrap_or(usize::MAX).min(there.len());
        let node = place.checked_sub(1).and_then(|place| there.get(place)).copied();
        let given = count("--gpus", asked.gpus.as_deref(), 0, wrong).map(u64::from);
        let most = node.map_or(u64::MAX, |node| node.gpus);
        if let Some(gpus) = given.filter(|gpus| *gpus > most) {
            let advice = match most {
                0 => "leave it out to train on the cores".to_owned(),
                most => format!("ask for {most} or fewer"),
            };
            wrong.push(format!("--gpus {gpus}: {}; {advice}", has(most, nodes)));
        }
        let free = given.or(node.map(|node| node.gpus)).unwrap_or(0);
        let processes = processes(&Wish { asked, node, free, per_gpu, nodes }, wrong);
        // A number of processes leaves the other GPUs to other jobs.
        let is_number =
            asked.nproc_per_node.as_deref().is_some_and(|text| text.parse::<u32>().is_ok());
        let gpus = match given {
            None if is_number => free.min(u64::from(processes)),
            _ => free,
        };
        let cpus = asked.cpus.as_deref().and_then(|text| cores(text, wrong));
        let memory = asked.memory.as_deref().and_then(|text| memory(text, wrong));
        Self { nodes: most_nodes, least_nodes: nodes, processes, gpus, cpus, memory }
    }
}

/// What the number of processes depends on.
struct Wish<'a> {
    asked: &'a Program,
    node: Option<Node>,
    /// The GPUs that the processes of a node share.
    free: u64,
    per_gpu: bool,
    nodes: u32,
}

fn processes(wish: &Wish<'_>, wrong: &mut Vec<String>) -> u32 {
    let gpus = u32::try_from(wish.free).unwrap_or(MOST);
    let cores = wish.asked.cpus.as_deref().and_then(|text| text.parse().ok());
    let cores = cores.or(wish.node.and_then(|node| u32::try_from(node.cores).ok())).unwrap_or(1);
    match wish.asked.nproc_per_node.as_deref() {
        None if wish.per_gpu => gpus.max(1),
        None => 1,
        Some("auto") if gpus > 0 => gpus,
        Some("auto" | "cpu") => cores.max(1),
        Some("gpu") if gpus > 0 => gpus,
        Some("gpu") => {
            let has = has(0, wish.nodes);
            wrong.push(format!("--nproc-per-node gpu: {has}; give a number to train on its cores"));
            1
        }
        text => {
            let number = count("--nproc-per-node", text, 1, wrong).unwrap_or(1);
            // A number of processes on a machine without GPUs trains on its cores.
            if gpus > 0 && number > gpus {
                let has = match &wish.asked.gpus {
                    Some(_) => format!("--gpus {gpus} is one for each of {gpus}"),
                    None => has(wish.free, wish.nodes),
                };
                wrong.push(format!(
                    "--nproc-per-node {number}: {has}; ask for {gpus} or fewer, or train on the cores with --gpus 0"
                ));
            }
            number
        }
    }
}

fn has(gpus: u64, nodes: u32) -> String {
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

/// A number, or a range as torchrun and Slurm write it.
fn node_range(text: &str, wrong: &mut Vec<String>) -> RangeInclusive<u32> {
    let (least, most) = text.split_once([':', '-']).unwrap_or((text, text));
    match (least.parse(), most.parse()) {
        (Ok(least @ 1..), Ok(most @ ..=MOST)) if least <= most => least..=most,
        _ => {
            wrong.push(format!(
                "--nodes {text}: write a number from 1 to {MOST}, or a range such as 2:8"
            ));
            1..=1
        }
    }
}

fn count(option: &str, text: Option<&str>, least: u32, wrong: &mut Vec<String>) -> Option<u32> {
    let text = text?;
    let number = text.parse().ok().filter(|number| (least..=MOST).contains(number));
    if number.is_none() {
        let words = if option == "--nproc-per-node" { ", or gpu, cpu or auto" } else { "" };
        wrong.push(format!("{option} {text}: write a number from {least} to {MOST}{words}"));
    }
    number
}

fn cores(text: &str, wrong: &mut Vec<String>) -> Option<String> {
    let amount = text.parse::<Quantity>().ok().and_then(Quantity::millis);
    if amount.is_none_or(|amount| amount == 0) {
        wrong.push(format!("--cpus {text}: write a number of cores, such as 4 or 0.5"));
        return None;
    }
    Some(text.to_owned())
}

/// A size in the units of Slurm and Docker, G or GB for 2^30 bytes, as a manifest writes it.
fn memory(text: &str, wrong: &mut Vec<String>) -> Option<String> {
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(end);
    let unit = unit.to_ascii_uppercase();
    let unit = unit.trim_end_matches('B').trim_end_matches('I');
    let is_size = number.parse::<f64>().is_ok_and(|number| number > 0.0);
    match unit {
        "K" | "M" | "G" | "T" if is_size => Some(format!("{number}{unit}i")),
        _ => {
            wrong.push(format!(
                "--memory {text}: write a number with its unit, such as 16G or 500M"
            ));
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The size for some options, on nodes with so many GPUs and 8 cores, or what is wrong.
    fn size(options: &[(&str, &str)], gpus: &[u64]) -> Result<Size, String> {
        let mut asked = Program::default();
        for (option, value) in options {
            let field = match *option {
                "nodes" => &mut asked.nodes,
                "nproc" => &mut asked.nproc_per_node,
                "gpus" => &mut asked.gpus,
                "cpus" => &mut asked.cpus,
                _ => &mut asked.memory,
            };
            *field = Some((*value).to_owned());
        }
        let there: Vec<Node> = gpus.iter().map(|gpus| Node { gpus: *gpus, cores: 8 }).collect();
        let mut wrong = Vec::new();
        let size = Size::read(&asked, &there, true, &mut wrong);
        if wrong.is_empty() { Ok(size) } else { Err(wrong.join("\n")) }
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
    fn what_cannot_be_is_told_at_once() {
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
                "--nproc-per-node 8: no node has more than 2 GPUs; ask for 2 or fewer, or train on the cores with --gpus 0",
            ),
            (
                &[("nproc", "8"), ("gpus", "2")],
                &[4],
                "--nproc-per-node 8: --gpus 2 is one for each of 2; ask for 2 or fewer, or train on the cores with --gpus 0",
            ),
            (
                &[("nproc", "gpu")],
                &[0],
                "--nproc-per-node gpu: no node has a GPU; give a number to train on its cores",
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
