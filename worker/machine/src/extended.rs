//! The resources besides GPUs that training manifests request: EFA adapters and huge pages.

use std::path::Path;

use muster_model::Resources;

use super::topology::{entries, is_efa, read_text};

/// The name that the device plug-in of AWS uses.
const EFA: &str = "vpc.amazonaws.com/efa";

/// The sizes of huge pages in KiB, and their resources.
const HUGE_PAGES: [(u64, &str); 2] = [(2 << 10, "hugepages-2Mi"), (1 << 20, "hugepages-1Gi")];

/// Returns the amounts that the machine has. They are counted, but not assigned to replicas.
pub(super) fn detect(sysfs: &Path) -> Resources {
    let mut adapters = entries(&sysfs.join("class/infiniband"));
    adapters.retain(|adapter| is_efa(adapter));
    let mut resources = Resources::new().with(EFA, adapters.len() as u64);

    for (kib, name) in HUGE_PAGES {
        let folder = sysfs.join(format!("kernel/mm/hugepages/hugepages-{kib}kB"));
        let pages = read_text(&folder, "nr_hugepages").and_then(|text| text.parse::<u64>().ok());
        resources = resources.with(name, pages.unwrap_or(0) * kib * 1024);
    }
    resources
}
