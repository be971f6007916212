//! The GPUs, cores and memory of a notebook, when it is created and when it is started again.

use clap::Args;
use muster_model::annotations::GPU_FRACTION;
use muster_model::{GpuVendor, ObjectMeta, Quantity, show_gpu_millis};
use serde_json::Value;

use crate::bytes::{self, Units};
use crate::options::Program;
use crate::size::Size;

/// The value of `--memory-limit` that removes the limit.
const NO_LIMIT: &str = "none";
/// No notebook runs in less memory, so the unit of a smaller size is missing or wrong.
const MIN_PLAUSIBLE_BYTES: u64 = 1 << 20;

/// The options for the size of a notebook.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub struct ResourceOptions {
    /// The number of GPUs, or a fraction of a shared GPU, such as 0.5. `start` keeps the previous
    /// value. [default: 0]
    #[arg(long, value_name = "N")]
    pub gpus: Option<String>,
    /// The CPU request, in cores. The notebook may use more if they are free. `start` keeps the
    /// previous value. [default: 500m]
    #[arg(long, value_name = "N")]
    pub cpus: Option<String>,
    /// The memory request, as in Kubernetes: 8Gi is binary, 8G is decimal, and 8 is bytes. `start`
    /// keeps the previous value. [default: 1Gi]
    #[arg(long, value_name = "SIZE")]
    pub memory: Option<String>,
    /// The memory limit, or `none`. A kernel that needs more is killed.
    #[arg(long, value_name = "SIZE")]
    pub memory_limit: Option<String>,
}

impl ResourceOptions {
    /// Returns a warning for each size that is valid, but too small to be meant.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for (option, text) in [("--memory", &self.memory), ("--memory-limit", &self.memory_limit)] {
            if let Some(text) = text
                && let Some(bytes) = text.parse::<Quantity>().ok().and_then(Quantity::units)
                && (1..MIN_PLAUSIBLE_BYTES).contains(&bytes)
            {
                warnings.push(format!(
                    "warning: {option} {text} is less than 1 MiB, because a plain number counts \
                     bytes and m means thousandths; write a size such as 8Gi or 500Mi"
                ));
            }
        }
        warnings
    }
}

/// Checked [`ResourceOptions`]. What they leave out stays as it is in a manifest.
#[derive(Debug, Clone)]
pub struct Resources {
    gpus: Option<Size>,
    vendor: GpuVendor,
    cpus: Option<String>,
    memory: Option<String>,
    memory_limit: Option<String>,
}

impl Resources {
    /// Parses the options, and adds their mistakes to `problems`. They are not checked against the
    /// nodes, because a notebook may wait for one.
    pub fn read(options: &ResourceOptions, vendor: GpuVendor, problems: &mut Vec<String>) -> Self {
        let gpus = options.gpus.as_ref().map(|gpus| {
            let flags = Program { gpus: Some(gpus.clone()), ..Program::default() };
            let size = Size::read(&flags, &[], false, problems);
            size.check_share(vendor, problems);
            size
        });
        if let Some(cpus) = options.cpus.as_ref().filter(|cpus| amount(cpus).is_none()) {
            problems.push(format!("--cpus {cpus}: write a number of cores, such as 4 or 0.5"));
        }

        let mut size = |option, text| bytes::read(option, text, Units::Kubernetes, problems);
        let memory = options.memory.as_deref().and_then(|text| size("--memory", text));
        let memory_limit = match options.memory_limit.as_deref() {
            Some(NO_LIMIT) => Some(NO_LIMIT.to_owned()),
            text => text.and_then(|text| size("--memory-limit", text)),
        };
        if let (Some(memory), Some(limit)) = (&memory, &memory_limit)
            && is_less(limit, memory)
        {
            problems.push(format!("--memory-limit {limit} is less than --memory {memory}"));
        }

        Self { gpus, vendor, cpus: options.cpus.clone(), memory, memory_limit }
    }

    pub(super) fn has_gpus(&self) -> bool {
        self.gpus.as_ref().is_some_and(|size| size.gpus > 0)
    }

