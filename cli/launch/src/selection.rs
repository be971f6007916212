//! `--node-selector` and `--gpu-model`: the nodes that a training may use.

use std::collections::{BTreeMap, BTreeSet};

use muster_model::annotations::GPU_MODEL;
use muster_model::{
    GpuVendor, LabelChange, ObjectMeta, has_node_label, is_label_value, names_gpu_model,
    node_label_values, selects_gpu_product,
};
use serde_json::{Value, json};

use crate::nodes::{LabelledNode, Node};
use crate::options::Program;
use crate::scheduling::KnownNames;

/// The requirements on the nodes of a training.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Selection {
    labels: BTreeMap<String, String>,
    /// The product names of today's nodes that `--gpu-model` accepts; any if empty.
    gpu_models: BTreeSet<String>,
    /// The value of the annotation, if the coordinator has named its models.
    model_annotation: Option<String>,
    /// Whose GPUs the training requests: AMD's if the selected nodes have no others.
    pub(crate) gpu_vendor: GpuVendor,
}

impl Selection {
    /// Parses the flags. They are checked against `nodes` if the labels of those are known, and
    /// otherwise against the GPU models that the coordinator has named.
    pub(crate) fn read(
        flags: &Program,
        nodes: &[LabelledNode],
        cluster: &KnownNames,
        problems: &mut Vec<String>,
    ) -> Self {
        let are_labels_known = nodes.iter().any(|node| !node.labels.is_empty());
        let values_of = |key: &str| -> BTreeSet<String> {
            nodes.iter().flat_map(|node| node_label_values(&node.labels, key)).cloned().collect()
        };

        let mut selection = Self { gpu_vendor: cluster.gpu_vendor, ..Self::default() };
        for text in &flags.node_selector {
            let Some((key, value)) = text.split_once('=') else {
                problems.push(format!("--node-selector {text}: write KEY=VALUE"));
                continue;
            };
            let known = values_of(key);
            if let Err(error) = LabelChange::new(key, Some(value.to_owned())) {
                problems.push(format!("--node-selector {text}: {error}"));
            } else if are_labels_known && !known.contains(value) {
                let known = describe(&known);
                problems
                    .push(format!("--node-selector {text}: no ready node has this label{known}"));
            } else if selection.labels.insert(key.into(), value.into()).is_some_and(|v| v != value)
            {
                problems.push(format!("--node-selector {text}: {key} can have only one value"));
            }
        }

        let mut known: BTreeSet<String> = nodes.iter().filter_map(model_of).cloned().collect();
        known.extend(cluster.gpu_models.iter().flat_map(BTreeMap::keys).cloned());
        let are_models_known = are_labels_known || cluster.gpu_models.is_some();
        let mut annotated = Vec::new();
        for model in &flags.gpu_model {
            let mut matching = known.clone();
            matching.retain(|product| names_gpu_model(model, product));
            if matching.iter().any(|product| selects_gpu_product(model, product)) {
                matching.retain(|product| selects_gpu_product(model, product));
                annotated.push(model.clone());
            } else {
                // The nodes have this model only as MIG slices, which need their own names.
                annotated.extend(matching.iter().cloned());
            }

            if !matching.is_empty() {
                selection.gpu_models.extend(matching);
            } else if !are_models_known && !model.is_empty() && is_label_value(model) {
                selection.gpu_models.insert(model.clone());
            } else {
                let known = describe(&known);
                problems.push(format!("--gpu-model {model}: no ready node has such a GPU{known}"));
            }
        }

        if cluster.gpu_models.is_some() && !annotated.is_empty() {
            selection.model_annotation = Some(annotated.join(","));
        }

        let has_gpus_of = |vendor: GpuVendor| {
            let mut selected = nodes.iter().filter(|node| selection.selects(node));
            selected.any(|node| node.gpu_vendor == vendor && node.size.gpus > 0)
        };
        let is_amd = |model: &String| {
            cluster.gpu_models.as_ref().and_then(|all| all.get(model)) == Some(&GpuVendor::Amd)
        };
        if selection.labels.contains_key(GpuVendor::Amd.model_label())
            || !selection.gpu_models.is_empty() && selection.gpu_models.iter().all(is_amd)
            || has_gpus_of(GpuVendor::Amd) && !has_gpus_of(GpuVendor::Nvidia)
        {
            selection.gpu_vendor = GpuVendor::Amd;
        }

        if are_labels_known && selection.sizes(nodes).is_empty() {
            problems.push(
                "no ready node satisfies all of --node-selector and --gpu-model; `muster get nodes \
                 -o yaml` shows their labels"
                    .to_owned(),
            );
        }

        selection
    }

