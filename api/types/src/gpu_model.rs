//! Matches the short names of GPU models, such as `H100`, against the labels of nodes.

use std::collections::BTreeMap;

use crate::resources::GpuVendor;

/// Whether `model` is a sequence of whole words of a product name, so that A10 does not select an
/// A100.
pub fn names_gpu_model(model: &str, product: &str) -> bool {
    let words = |text: &str| format!("-{}-", text.to_ascii_lowercase().replace([' ', '_'], "-"));
    words(product).contains(&words(model))
}

/// Whether a request for `model` may use a product. The product name of a MIG slice begins with
/// that of its card, so a slice is used only if `model` has the word MIG too.
pub fn selects_gpu_product(model: &str, product: &str) -> bool {
    let is_slice = |name: &str| names_gpu_model("MIG", name);
    names_gpu_model(model, product) && is_slice(model) == is_slice(product)
}

/// Whether the labels of a node or a flavor name a product of one of these models.
pub fn has_gpu_model(labels: &BTreeMap<String, String>, models: &[String]) -> bool {
    let mut products = GpuVendor::ALL.iter().filter_map(|vendor| labels.get(vendor.model_label()));
    products.any(|product| models.iter().any(|model| selects_gpu_product(model, product)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::annotations::GPU_MODEL;
    use crate::{NodeFacts, NodeName, Obstacle, PodSpec};

    fn obstacle(pod: &PodSpec, vendor: GpuVendor, product: &str) -> Option<Obstacle> {
        let name = NodeName::new("node").unwrap();
        let labels = BTreeMap::from([(vendor.model_label().to_owned(), product.to_owned())]);
        pod.node_rules().obstacle(NodeFacts { name: &name, labels: &labels, taints: &[] })
    }

    #[test]
    fn the_annotation_matches_whole_words_of_either_vendors_label() {
        let mut pod = PodSpec::default();
        pod.annotations.insert(GPU_MODEL.into(), "a10, h100 pcie,,MI300X".into());

        assert_eq!(obstacle(&pod, GpuVendor::Nvidia, "NVIDIA-A10"), None);
        assert_eq!(obstacle(&pod, GpuVendor::Nvidia, "NVIDIA-H100-PCIe"), None);
        assert_eq!(obstacle(&pod, GpuVendor::Amd, "AMD_Instinct_MI300X"), None);
        for product in ["NVIDIA-A100-SXM4-80GB", "NVIDIA-H100-80GB-HBM3", ""] {
            let message = obstacle(&pod, GpuVendor::Nvidia, product).unwrap().to_string();
            assert_eq!(message, "without the GPU model a10 or h100 pcie or MI300X");
        }
    }

    #[test]
    fn the_name_of_a_card_does_not_select_its_slices() {
        let accepts = |model: &str, product: &str| {
            let mut pod = PodSpec::default();
            pod.annotations.insert(GPU_MODEL.into(), model.into());
            obstacle(&pod, GpuVendor::Nvidia, product).is_none()
        };

        let slice = "NVIDIA-H200-MIG-1g.18gb";
        for model in ["H200", "NVIDIA-H200"] {
            assert!(accepts(model, "NVIDIA-H200") && !accepts(model, slice), "{model}");
        }
        for model in ["mig", "H200-MIG", "MIG 1g.18gb", slice] {
            assert!(accepts(model, slice) && !accepts(model, "NVIDIA-H200"), "{model}");
        }
    }

    #[test]
    fn a_node_selector_still_needs_the_exact_value() {
        let mut pod = PodSpec::default();
        pod.node_selector.insert(GpuVendor::Nvidia.model_label().into(), "H100".into());

        assert_eq!(obstacle(&pod, GpuVendor::Nvidia, "H100"), None);
        assert!(obstacle(&pod, GpuVendor::Nvidia, "NVIDIA-H100-PCIe").is_some());
    }
}
