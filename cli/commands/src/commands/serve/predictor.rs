//! A user's Python file that `muster serve` is given, with its folder and its environment.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use muster_client::Client;
use muster_launch::service::{self, ServiceEnvironment};
use muster_model::{ErrorCode, MODEL_DIR};

use super::args::Serve;
use super::model::{Location, Model};
use crate::args::Global;
use crate::cluster::folder;
use crate::exit::Failure;
use crate::output::print_message;

/// Where the sent folder has a model that is not at its top.
const MODEL_FOLDER: &str = ".muster-model";
const FILE_ARGUMENT: &str = "--predictor=";
const MOUNT_ARGUMENT: &str = "--keep_mount=";
pub(super) const IMAGE_ARGUMENT: &str = "--environment_image=";
pub(super) const FOLDER_ARGUMENT: &str = "--model_is_folder";
/// How the arguments begin that the command passes to the server by itself.
pub(super) const OWN_ARGUMENTS: [&str; 4] =
    [FILE_ARGUMENT, MOUNT_ARGUMENT, IMAGE_ARGUMENT, FOLDER_ARGUMENT];

pub(super) struct Predictor {
    /// The folder that is sent, in which the predictor runs.
    directory: PathBuf,
    /// The file's path in that folder.
    file: PathBuf,
    names_model_dir: bool,
    pub(super) environment: ServiceEnvironment,
}

/// Whether an argument names a predictor on this machine.
pub(super) fn is_predictor(text: &str) -> bool {
    let path = Path::new(text);
    path.extension().is_some_and(|ending| ending == "py") && (!text.contains(':') || path.exists())
}

impl Predictor {
    /// Returns `None` if the command names only a model.
    pub(super) fn read(args: &Serve) -> Result<Option<Self>, Failure> {
        if !is_predictor(&args.model) {
            return check_without_predictor(args).map(|()| None);
        }
        if let Some(format) = &args.format {
            let text = format!("--format {format}: {} loads the model itself", args.model);
            return Err(Failure::usage(text));
        }

        let unreadable = |error| Failure::not_found(format!("cannot read {}: {error}", args.model));
        let source = fs::read(&args.model).map_err(unreadable)?;
        let path = fs::canonicalize(&args.model)?;
        let mut directory = fs::canonicalize(".")?;
        if !path.starts_with(&directory) || folder::contains_home(&directory) {
            path.parent().unwrap_or(&path).clone_into(&mut directory);
        }
        if folder::contains_home(&directory) {
            let text = format!(
                "{} is not sent, because it may contain keys and passwords; put {} into a folder \
                 of its own",
                directory.display(),
                args.model
            );
            return Err(Failure::refused(ErrorCode::FOLDER_NOT_SENT, text));
        }

        let notify = |message: &str| print_message(message);
        Ok(Some(Self {
            file: path.strip_prefix(&directory).unwrap_or(&path).to_owned(),
            names_model_dir: String::from_utf8_lossy(&source).contains(MODEL_DIR),
            environment: service::environment(&args.program_options(), &directory, &notify)?,
            directory,
        }))
    }

    /// The word after which the service is named.
    pub(super) fn title(&self) -> String {
        self.file.file_stem().unwrap_or_default().to_string_lossy().into_owned()
    }

    /// Returns the arguments that tell the server about it.
    pub(super) fn arguments(&self) -> Vec<String> {
        let mut arguments = vec![
            format!("{FILE_ARGUMENT}{}", self.file.display()),
            format!("{IMAGE_ARGUMENT}{}", self.environment.image),
        ];
        // The model is mounted only for a server whose arguments name that path.
        if self.names_model_dir {
            arguments.push(format!("{MOUNT_ARGUMENT}{MODEL_DIR}"));
        }
        arguments
    }

    /// The location if nothing is sent. Without a model, the file stands in for one.
    pub(super) fn in_place(&self, model: Option<&Model>) -> Location {
        match model {
            Some(model) => model.in_place(),
            None => Location::at(self.file.display().to_string()),
        }
    }

    /// Sends the folder, and with it a local model, which ignore files often exclude.
    pub(super) async fn locate(
        &self,
        client: &Client,
        global: &Global,
        model: Option<&Model>,
    ) -> Result<Location, Failure> {
        let own_folder = self.directory.join(&self.file).parent().map(Path::to_owned);
        let model = match model {
            // That is what the predictor gets without a model.
            Some(Model::Local(path))
                if *path == self.directory && Some(path) == own_folder.as_ref() =>
            {
                None
            }
            other => other,
        };

        let scratch = tempfile::tempdir()?;
        let mut files = self.environment.local_packages.stage(scratch.path())?;
        let mut location = self.in_place(model);
        location.is_sent = model.is_none();
        if let Some(model) = model {
            model.check(client, global).await?;
            location.is_folder = model.is_folder_with_one_file(client, global).await?;
        }

        if let Some(Model::Local(path)) = model {
            if self.directory.starts_with(path) {
                let text = format!(
                    "{} holds the predictor, whose folder is sent anyway; name the model's own \
                     file or folder, or none",
                    path.display()
                );
                return Err(Failure::usage(text));
            }
            if let Some(own) = super::model::files_to_send(client, global, path).await? {
                location = Location::sent(&self.add_model(path, own, &mut files));
            }
        }

        location.folder = Some(folder::send_with(client, global, &self.directory, files).await?);
        Ok(location)
    }

    /// Adds the files of a model to those that are sent, and returns its path among them.
    fn add_model(
        &self,
        model: &Path,
        own: BTreeMap<PathBuf, PathBuf>,
        files: &mut BTreeMap<PathBuf, PathBuf>,
    ) -> PathBuf {
        // An added file replaces the whole top-level entry that it is in.
        let name = Path::new(model.file_name().unwrap_or_default());
        let is_at_top = model.parent() == Some(&self.directory)
            && !self.file.starts_with(name)
            && own.keys().all(|path| path.starts_with(name) || path.iter().count() == 1);
        let folder = Path::new(if is_at_top { "" } else { MODEL_FOLDER });
        files.extend(own.into_iter().map(|(path, source)| (folder.join(path), source)));
        folder.join(name)
    }
}

fn check_without_predictor(args: &Serve) -> Result<(), Failure> {
    if let Some(second) = &args.predictor_model {
        let text = if is_predictor(second) {
            format!("the predictor comes first: muster serve {second} {}", args.model)
        } else {
            format!("{second}: a service has one model; arguments for its server follow --")
        };
        return Err(Failure::usage(text));
    }
    if args.image.is_some() || args.python.is_some() || !args.requirements.is_empty() {
        return Err(Failure::usage(
            "--image, --python and --requirements apply to a predictor; the environment of a model \
             follows its files, and --packages adds to it",
        ));
    }
    Ok(())
}