    /// Returns the sizes of the selected nodes, the largest first. GPUs of another vendor do not
    /// count.
    pub(crate) fn sizes(&self, nodes: &[LabelledNode]) -> Vec<Node> {
        let mut sizes = Vec::new();
        for node in nodes.iter().filter(|node| self.selects(node)) {
            let gpus = if node.gpu_vendor == self.gpu_vendor { node.size.gpus } else { 0 };
            sizes.push(Node { gpus, ..node.size });
        }
        sizes.sort_by_key(|size| std::cmp::Reverse(*size));
        sizes
    }

    /// Returns a refusal if faults leave too few nodes with a GPU. The training would otherwise run
    /// on the cores without a word.
    pub(crate) fn gpu_fault(&self, flags: &Program, nodes: &[LabelledNode]) -> Option<String> {
        let minimum = flags.nodes.as_deref().and_then(|text| text.split([':', '-']).next());
        let needed: usize = minimum.and_then(|text| text.parse().ok()).unwrap_or(1);
        let with_gpus = self.sizes(nodes).iter().filter(|node| node.gpus > 0).count();
        if flags.gpus.as_deref() == Some("0") || with_gpus >= needed {
            return None;
        }

        let mut without_gpus =
            nodes.iter().filter(|node| self.selects(node) && node.size.gpus == 0);
        let fault = without_gpus.find_map(|node| node.gpu_fault.as_deref())?;
        Some(format!(
            "the GPUs cannot be used on {}. To train on the cores, use --gpus 0",
            fault.trim_end_matches('.')
        ))
    }

    /// Whether the GPUs of the first selected node, which has the most, are MIG slices.
    pub(crate) fn has_slices(&self, nodes: &[LabelledNode]) -> bool {
        let first =
            nodes.iter().find(|node| self.selects(node) && node.gpu_vendor == self.gpu_vendor);
        let model = first.and_then(model_of);
        model.is_some_and(|model| names_gpu_model("MIG", model))
    }

    fn selects(&self, node: &LabelledNode) -> bool {
        let model = model_of(node);
        self.labels.iter().all(|(key, value)| has_node_label(&node.labels, key, value))
            && (self.gpu_models.is_empty()
                || model.is_some_and(|model| self.gpu_models.contains(model)))
    }

    /// Adds the requirements to a pod template.
    pub(crate) fn add_to(&self, template: &mut Value) {
        if !self.labels.is_empty() {
            template["spec"]["nodeSelector"] = json!(self.labels);
        }
        if let Some(models) = &self.model_annotation {
            template.set_annotation(GPU_MODEL, json!(models));
        } else if !self.gpu_models.is_empty() {
            // Without a coordinator to ask, as in a dry run, the flags are taken as exact labels.
            let label = self.gpu_vendor.model_label();
            let rule = json!({"key": label, "operator": "In", "values": self.gpu_models});
            let affinity = &mut template["spec"]["affinity"]["nodeAffinity"];
            affinity["requiredDuringSchedulingIgnoredDuringExecution"] =
                json!({"nodeSelectorTerms": [{"matchExpressions": [rule]}]});
        }
    }
}

fn model_of(node: &LabelledNode) -> Option<&String> {
    node.labels.get(node.gpu_vendor.model_label())
}

