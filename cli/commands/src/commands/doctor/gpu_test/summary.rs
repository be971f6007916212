//! A summary of the test that its owner can publish, because it names nothing of the cluster.
//!
//! It is built from constants, versions and the models of the GPUs, and quotes no message or log.

use std::collections::BTreeSet;

use super::comparison::Comparison;
use super::job::Run;
use super::layout::Layout;
use super::records::Record;
use super::steps::Step;

/// Returns the summary as Markdown.
pub(super) fn render(
    layout: &Layout,
    reference: &Run,
    steps: &[Step],
    comparisons: &[Comparison],
) -> String {
    let Layout { backend, nodes, ranks_per_node, .. } = layout;
    let version = env!("CARGO_PKG_VERSION");
    let mut lines = vec![format!(
        "- Muster {version}, backend {backend:?}, nodes: {nodes}, ranks per node: {ranks_per_node}"
    )];
    let software = reference.output.records.iter().filter_map(describe_software);
    lines.extend(software.collect::<BTreeSet<_>>());

    let steps = steps.iter().map(|step| format!("{} {:?}", step.name, step.verdict.status));
    lines.push(format!("- Steps: {}", steps.collect::<Vec<_>>().join(", ")));
    if !comparisons.is_empty() {
        lines.push("- Compared with the simulation:".to_owned());
    }
    for Comparison { check, simulation, result, remark } in comparisons {
        let remark = remark.map(|remark| format!(": {remark}")).unwrap_or_default();
        lines.push(format!("  - {check} {result:?} ({simulation}){remark}"));
    }
    lines.join("\n")
}

fn describe_software(record: &Record) -> Option<String> {
    match record {
        Record::Started(start) => {
            Some(format!("- torch {}, Linux {}", version(&start.torch), version(&start.kernel)))
        }
        Record::Device { model, cuda, nccl, driver, .. } => {
            let driver = driver.as_deref().map_or(UNKNOWN, version);
            Some(format!("- {model}, driver {driver}, CUDA {cuda}, NCCL {nccl}"))
        }
        _ => None,
    }
}

const UNKNOWN: &str = "unknown";

/// Returns the first number with dots in a text. The rest may name a company or a build machine.
fn version(text: &str) -> &str {
    let numbers = text.split(|it: char| !it.is_ascii_digit() && it != '.');
    numbers.map(|it| it.trim_matches('.')).find(|it| it.contains('.')).unwrap_or(UNKNOWN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_has_no_names() {
        for (text, expected) in [
            ("5.15.0-91-acme", "5.15.0"),
            ("2.11.0a0+acme.1", "2.11.0"),
            ("NVRM version: NVIDIA UNIX x86_64 Kernel Module  550.54.15  (ada@b1)", "550.54.15"),
            ("custom", UNKNOWN),
        ] {
            assert_eq!(version(text), expected);
        }
    }
}
