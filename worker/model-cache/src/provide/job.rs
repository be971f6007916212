//! The mounts and initializers of jobs and notebooks.

use muster_model::{EnvSource, EnvVar, LaunchSpec, MOUNTS_VARIABLE, VolumeSource};

use super::{Error, Provider};
use crate::task::Purpose;

impl Provider<'_> {
    /// Provides the content that the job has pinned, and leaves this replica's pins in `spec`.
    pub(super) fn provide_for_job(&mut self, spec: &mut LaunchSpec) -> Result<(), Error> {
        let required = std::mem::take(&mut spec.downloads.pins);
        let mut addresses = Vec::new();
        for (index, volume) in spec.role.pod.volumes.clone().into_iter().enumerate() {
            let VolumeSource::Model(model) = &volume.source else { continue };
            let key = model.pin_key();
            self.purpose = if volume.is_added_model() { Purpose::Mount } else { Purpose::Model };
            self.is_pinning = key.is_some();
            self.required = key.iter().filter_map(|key| required.get(key)).cloned().collect();
            self.provide(spec, index, model).map_err(|error| match error {
                Error::Changed { pinned, found } => Error::DownloadChanged { pinned, found },
                other => other,
            })?;
            let pin = self.pins.drain(..).next();
            addresses.push((volume.name, model.exact_address(pin.as_ref())));
            spec.downloads.pins.extend(key.zip(pin));
        }

        let pod = &mut spec.role.pod;
        for container in pod.init_containers.iter_mut().chain(&mut pod.containers) {
            let mut mounts = Vec::new();
            for (volume, address) in &addresses {
                let own = container.mounts.iter().filter(|mount| mount.volume == *volume);
                mounts.extend(own.map(|mount| format!("{address}:{}", mount.path)));
            }
            if !mounts.is_empty() {
                let source = EnvSource::Value(mounts.join(","));
                container.env.insert(0, EnvVar { name: MOUNTS_VARIABLE.to_owned(), source });
            }
        }
        Ok(())
    }
}
