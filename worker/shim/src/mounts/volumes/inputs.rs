//! Checks that the input artifacts of a pipeline's step are on this node.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use muster_model::annotations::STEP_INPUTS;
use muster_model::{PodSpec, StartFailure, VolumeMount};

use super::{Root, Volumes};
use crate::failure::{Failure, OrFailure};

impl Volumes {
    /// Fails if an input is missing from its volume. This must precede the mounts, which create a
    /// missing `subPath` and would so give the step an empty input.
    pub(super) fn check_inputs(&self, pod: &PodSpec) -> Result<(), Failure> {
        let inputs = pod.options().step_inputs();
        let inputs = inputs.or_permanent(format!("annotation {STEP_INPUTS}"))?;
        if inputs.is_empty() {
            return Ok(());
        }

        let mounts = pod.containers.iter().flat_map(|container| &container.mounts);
        let mounts: BTreeMap<&Path, &VolumeMount> =
            mounts.map(|mount| (Path::new(&mount.path), mount)).collect();
        for (path, name) in inputs {
            let innermost = Path::new(&path).ancestors().find_map(|folder| mounts.get(folder));
            if let Some(mount) = innermost
                && self.lacks(mount, Path::new(&path))?
            {
                let reason = format!("the input {name:?} ({path}) does not exist on this node");
                let cause = StartFailure::HostPathMissing { volume: mount.volume.clone(), path };
                return Err(Failure { cause: Some(cause), ..Failure::permanent(reason) });
            }
        }
        Ok(())
    }

    /// Whether nothing is at a container's `path`, which is inside `mount`.
    fn lacks(&self, mount: &VolumeMount, path: &Path) -> Result<bool, Failure> {
        let Root::Host(root) = self.root(mount)? else { return Ok(false) };
        let mut on_host = root.clone();
        on_host.extend(Path::new(&mount.sub_path));
        on_host.extend(path.iter().skip(Path::new(&mount.path).iter().count()));

        // An artifact may be a link to a path that exists only in the container.
        Ok(fs::symlink_metadata(on_host).is_err_and(|error| {
            matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
        }))
    }
}
