//! `muster run -- PROGRAM`: a job for a program, without a manifest.

use std::path::Path;

use muster_client::{Client, api};
use muster_folders::source_root;
use muster_host::paths::{names_file_in, without_parent_steps};
use muster_launch::batch_script::{self, BatchScript};
use muster_launch::manifest::TrainingSpec;
use muster_launch::nodes::LabelledNode;
use muster_launch::paths::make_relative;
use muster_launch::scheduling::KnownNames;
use muster_launch::search::SearchSpec;
use muster_launch::training::{Cluster, Request, build};
use muster_model::annotations::{WORKSPACE, Workspace};
use muster_model::{ErrorCode, MetaField, ObjectMeta};
use serde_json::Value;

use super::args::Run;
use super::refusals::with_flags;
use super::{known_names, mentions};
use crate::args::{Format, Global};
use crate::cluster::submit::{ApplyOptions, is_bad_manifest, refused, show_warnings, submit};
use crate::cluster::workspace::Placement;
use crate::cluster::{folder, recording};
use crate::connect::connect;
use crate::exit::Failure;
use crate::files::Manifest;
use crate::output::{print_message, print_value, routine};
use crate::runs::history::RunHistory;

/// These do not change how a run is set up.
const OUTPUT_OPTIONS: [&str; 5] = ["-q", "--quiet", "-d", "--detach", "--rm"];

/// Leaves out what the last run has said that had the same directory, options and script.
pub(super) fn hide_routine(global: &Global, args: &Run) -> Result<(), Failure> {
    let mut command = vec![std::env::current_dir().unwrap_or_default().into_os_string()];
    let options = std::env::args_os().take_while(|word| word != "--");
    // The Python client passes variables in a new file each time.
    let options = options.filter(|word| !word.as_encoded_bytes().starts_with(b"--env-file="));
    command.extend(options.filter(|word| !OUTPUT_OPTIONS.iter().any(|option| word == option)));
    command.extend(args.program.command.iter().take(2).map(Into::into));
    routine::begin(RunHistory::root(global)?.join("routine.json"), &format!("{command:?}"));
    Ok(())
}

/// Builds the training, and gives it its workspace.
pub(super) async fn prepare(
    client: &Client,
    global: &Global,
    args: &Run,
) -> Result<TrainingSpec, Failure> {
    let (nodes, known) = known_names::with_nodes(client, &global.namespace, &args.program).await?;
    let Ok(directory) = std::fs::canonicalize(args.workdir.as_deref().unwrap_or(Path::new(".")))
    else {
        // This reports the missing directory, together with all other problems.
        return training(global, args, &nodes, &known, true);
    };

    let placement = Placement::find(client, global, &directory, args.workspace_request()).await?;
    let mut training = training(global, args, &nodes, &known, placement.uses_local_files())?;
    if !recording::is_turned_off(&args.workspace) {
        let export = batch_script::export(&args.program, batch_script(global));
        mentions::check(&mut training, &placement, export);
    } else if placement.workspace == Workspace::Shared {
        training.turn_file_records_off();
    }
    if placement.workspace == Workspace::Shared {
        // A run that resumes keeps the workspace that it had.
        if args.resume.is_none() {
            placement.announce_in_place();
        }
        return Ok(training);
    }

    training.workspace = placement.request.chosen();
    // An image would look for the subfolder in its own files.
    let repository = args.program.image.is_none().then(|| source_root(&directory)).flatten();
    if let Some(root) = repository.filter(|root| *root != directory) {
        let mut whole = training.clone();
        let placement = placement.clone().with_root(root);
        match Box::pin(send(client, global, args, &mut whole, &placement)).await {
            Ok(folder) => return Ok(TrainingSpec { folder, ..whole }),
            Err(failure) if failure.code() == Some(ErrorCode::FOLDER_NOT_SENT) => print_message(
                format!("warning: the copy has only this folder of its repository: {failure}"),
            ),
            Err(failure) => return Err(failure),
        }
    }
    training.folder = Box::pin(send(client, global, args, &mut training, &placement)).await?;
    Ok(training)
}

/// Uploads the program's working directory, and adapts the training's paths to it. Returns the
/// digest.
async fn send(
    client: &Client,
    global: &Global,
    args: &Run,
    training: &mut TrainingSpec,
    placement: &Placement<'_>,
) -> Result<Option<String>, Failure> {
    let directory = &placement.directory;
    let mut texts = adapt_paths(training, placement);
    let program = &args.program;
    texts.extend(program.restart_args.iter().chain(&program.search.parameters).cloned());
    texts.extend(program.volume.iter().chain(&program.packages).cloned());

    let names_file = names_file_in(directory, &training.command);
    if folder::is_withheld_home(directory) && !names_file {
        print_message("the program starts in an empty directory: a home directory is not sent");
        if !placement.is_shared {
            return Ok(None);
        }
        return folder::send_empty(client, &global.namespace).await.map(Some);
    }

    let scratch = tempfile::tempdir()?;
    let packages = training.local_packages.stage(scratch.path())?;
    match placement.send(client, global, packages, &texts).await {
        // The home of a notebook may be full of data that the program does not name.
        Err(failure)
            if failure.code() == Some(ErrorCode::FOLDER_NOT_SENT)
                && folder::contains_home(directory)
                && !names_file =>
        {
            print_message(format!("warning: the program starts in an empty directory: {failure}"));
            let packages = training.local_packages.stage(scratch.path())?;
            folder::send_files(client, global, directory, packages).await.map(Some)
        }
        sent => sent.map(Some),
    }
}

