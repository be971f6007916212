//! KAI's annotations for a fraction of a GPU.

use muster_model::annotations::GPU_FRACTION;
use muster_model::{PodSpec, parse_gpu_share};

use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;

/// Returns the thousandths of a GPU that the `annotations` of `pod` request.
pub(super) fn read(
    annotations: &JsonCursor<'_>,
    pod: &PodSpec,
    findings: &mut Findings,
) -> Option<u16> {
    let memory = annotations.field("gpu-memory");
    if memory.is_set() {
        let advice = format!("request a share of a GPU with {GPU_FRACTION}, such as \"0.5\"");
        findings.not_acted_on(memory.path(), ("Pod", "gpu-memory"), &advice);
    }

    let fraction = annotations.field(GPU_FRACTION);
    let text = fraction.text()?;
    let Some(share) = parse_gpu_share(text) else {
        findings.unusable(fraction.path(), text, "use a number between 0 and 1, such as \"0.5\"");
        return None;
    };

    if pod.request().iter().any(|(name, _)| name.is_nvidia_device()) {
        findings.note(fraction.path(), "has no effect, because the pod requests whole GPUs");
        return None;
    }

    let devices = annotations.field("gpu-fraction-num-devices");
    if devices.text().is_some_and(|count| count.trim() != "1") {
        let advice = "a replica gets a share of one GPU";
        findings.not_acted_on(devices.path(), ("Pod", "gpu-fraction-num-devices"), advice);
    }

    let container = annotations.field("gpu-fraction-container-name");
    let main = pod.containers.get(pod.main)?;
    if container.text().is_some_and(|name| name != main.name) {
        let advice = format!("the main container, {}, gets the GPU", main.name);
        findings.not_acted_on(container.path(), ("Pod", "gpu-fraction-container-name"), &advice);
    }

    Some(share)
}
