//! `muster notebook create`: a notebook with the folder, environment and options of `muster run`.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use muster_client::Client;
use muster_launch::notebook::{NotebookSpec, Request};
use muster_launch::options::Program;
use muster_launch::training::Cluster;
use muster_model::ErrorCode;

use super::args::CreateNotebook;
use super::repository;
use crate::args::Global;
use crate::cluster::submit::ApplyOptions;
use crate::cluster::{folder, objects};
use crate::commands::run::{attachments, known_names};
use crate::exit::Failure;
use crate::output::{Spinner, print_message};

/// Sends the folder, and creates the notebook with its claims and its Secret.
pub(super) async fn create(
    client: &Client,
    global: &Global,
    args: &CreateNotebook,
) -> Result<(), Failure> {
    for warning in args.resources.warnings() {
        print_message(warning);
    }

    let name = &args.open.notebook.name;
    let flags = program_flags(args);
    let (nodes, known) = known_names::with_nodes(client, &global.namespace, &flags).await?;
    let cluster = Cluster { nodes: &nodes, known: &known, is_shared: false };

    let scratch = tempfile::tempdir()?;
    let prepare = async |directory: Option<&Path>| {
        let empty = tempfile::tempdir()?;
        let request = Request {
            name,
            resources: &args.resources,
            flags: &flags,
            idle_timeout: args.idle_timeout.as_deref(),
            directory: directory.unwrap_or(empty.path()),
        };
        let spec = NotebookSpec::build(request, cluster, &|message| print_message(message))?;

        let mut packages = spec.local_packages.stage(scratch.path())?;
        let digest = match directory {
            Some(directory) => {
                let clone = tempfile::tempdir()?;
                packages
                    .extend(repository_files(directory.to_owned(), clone.path().to_owned()).await?);
                Some(folder::send_with(client, global, directory, packages).await?)
            }
            None if packages.is_empty() => None,
            None => {
                let origin = Path::new("the environment's own packages");
                Some(folder::send_files(client, global, origin, packages).await?)
            }
        };
        Ok::<_, Failure>((spec.manifest(&global.namespace, digest.as_deref()), spec.attachments))
    };

    let is_folder_needed = args.workdir.is_some() || !args.requirements.is_empty();
    let directory = directory_to_send(args, is_folder_needed)?;
    let (manifest, attachments) = match prepare(directory.as_deref()).await {
        Err(failure) if failure.code() == Some(ErrorCode::FOLDER_NOT_SENT) && !is_folder_needed => {
            print_message(format!("warning: the notebook does not get this folder: {failure}"));
            prepare(None).await?
        }
        prepared => prepared?,
    };

    let options = ApplyOptions { create_only: true, ..ApplyOptions::default() };
    let applied = objects::write(client, &format!("notebook {name}"), &[manifest], options).await?;
    for notebook in applied.into_iter().filter_map(|applied| applied.r#ref) {
        attachments::create_or_delete_job(&attachments, client, &notebook).await?;
    }
    Ok(())
}

async fn repository_files(
    directory: PathBuf,
    clone: PathBuf,
) -> io::Result<BTreeMap<PathBuf, PathBuf>> {
    let staging = tokio::task::spawn_blocking(move || repository::stage(&directory, &clone));
    let staged = Spinner::show_during("cloning the git repository", staging).await?;
    Ok(staged.unwrap_or_else(|error| {
        print_message(format!("warning: the notebook does not get the git repository: {error}"));
        BTreeMap::new()
    }))
}

fn directory_to_send(args: &CreateNotebook, is_needed: bool) -> Result<Option<PathBuf>, Failure> {
    if args.no_folder {
        return Ok(None);
    }
    let named = args.workdir.as_deref().unwrap_or(Path::new("."));
    let invalid = |reason: &str| Failure::usage(format!("--workdir {}: {reason}", named.display()));
    let directory = std::fs::canonicalize(named).map_err(|error| invalid(&error.to_string()))?;
    if !directory.is_dir() {
        return Err(invalid("this is not a directory"));
    }

    if !is_needed && folder::is_withheld_home(&directory) {
        print_message("the notebook gets no folder: a home directory is not sent");
        return Ok(None);
    }
    Ok(Some(directory))
}

fn program_flags(args: &CreateNotebook) -> Program {
    Program {
        // A notebook takes no GPUs by default, whatever its queue gives to jobs.
        gpus: Some(args.resources.gpus.clone().unwrap_or_else(|| "0".to_owned())),
        gpu_model: args.gpu_model.clone(),
        node_selector: args.node_selector.clone(),
        volume: args.volume.clone(),
        env: args.env.clone(),
        env_file: args.env_file.clone(),
        export: Some(args.export),
        secret: args.secret.clone(),
        image: args.image.clone(),
        python: args.python.clone(),
        packages: args.packages.clone(),
        requirements: args.requirements.clone(),
        queue: args.queue.clone(),
        priority: args.priority.clone(),
        preemptible: args.preemptible,
        ..Program::default()
    }
}
