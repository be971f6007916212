//! Models on the node's own file systems.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use muster_blobs::Digest;
use muster_folders::ModelFiles;
use muster_model::{LaunchSpec, ModelLocation, ModelSource, StorageUri};
use muster_privileges::{Confinement, access_files, ownership};
use muster_proto::v1::DataSetId;
use serde_json::json;

use super::{Error, Located, Provider, RunSource, digest};
use crate::child::TaskError;
use crate::content::{Content, Extent, Files};
use crate::fetcher::is_archive;
use crate::format::Format;
use crate::inspect::Inspection;
use crate::store::CacheLock;
use crate::task::Task;

/// A model that a replica reads where its owner can change it.
#[derive(Debug)]
pub struct InPlaceModel {
    uri: String,
    extent: Extent,
    rights: Option<Confinement>,
    /// The stamp of its files when their content was identified.
    stamp: Digest,
}

impl InPlaceModel {
    /// Checks that a server that has loaded the model by now has got the identified content.
    /// Blocks.
    ///
    /// # Errors
    /// When a file has been written, added or removed since.
    pub fn check_unchanged(&self) -> Result<(), Error> {
        match list(&self.extent, self.rights.as_ref()) {
            Ok(files) if files.stamp() == self.stamp => Ok(()),
            _ => Err(Error::ChangedWhileLoading { uri: self.uri.clone() }),
        }
    }
}

fn list(extent: &Extent, rights: Option<&Confinement>) -> io::Result<Files> {
    access_files(rights, || Files::list(extent)).flatten()
}