fn describe(values: &BTreeSet<String>) -> String {
    let values: Vec<&str> = values.iter().map(String::as_str).collect();
    if values.is_empty() { String::new() } else { format!("; nodes have {}", values.join(", ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GPU_MODEL_LABEL: &str = "nvidia.com/gpu.product";

    /// Returns the GPU counts of the selected nodes, or the problems.
    fn select(labels: &[&str], models: &[&str]) -> Result<Vec<u64>, String> {
        let node = |gpus, model: &str, zone: &str| LabelledNode {
            size: Node { gpus, cores: 8 },
            gpu_vendor: GpuVendor::Nvidia,
            gpu_fault: None,
            labels: [(GPU_MODEL_LABEL.into(), model.into()), ("zone".into(), zone.into())].into(),
        };
        let nodes = [
            node(8, "NVIDIA-A100-SXM4-80GB", "a"),
            node(4, "NVIDIA-A100-PCIE-40GB", "b"),
            node(1, "NVIDIA-A10", "b"),
        ];
        let owned = |words: &[&str]| words.iter().map(ToString::to_string).collect();
        let flags = Program {
            node_selector: owned(labels),
            gpu_model: owned(models),
            ..Program::default()
        };
        let mut problems = Vec::new();
        let sizes =
            Selection::read(&flags, &nodes, &KnownNames::default(), &mut problems).sizes(&nodes);
        if problems.is_empty() {
            Ok(sizes.iter().map(|node| node.gpus).collect())
        } else {
            Err(problems.join("\n"))
        }
    }

    #[test]
    fn nodes_are_selected_by_label_and_by_whole_words_of_their_gpu_model() {
        assert_eq!(select(&[], &[]), Ok(vec![8, 4, 1]));
        assert_eq!(select(&[], &["a100"]), Ok(vec![8, 4]));
        assert_eq!(select(&[], &["A10"]), Ok(vec![1]));
        assert_eq!(select(&[], &["A10", "a100 sxm4"]), Ok(vec![8, 1]));
        assert_eq!(select(&["zone=b"], &["A100"]), Ok(vec![4]));
    }

    #[test]
    fn a_user_who_cannot_list_nodes_gets_the_models_that_the_coordinator_names() {
        let models = [("NVIDIA-H100-80GB", GpuVendor::Nvidia), ("AMD_MI300X", GpuVendor::Amd)];
        let gpu_models = Some(models.map(|(name, vendor)| (name.to_owned(), vendor)).into());
        let cluster = KnownNames { gpu_models, ..KnownNames::default() };
        let mut problems = Vec::new();
        let mut read = |model: &str| {
            let flags = Program { gpu_model: vec![model.to_owned()], ..Program::default() };
            Selection::read(&flags, &[], &cluster, &mut problems)
        };

        assert_eq!(read("h100").gpu_models, ["NVIDIA-H100-80GB".to_owned()].into());
        assert_eq!(read("mi300x").gpu_vendor, GpuVendor::Amd);
        read("B200");
        assert_eq!(problems.len(), 1, "{problems:?}");
        assert!(problems[0].ends_with("nodes have AMD_MI300X, NVIDIA-H100-80GB"), "{problems:?}");
    }

    #[test]
    fn the_coordinator_gets_the_short_name_of_a_model() {
        let gpu_models = Some([("NVIDIA-H100-80GB".to_owned(), GpuVendor::Nvidia)].into());
        let cluster = KnownNames { gpu_models, ..KnownNames::default() };
        let flags = Program { gpu_model: vec!["h100".to_owned()], ..Program::default() };
        let mut template = json!({});
        Selection::read(&flags, &[], &cluster, &mut Vec::new()).add_to(&mut template);
        assert_eq!(template, json!({"metadata": {"annotations": {GPU_MODEL: "h100"}}}));
    }

    #[test]
    fn the_name_of_a_card_selects_slices_only_if_no_node_has_whole_cards() {
        let read = |products: &[&str]| {
            let products = products.iter().map(|name| ((*name).to_owned(), GpuVendor::Nvidia));
            let gpu_models = Some(products.collect());
            let cluster = KnownNames { gpu_models, ..KnownNames::default() };
            let flags = Program { gpu_model: vec!["H200".to_owned()], ..Program::default() };
            Selection::read(&flags, &[], &cluster, &mut Vec::new())
        };
        let slice = "NVIDIA-H200-MIG-1g.18gb";

        let cards = read(&["NVIDIA-H200", slice]);
        assert_eq!(cards.gpu_models, ["NVIDIA-H200".to_owned()].into());
        assert_eq!(cards.model_annotation.as_deref(), Some("H200"));
        assert_eq!(read(&[slice]).model_annotation.as_deref(), Some(slice));
    }

    #[test]
    fn a_run_is_refused_only_if_a_fault_leaves_too_few_nodes_with_gpus() {
        let node = |gpus, fault: Option<&str>| LabelledNode {
            size: Node { gpus, cores: 8 },
            gpu_vendor: GpuVendor::Nvidia,
            labels: [].into(),
            gpu_fault: fault.map(Into::into),
        };
        let is_refused = |nodes: &[LabelledNode], count: &str, gpus: Option<&str>| {
            let flags = Program {
                nodes: Some(count.into()),
                gpus: gpus.map(Into::into),
                ..Program::default()
            };
            Selection::read(&flags, nodes, &KnownNames::default(), &mut Vec::new())
                .gpu_fault(&flags, nodes)
                .is_some()
        };

        let nodes = [node(7, Some("node a: XID 48")), node(0, Some("node b: XID 79"))];
        assert!(is_refused(&nodes, "2", None));
        assert!(!is_refused(&nodes, "2", Some("0")));
        assert!(!is_refused(&nodes, "1:2", None));
        assert!(!is_refused(&[node(7, Some("node a: XID 48")), node(0, None)], "2", None));
    }

    #[test]
    fn a_selection_that_no_node_satisfies_is_refused() {
        assert!(select(&["zone=c"], &[]).unwrap_err().ends_with("nodes have a, b"));
        assert!(select(&["zone"], &[]).unwrap_err().ends_with("write KEY=VALUE"));
        assert!(select(&["zone=a", "zone=b"], &[]).unwrap_err().contains("only one value"));
        assert!(select(&[], &["H100"]).unwrap_err().contains("nodes have NVIDIA-A10, "));
        assert!(select(&["zone=a"], &["A10"]).unwrap_err().contains("satisfies all"));
    }

    #[test]
    fn amd_gpus_are_requested_only_if_the_selected_nodes_have_no_others() {
        let node = |gpu_vendor: GpuVendor, gpus, model: &str| LabelledNode {
            size: Node { gpus, cores: 8 },
            gpu_vendor,
            labels: [(gpu_vendor.model_label().into(), model.into())].into(),
            gpu_fault: None,
        };
        let nodes =
            [node(GpuVendor::Amd, 8, "AMD_Instinct_MI300X"), node(GpuVendor::Nvidia, 4, "H200")];
        let choose = |nodes: &[LabelledNode], models: &[&str]| {
            let gpu_model = models.iter().map(|model| (*model).to_owned()).collect();
            let flags = Program { gpu_model, ..Program::default() };
            let selection = Selection::read(&flags, nodes, &KnownNames::default(), &mut Vec::new());
            let gpus: Vec<u64> = selection.sizes(nodes).iter().map(|size| size.gpus).collect();
            (selection.gpu_vendor, gpus)
        };

        assert_eq!(choose(&nodes, &[]), (GpuVendor::Nvidia, vec![4, 0]));
        assert_eq!(choose(&nodes, &["mi300x"]), (GpuVendor::Amd, vec![8]));
        assert_eq!(choose(&nodes[..1], &[]), (GpuVendor::Amd, vec![8]));
    }
}