/// Rewrites the arguments and variables for a copy of the folder, which has a different path and
/// other folders beside it. Returns them.
pub(super) fn adapt_paths(training: &mut TrainingSpec, placement: &Placement<'_>) -> Vec<String> {
    let directory = &placement.directory;
    training.subfolder = placement.subfolder().map(|it| it.to_string_lossy().into_owned());
    let values = training.env.iter_mut().map(|(_, value)| value);
    let mut texts = Vec::new();
    for word in training.command.iter_mut().chain(values) {
        *word = make_relative(word, &directory.to_string_lossy());
        if placement.is_shared {
            *word = make_parent_absolute(word, placement);
        }
        texts.push(word.clone());
    }
    texts
}

/// Makes `../PATH` and `NAME=../PATH` absolute if that path exists outside the snapshot.
fn make_parent_absolute(word: &str, placement: &Placement<'_>) -> String {
    let (name, path) = word.split_at(word.find('=').map_or(0, |at| at + 1));
    let absolute = placement.directory.join(path);
    let is_sent = without_parent_steps(&absolute).starts_with(&placement.root);
    if path.starts_with("../") && !is_sent && absolute.exists() {
        format!("{name}{}", absolute.display())
    } else {
        word.to_owned()
    }
}

/// Builds the training from the flags. `is_shared` is whether the nodes share this machine's files.
fn training(
    global: &Global,
    args: &Run,
    nodes: &[LabelledNode],
    known: &KnownNames,
    is_shared: bool,
) -> Result<TrainingSpec, Failure> {
    let request = Request {
        flags: &args.program,
        workdir: args.workdir.as_deref(),
        deletes_itself: args.detach && args.rm,
        is_detached: args.detach,
        script: batch_script(global),
    };
    let cluster = Cluster { nodes, known, is_shared };
    Ok(build(request, cluster, &|message| print_message(message), &routine::print)?)
}

fn batch_script(global: &Global) -> Option<BatchScript<'_>> {
    global.slurm.as_ref().map(|session| session.script())
}

/// Prints the manifest for `--dry-run`. If a coordinator is running, it validates the manifest.
pub(super) async fn print(
    global: &Global,
    args: &Run,
    search: Option<&SearchSpec>,
) -> Result<(), Failure> {
    let client = connect(global).ok();
    let (cluster_nodes, known) = match &client {
        Some(client) => known_names::with_nodes(client, &global.namespace, &args.program).await?,
        None => (muster_launch::nodes::this_machine(), KnownNames::default()),
    };

    let request = args.workspace_request();
    let mut placement = None;
    if let Some(client) = &client
        && let Ok(directory) =
            std::fs::canonicalize(args.workdir.as_deref().unwrap_or(Path::new(".")))
    {
        // The manifest may be meant for other nodes than those that are ready now, so they do not
        // choose its workspace.
        let mut fixed = request;
        fixed.workspace = request.chosen().or(Some(Workspace::Shared));
        placement = Some(Placement::find(client, global, &directory, fixed).await?);
    }

    let uses_local_files = placement.as_ref().is_none_or(Placement::uses_local_files);
    let training = training(global, args, &cluster_nodes, &known, uses_local_files)?;
    if !training.local_packages.is_empty() {
        print_message("warning: the manifest lacks the packages that are sent with the folder");
    }
    if !training.attachments.secret_variables.is_empty() {
        let name = &training.attachments.own_secret;
        print_message(format!(
            "the manifest needs the Secret {name}, which is not created or printed"
        ));
    }

    let mut manifest = match search {
        Some(search) => search.manifest(&SearchSpec::name(&args.program, &training), &training),
        None => training.manifest(),
    };
    if let Some(client) = client {
        check(&client, global, &manifest).await?;
    }

    if let Some(workspace) = request.chosen() {
        manifest.set_annotation(WORKSPACE, workspace.to_string());
    } else if placement.is_some_and(|placement| !placement.is_shared) {
        print_message(
            "warning: the manifest needs nodes that see this folder's environment, while a real \
             run would send it; for such a manifest, add `--workspace private`",
        );
    }
    if !request.share.is_empty() {
        print_message("the manifest does not record --share; give it again when you submit it");
    }

    let format = if args.output.output == Format::Json { Format::Json } else { Format::Yaml };
    print_value(&manifest, format)
}

/// Validates a manifest with the coordinator and prints its warnings. Conflicts with an existing
/// job are ignored.
async fn check(client: &Client, global: &Global, manifest: &Value) -> Result<(), Failure> {
    let reply = validate(client, global, manifest).await?;
    if !reply.refused.is_empty() {
        // A conflict hides what only the creation of a job checks, so try a name that is free.
        let mut renamed = manifest.clone();
        let free_name = format!("dry-run-{}", std::process::id());
        renamed.set_meta(MetaField::Name, free_name.as_str());
        // A limit that refuses one more job may still allow a replacement.
        if let Err(failure) = validate(client, global, &renamed).await
            && failure.code() == Some(ErrorCode::INVALID_MANIFEST)
        {
            return Err(failure.map(|message| message.replace(&free_name, manifest.name())));
        }
    }
    reply.applied.iter().for_each(show_warnings);
    Ok(())
}

/// Submits a manifest as a dry run. Fails only if the manifest itself is at fault.
async fn validate(
    client: &Client,
    global: &Global,
    manifest: &Value,
) -> Result<api::ApplyReply, Failure> {
    let bytes = manifest.to_string().into_bytes();
    let manifest =
        Manifest { name: "the manifest".into(), bytes, directory: ".".into(), folder: None };
    let options = ApplyOptions { dry_run: true, ..ApplyOptions::default() };
    let reply = submit(client, &manifest, &global.namespace, options).await?;
    let faults: Vec<_> = reply.refused.iter().filter(|it| is_bad_manifest(it)).cloned().collect();
    if faults.is_empty() { Ok(reply) } else { Err(refused(&manifest, &with_flags(faults))) }
}
