//! Enables warm starts for the trials of Katib's `tune()`, preloading the modules that their
//! function imports.

use std::collections::BTreeSet;

use muster_model::PodSpec;
use muster_model::annotations::WARM;

/// The files to which the SDK's shell script writes the function.
const FUNCTION_FILES: [&str; 2] = ["/ephemeral_script.py", "/ephemeral_objective.py"];
/// Packages that are slow to import and known to work after a fork.
const PRELOADED_PACKAGES: [&str; 7] =
    ["kubeflow", "numpy", "pandas", "scipy", "sklearn", "torch", "torchvision"];

pub(super) fn enable_by_default(pod: &mut PodSpec) {
    if let Some(modules) = pod.main_container().args.iter().find_map(|script| modules(script)) {
        pod.annotations.entry(WARM.into()).or_insert(modules);
    }
}

fn modules(script: &str) -> Option<String> {
    // Variables that the function sets may be meant to affect its imports, and pip may install
    // other versions.
    let needs_fresh = ["environ", "putenv", "pip install"].iter().any(|word| script.contains(word));
    if needs_fresh || !FUNCTION_FILES.iter().any(|name| script.contains(name)) {
        return None;
    }
    let imports = script
        .lines()
        .map(str::trim)
        .filter_map(|line| line.strip_prefix("import ").or(line.strip_prefix("from ")));
    let names = imports.filter_map(|rest| rest.split([' ', ',', ';']).next());
    let mut names: BTreeSet<&str> = names
        .filter(|name| name.split('.').next().is_some_and(|top| PRELOADED_PACKAGES.contains(&top)))
        .collect();
    if names.iter().any(|name| name.starts_with("torch")) {
        // Optimizers import this module on first use.
        names.insert("torch._dynamo");
    }
    (!names.is_empty()).then(|| Vec::from_iter(names).join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heavy_imports_of_a_function_are_found() {
        let script =
            |body: &str| format!("def f(p):\n{body}\npython \"$path/ephemeral_script.py\"");
        let body =
            "  import time\n  import torch.nn as nn\n  from sklearn.svm import SVC\n  import jax";
        assert_eq!(modules(&script(body)).unwrap(), "sklearn.svm, torch._dynamo, torch.nn");
        assert_eq!(modules(body), None);
        assert_eq!(modules(&script("  import time")), None);
        assert_eq!(modules(&script("  os.environ['OMP_NUM_THREADS'] = '1'\n  import numpy")), None);
    }
}