impl Provider<'_> {
    /// Finds a model that is on the node's own file systems, and copies it if necessary.
    pub(super) fn locate(
        &mut self,
        spec: &LaunchSpec,
        model: &ModelSource,
    ) -> Result<Located, Error> {
        let (root, path) = match &model.location {
            ModelLocation::Claim { name, path, .. } => {
                let claims = fs::canonicalize(self.node.claims);
                let claims = claims.unwrap_or_else(|_| self.node.claims.to_owned());
                let root = claims.join(spec.job.namespace.as_str());
                (Some(root.clone()), root.join(name).join(path))
            }
            ModelLocation::JobFolder { job, path } => {
                let root = (self.node.copies_of)(job);
                (Some(root.clone()), root.join(path))
            }
            ModelLocation::DataSet { name, digest, path } => {
                let namespace = spec.job.namespace.to_string();
                let id = DataSetId { namespace, name: name.clone(), digest: digest.clone() };
                return self.locate_data_set(&model.uri, &id, path);
            }
            ModelLocation::Version { folder, path } => {
                let unpacked = crate::versions::unpack(self.node, spec, folder);
                let cached = unpacked.and_then(|lease| Ok(self.hold(lease)?));
                let unusable = |source| Error::Unusable { uri: model.uri.clone(), source };
                let root = cached.map_err(unusable)?.path;
                self.provided.has_grown = true;
                (Some(root.clone()), root.join(path))
            }
            ModelLocation::Path(path) | ModelLocation::Remote { uri: path, .. } => {
                (None, Path::new(spec.submit_dir.as_deref().unwrap_or("/")).join(path))
            }
        };

        // The replica itself reads a job's folder that is not copied.
        if matches!(model.location, ModelLocation::JobFolder { .. }) && !model.is_copied {
            self.provided.paths.extend(root.clone());
        }

        let path: PathBuf = path.components().collect();
        let rights = self.rights_with(root);
        let failed = |source| Error::Local { uri: model.uri.clone(), path: path.clone(), source };
        let found = access_files(rights.as_ref(), || fs::metadata(&path)).flatten();
        let is_folder = found.as_ref().is_ok_and(fs::Metadata::is_dir);

        let account = rights.as_ref().map(|rights| rights.account.uid);
        let mut key = digest(json!([spec.job.namespace, account, model]));
        // An earlier copy may hold other content.
        if let Some(pin) = self.required_pin() {
            key = digest(json!([key, pin.digest]));
        }

        // A restart continues with the copy of a run's files, also if the run has been deleted.
        let is_cached = model.is_copied
            || !is_folder && is_archive(&path)
            || model.run.is_some() && self.node.store.lease(key).is_some();
        let known = if is_cached { None } else { Some(self.source_of(model)?) };
        if known == Some(RunSource::Folder) {
            let is_file = found.map_err(|error| failed(error.into()))?.is_file();
            return Ok(Located { path, is_file, is_cached: false, rights });
        }

        self.through_cache(spec, model, |provider| {
            let node = provider.node;
            if let Some(lease) = node.store.lease(key) {
                return Ok(lease.into());
            }

            let not_gathered = |source| Error::Outputs { uri: model.uri.clone(), source };
            if let Some(run) = &model.run
                && known.map_or_else(|| provider.source_of(model), Ok)? == RunSource::Node
            {
                let fetch = |folder: &Path| node.runs.copy(run, folder).map(|()| Vec::new());
                let gathered = provider.gather(model, &run.path, key, fetch);
                return Ok(gathered.map_err(not_gathered)?.into());
            }
            if let ModelLocation::JobFolder { job, path } = &model.location
                && let Some(source) = node.outputs.iter().find(|it| it.job == *job)
            {
                let fetch = |folder: &Path| (node.gather)(source, path, folder);
                return Ok(provider.gather(model, path, key, fetch).map_err(not_gathered)?.into());
            }

            found.map_err(|error| failed(error.into()))?;
            Ok(provider.copy(model, &path, rights, key, &[]).map_err(failed)?.into())
        })
    }

    /// Asks the list of a run's outputs, if it has one, whether a model is still at its location.
    fn source_of(&mut self, model: &ModelSource) -> Result<RunSource, Error> {
        let Some(run) = &model.run else { return Ok(RunSource::Folder) };
        let uri = &model.uri;
        let found = self.node.runs.find(run);
        let (source, warning) =
            found.map_err(|source| Error::Outputs { uri: uri.clone(), source })?;
        self.provided.notices.extend(warning.map(|warning| format!("{uri}: {warning}")));
        Ok(source)
    }

    /// Brings a path of a job's outputs into the cache. `fetch` copies it into an empty directory,
    /// and returns warnings.
    fn gather(
        &mut self,
        model: &ModelSource,
        path: &str,
        key: Digest,
        fetch: impl FnOnce(&Path) -> Result<Vec<String>, TaskError>,
    ) -> Result<CacheLock, TaskError> {
        let archive = Path::new(path).file_name().filter(|name| is_archive(Path::new(name)));
        let staged_key = if archive.is_some() { digest(json!([key, "archive"])) } else { key };
        let staging = self.node.store.stage(staged_key)?;
        let folder = staging.empty_folder()?;

        (self.node.progress)(format!("fetching {}", model.uri));
        let warnings = fetch(&folder)?;
        if self.node.isolates_users {
            ownership::publish(&folder)?;
        }

        if let Some(name) = archive {
            let file = Some(folder.join(name)).filter(|file| file.is_file());
            let rights = self.rights_with(Some(folder.clone()));
            return self.copy(model, &file.unwrap_or(folder), rights, key, &warnings);
        }
        staging.record_warnings(&warnings)?;
        self.provided.has_grown = true;
        Ok(self.node.store.commit(&staging, key)?)
    }

    fn copy(
        &mut self,
        model: &ModelSource,
        path: &Path,
        rights: Option<Confinement>,
        key: Digest,
        warnings: &[String],
    ) -> Result<CacheLock, TaskError> {
        let staging = self.node.store.stage(key)?;
        let activity = format!("copying the model {}", model.uri);
        let is_working_directory = matches!(
            StorageUri::parse(&model.uri),
            Ok(StorageUri::JobFile { path, .. }) if ModelFiles::of(path) != ModelFiles::Named
        );
        self.write(staging.empty_folder()?, rights, activity, |child, to| {
            child.run::<()>(&Task::Copy { path: path.to_owned(), is_working_directory, to })
        })?;
        staging.record_warnings(warnings)?;
        self.provided.has_grown = true;
        Ok(self.node.store.commit(&staging, key)?)
    }

    /// Checks a model outside the cache against the revision's pin. `inspection` says what the
    /// built-in server loads of it.
    pub(super) fn pin_in_place(
        &mut self,
        spec: &LaunchSpec,
        model: &ModelSource,
        located: &Located,
        inspection: Option<&Inspection>,
    ) -> Result<(), Error> {
        if !self.is_pinning || located.is_cached {
            return Ok(());
        }

        // The revision names a sent folder by its digest, and only the replica writes to its copy.
        let is_sent = match &model.location {
            ModelLocation::Path(path) => {
                !path.starts_with('/') && spec.role.pod.options().folder().is_some()
            }
            ModelLocation::Version { .. } => true,
            _ => false,
        };
        if is_sent && let Some(pin) = self.required_pin().cloned() {
            self.pins.push(pin);
            return Ok(());
        }

        let Located { path, rights, .. } = located;
        let failed = |source| Error::Local { uri: model.uri.clone(), path: path.clone(), source };
        let extent = match inspection {
            _ if is_sent => Extent::whole(path),
            Some(inspection) => self.loaded_files(model, located, inspection).map_err(failed)?,
            None if located.is_file || spec.role.pod.options().pins_own_folders() => {
                Extent::whole(path)
            }
            // Another server may watch its folder for new versions, or read little of a large one.
            None => return Ok(()),
        };

        let files = list(&extent, rights.as_ref()).map_err(|error| failed(error.into()))?;
        let content = self.content_in_place(model, located, &extent, &files).map_err(failed)?;
        let pin = self.check_pin(model, content, None)?;
        self.pins.push(pin);

        if !is_sent {
            self.provided.in_place.push(InPlaceModel {
                uri: model.uri.clone(),
                extent,
                rights: rights.clone(),
                stamp: files.stamp(),
            });
        }
        Ok(())
    }

    /// What the built-in server loads. Logs and other models in the same folder are free to change.
    fn loaded_files(
        &self,
        model: &ModelSource,
        located: &Located,
        inspection: &Inspection,
    ) -> Result<Extent, TaskError> {
        let mut extent = Extent::whole(&inspection.path);
        extent.skips_trainer_folders = inspection.format == Format::HuggingFace;
        if matches!(inspection.format, Format::Sklearn | Format::Onnx) {
            let activity = format!("reading the model {}", model.uri);
            let task = Task::Companions { path: inspection.path.clone() };
            extent.companions = self.child(located.rights.clone(), activity).run(&task)?;
        }
        Ok(extent)
    }

    /// Reads the files, unless the node has done so since they were last written.
    fn content_in_place(
        &self,
        model: &ModelSource,
        located: &Located,
        extent: &Extent,
        files: &Files,
    ) -> Result<Content, TaskError> {
        let account = located.rights.as_ref().map(|rights| rights.account.uid);
        let id = digest(json!([account, extent.path.to_string_lossy(), files.stamp()]));
        let file = self.node.store.content_in_place(id);
        if let Some(content) = file.read() {
            return Ok(content);
        }

        let is_settled = files.are_settled();
        let child = self.child(located.rights.clone(), format!("checking the model {}", model.uri));
        let content = child.run(&Task::Digest(extent.clone()))?;
        if is_settled {
            file.write(content)?;
        }
        Ok(content)
    }
}
