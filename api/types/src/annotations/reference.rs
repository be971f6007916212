//! Generates `docs/reference/annotations.md`.

use super::registry::{KEYS, Key, Scope};

const INTRODUCTION: &str = "\
# Annotations

<!-- Generated: cargo run -q -p muster-model --example annotations > docs/reference/annotations.md -->

Annotations with the prefix `muster.dev/` set what the Kubernetes and Kubeflow schemas have no field for.
Values are strings, so put numbers, `true` and `false` in quotes:

```yaml
template:
  metadata:
    annotations:
      muster.dev/warm: \"true\"
      muster.dev/packages: scikit-learn, pandas==2.2
```

Keywords may be in any case, and blanks around a value are ignored. `yes`, `on` and `1` mean `true`;
`no`, `off` and `0` mean `false`. Pods show their annotations in the spelling of the tables below.

An unknown `muster.dev/` key and a key in the wrong place get a warning when the object is submitted.
A value that cannot be used is an error, and so is an unknown key of a lighthouse.
";

/// The heading of each table, and the scopes whose keys it lists.
const SECTIONS: [(&str, &[Scope]); 14] = [
    ("On a pod template or a Pod", &[Scope::PodTemplate]),
    ("On a PyTorchJob or one of its pod templates", &[Scope::PyTorchJob]),
    ("On a job or an Experiment", &[Scope::Job]),
    ("On a job that the Kubernetes operator runs", &[Scope::KubernetesJob]),
    ("On an Experiment", &[Scope::Experiment]),
    ("On an InferenceService", &[Scope::InferenceService]),
    ("On a Namespace", &[Scope::Namespace]),
    ("On a PersistentVolumeClaim", &[Scope::Claim]),
    ("On a ClusterQueue", &[Scope::ClusterQueue]),
    ("On a LocalQueue", &[Scope::LocalQueue]),
    ("On a PriorityClass or a WorkloadPriorityClass", &[Scope::PriorityClass]),
    ("Set by Muster on pods", &[Scope::Replica]),
    ("Labels set by Muster on trials", &[Scope::TrialLabel]),
    ("Labels and taints of nodes", &[Scope::NodeLabel, Scope::NodeTaint]),
];

/// The reference of all keys, in Markdown.
pub fn reference() -> String {
    let mut page = INTRODUCTION.to_owned();
    for (heading, scopes) in SECTIONS {
        page +=
            &format!("\n## {heading}\n\n| key | value | default | effect |\n|---|---|---|---|\n");
        for key in KEYS.iter().filter(|key| scopes.contains(&key.scopes[0])) {
            let Key { name, value_type, default, description, .. } = key;
            page += &format!("| `{name}` | {value_type} | {default} | {description} |\n");
        }
    }
    page
}
