//! The annotation that mounts what addresses name.

use muster_model::annotations::MOUNTS;
use muster_model::{AddressMount, HUB_WEIGHTS, ModelMount, ModelSource, MountError, PodSpec};

use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;

/// Gives `pod` the mounts that its `annotations` request.
pub(crate) fn add(annotations: &JsonCursor<'_>, pod: &mut PodSpec, findings: &mut Findings) {
    let field = annotations.field(MOUNTS);
    let texts = field.text().unwrap_or_default().split(',').map(str::trim);
    for text in texts.filter(|text| !text.is_empty()) {
        let mount = match parse(text) {
            Ok(mount) => mount,
            Err(error) => {
                findings.invalid(field.path(), text, error.to_string());
                continue;
            }
        };

        let mut others = pod.containers.iter().flat_map(|container| &container.mounts);
        if others.any(|other| other.path == mount.path) {
            findings.duplicate(field.path(), &mount.path, "something else is mounted there");
        }
        pod.add_model(&mount);
    }
}

fn parse(text: &str) -> Result<ModelMount, MountError> {
    let AddressMount { address, target } = AddressMount::parse(text)?;
    let source = ModelSource::of_address(address, HUB_WEIGHTS)?;
    Ok(ModelMount { source, path: target.to_owned(), node: None })
}