    /// Writes the resources to the manifest of a notebook. A reservation and a limit that would
    /// contradict each other both get the value that was given.
    pub fn apply(&self, notebook: &mut Value) {
        if let Some(size) = &self.gpus {
            match size.gpu_share {
                Some(share) => notebook.set_annotation(GPU_FRACTION, show_gpu_millis(share.into())),
                None => drop(notebook.remove_annotation(GPU_FRACTION)),
            }
        }

        let resources = &mut notebook["spec"]["template"]["spec"]["containers"][0]["resources"];
        if let Some(size) = &self.gpus {
            // A notebook that has GPUs keeps their vendor.
            let names = [GpuVendor::Nvidia, GpuVendor::Amd].map(|vendor| vendor.resource().0);
            let held = names.iter().find(|name| !get(resources, "limits", name).is_empty());
            let wanted = held.cloned().unwrap_or_else(|| self.vendor.resource().0);
            for name in &names {
                remove(resources, "requests", name);
                remove(resources, "limits", name);
            }
            if size.gpus > 0 && size.gpu_share.is_none() {
                resources["limits"][wanted] = size.gpus.into();
            }
        }

        for (name, request) in [("cpu", &self.cpus), ("memory", &self.memory)] {
            let Some(request) = request else { continue };
            resources["requests"][name] = request.as_str().into();
            if is_less(&get(resources, "limits", name), request) {
                resources["limits"][name] = request.as_str().into();
            }
        }

        match self.memory_limit.as_deref() {
            None => {}
            Some(NO_LIMIT) => remove(resources, "limits", "memory"),
            Some(limit) => {
                resources["limits"]["memory"] = limit.into();
                if is_less(limit, &get(resources, "requests", "memory")) {
                    resources["requests"]["memory"] = limit.into();
                }
            }
        }
    }
}

fn amount(text: &str) -> Option<u64> {
    text.parse::<Quantity>().ok()?.millis()
}

/// Whether both are quantities, and the first is the smaller one.
fn is_less(first: &str, second: &str) -> bool {
    amount(first).zip(amount(second)).is_some_and(|(first, second)| first < second)
}

/// Returns the text of a quantity, which is empty if there is none.
fn get(resources: &Value, map: &str, name: &str) -> String {
    match &resources[map][name] {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        number => number.to_string(),
    }
}

fn remove(parent: &mut Value, map: &str, key: &str) {
    if let Some(Value::Object(entries)) = parent.get_mut(map) {
        entries.shift_remove(key);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn notebook(resources: Value) -> Value {
        let containers = json!([{"resources": resources}]);
        json!({"metadata": {}, "spec": {"template": {"spec": {"containers": containers}}}})
    }

    fn resize(notebook: &mut Value, options: &ResourceOptions) {
        let mut problems = Vec::new();
        Resources::read(options, GpuVendor::Nvidia, &mut problems).apply(notebook);
        assert_eq!(problems, Vec::<String>::new());
    }

    #[test]
    fn only_the_given_resources_change_and_limits_follow() {
        let mut manifest = notebook(json!({
            "requests": {"cpu": "1", "memory": "4Gi"},
            "limits": {"cpu": 2, "amd.com/gpu": 1},
        }));
        let options = ResourceOptions {
            gpus: Some("4".into()),
            cpus: Some("8".into()),
            memory: None,
            memory_limit: Some("2GB".into()),
        };

        resize(&mut manifest, &options);

        let expected = notebook(json!({
            "requests": {"cpu": "8", "memory": "2Gi"},
            "limits": {"cpu": "8", "amd.com/gpu": 4, "memory": "2Gi"},
        }));
        assert_eq!(manifest, expected);
    }

    #[test]
    fn a_share_replaces_whole_gpus_and_zero_removes_both() {
        let gpus = |text: &str| ResourceOptions { gpus: Some(text.into()), ..Default::default() };
        let mut manifest = notebook(json!({"limits": {"nvidia.com/gpu": 1}}));

        resize(&mut manifest, &gpus("0.5"));
        assert_eq!(manifest["metadata"]["annotations"][GPU_FRACTION], "0.5");
        assert!(!manifest.to_string().contains("nvidia"), "{manifest}");

        resize(&mut manifest, &gpus("0"));
        assert!(!manifest.to_string().contains("gpu"), "{manifest}");
    }

    #[test]
    fn a_size_without_a_plausible_unit_gets_a_warning() {
        for (text, count) in [("8", 1), ("500m", 1), ("0", 0), ("8G", 0), ("8589934592", 0)] {
            let options = ResourceOptions { memory: Some(text.into()), ..Default::default() };
            assert_eq!(options.warnings().len(), count, "{text}");
        }
    }
}
