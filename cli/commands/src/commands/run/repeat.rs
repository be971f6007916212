//! `muster run --from`: repeats a run from its record.

mod inputs;
mod shares;
mod source;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use muster_client::{Client, api};
use muster_folders::outputs::START_LINK;
use muster_folders::{List, Scan};
use muster_host::installed::{SearchPath, python_at};
use muster_launch::repetition::{self, Repetition};
use muster_model::annotations::{FOLDER, JobOptions, RUN, WORKSPACE, Workspace};
use muster_model::run_record::{Code, LeftOut, Python, RunRecord, SoftwareSource};
use muster_model::{MetaField, ObjectMeta, RELATIVE_TARGET, RunNumber};
use muster_runs::configuration::initial_checkpoints;
use muster_slurm::Allocation;
use serde_json::Value;

use self::shares::Shares;
use self::source::Source;
use super::args::Run;
use super::existing::{Existing, delete_ended, job_with_name, jobs_of};
use super::{Origin, argument_order, attachments, rerun, submit_and_follow};
use crate::args::{Format, Global};
use crate::cluster::recording::{REST_OF_REPOSITORY, Recording, is_script};
use crate::cluster::submit::{refused, show_warnings};
use crate::cluster::workspace::manifests::{annotate, names_any};
use crate::cluster::{folder, nodes};
use crate::connect::Reconnect;
use crate::exit::Failure;
use crate::files::Manifest;
use crate::json::decode;
use crate::output::{print_message, print_value, printable};
use crate::slurm::login::SlurmRun;
use crate::target::Target;

/// The options that apply to a repetition.
const OPTIONS: &str = "from detach quiet verbose rm exit-code fetch output workspace share name \
    env env-file secret volume packages no-install dry-run";
const NAME_SUFFIX: &str = "-repeat";

/// Repeats `run`, which is `in_slurm_job` if the coordinator of `global` does not have it.
pub(super) async fn run(
    global: &Global,
    args: &Run,
    run: &str,
    in_slurm_job: Option<&SlurmRun>,
) -> Result<ExitCode, Failure> {
    check_options(args)?;
    if let Some(run) = in_slurm_job
        && args.program.dry_run
        && matches!(Allocation::of_process(), Ok(None))
    {
        return Err(needs_allocation(run));
    }
    let reconnect = Reconnect::new(global);
    let client = reconnect.client().await?;
    let source = match in_slurm_job {
        Some(run) => Source::in_slurm_job(global, run)?,
        None => Source::named(&client, global, run).await?,
    };
    let Target { kind, name } = source.job.clone();
    let run = api::RunName { kind, namespace: global.namespace.clone(), name };
    let reply = source.client.run_record(run).await?;
    let mut record: RunRecord = decode(&reply.json)?;
    check_record(&record)?;
    Box::pin(source.send_code(&client, global, &record)).await?;
    let program = RunNumber::split(&record.name).0.trim_end_matches(NAME_SUFFIX).to_owned();
    if let Some(run) = in_slurm_job {
        // Its number means another run here.
        record.name = run.label();
    }
    let mut list = reply.list;
    if let Some(subfolder) = repetition::subfolder_of(&record.manifest) {
        // A trial has no record of its directory, so its list is the whole one already.
        record.left_out.directory = subfolder.to_owned();
        list = if reply.root_list.is_empty() { list } else { reply.root_list };
    } else if repetition::starts_below_root(&record) {
        list = reply.root_list;
    } else {
        narrow(&mut record.left_out);
    }

    // If Muster has just started, wait for its node to join.
    nodes::of(&client).await?;
    let has_own_environment = has_own_environment(&client, global, &record).await?;
    let list = List::decode(&list).map_err(|error| folder::not_sent(&error))?;
    let share = &args.workspace.share;
    let Shares { links, targets } = Shares::resolve(&client, global, &record, share).await?;
    let script = global.slurm.as_ref().map(|session| session.script());
    let mut repetition =
        repetition::build(&record, &args.program, has_own_environment, &targets, script)?;
    let code = Box::pin(workspace(&client, global, &record, &list, links)).await?;
    annotate(&mut repetition.manifest, FOLDER, code);
    annotate(&mut repetition.manifest, WORKSPACE, Workspace::Private.to_string());
    announce(&record, &repetition, share);

    let Repetition { mut manifest, attachments, .. } = repetition;
    let explicit_name = args.program.name.as_deref();
    let name = explicit_name.map_or_else(|| format!("{program:.40}{NAME_SUFFIX}"), str::to_owned);
    manifest.set_meta(MetaField::Name, name.as_str());
    if JobOptions::of(&manifest).run.is_some() {
        annotate(&mut manifest, RUN, name.clone());
    }
    if args.program.dry_run {
        let format = if args.output.output == Format::Json { Format::Json } else { Format::Yaml };
        print_value(&manifest, format)?;
        return Ok(ExitCode::SUCCESS);
    }

    let submit = async {
        let jobs = create(&client, global, manifest, &name, explicit_name.is_some()).await?;
        for job in &jobs {
            attachments::create_or_delete_job(&attachments, &client, job).await?;
        }
        Recording::of_repetition(&global.namespace, &record).attach(&client, &jobs).await;
        Ok(jobs)
    };
    let origin = Origin::Repeated(&record);
    Box::pin(submit_and_follow(&reconnect, &client, args, origin, submit)).await
}

fn check_options(args: &Run) -> Result<(), Failure> {
    let mut refused = argument_order::given_options();
    refused.retain(|given| !OPTIONS.split(' ').any(|name| given.strip_prefix("--") == Some(name)));
    if args.workspace.workspace == Some(Workspace::Shared) {
        refused.push("--workspace shared".into());
    }
    if args.detach && args.rm {
        refused.push("both --detach and --rm".into());
    }
    if refused.is_empty() {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "--from repeats a run as it was, and does not take {}; with --dry-run, it prints a \
         manifest that you can edit and run",
        refused.join(", ")
    )))
}

/// Refuses to print a manifest on a login node. It would name code that only a daemon on that node
/// has, so a Slurm job could never start it.
fn needs_allocation(run: &SlurmRun) -> Failure {
    Failure::usage(format!(
        "a Slurm job could not start a manifest for {0} that is printed here; use --dry-run in the \
         job that runs it, or get the code with `muster cp code://{0} DIRECTORY`",
        run.label()
    ))
}

fn check_record(record: &RunRecord) -> Result<(), Failure> {
    let RunRecord { name, manifest, code, .. } = record;
    if let Some(owner) = manifest.owner().map(|owner| owner.kind)
        && owner != "Trial"
    {
        return Err(Failure::usage(format!("{name} is part of a {owner}; run that again instead")));
    }

    // A manifest may have its whole program in its command or its image.
    let is_in_image =
        record.software.as_ref().is_some_and(|software| software.source == SoftwareSource::Image);
    let needs_code = JobOptions::of(manifest).run.is_some()
        || !is_in_image && names_any(manifest, &|text| text.split(' ').any(is_script));
    let Err(reason) = code.digest(name) else { return Ok(()) };
    if *code == Code::NotRecorded && !needs_code {
        return Ok(());
    }

    let place = match record.commit.as_deref().map(printable) {
        Some(commit) => format!("a checkout of its commit, {commit}"),
        None => "your own copy of the code".to_owned(),
    };
    let message = format!("{reason}, so it cannot be repeated; run it again from {place}");
    Err(Failure::not_found(message))
}

/// Describes the code of only the run's directory.
fn narrow(left_out: &mut LeftOut) {
    let directory = std::mem::take(&mut left_out.directory);
    if !directory.is_empty() {
        let inside = |path: &String| Some(path.strip_prefix(&directory)?.strip_prefix('/')?.into());
        left_out.paths = left_out.paths.iter().filter_map(inside).collect();
        left_out.paths.push(REST_OF_REPOSITORY.into());
    }
}

fn python_of(record: &RunRecord) -> Option<&Python> {
    record.software.as_ref()?.python.as_ref()
}

/// Whether the user's environment still has the run's packages, and all nodes see it.
async fn has_own_environment(
    client: &Client,
    global: &Global,
    record: &RunRecord,
) -> Result<bool, Failure> {
    let Some(own) = repetition::own_environment(record) else { return Ok(false) };
    let user_base = std::env::home_dir().map(|home| home.join(".local"));
    let mut now =
        python_at(&own.join("bin/python"), &SearchPath { user_base, ..Default::default() });
    // Before 0.6, editable installs were not recorded as such.
    if let Some(now) = &mut now
        && python_of(record).is_some_and(|python| python.editable.is_empty())
    {
        now.editable.clear();
    }
    if now.as_ref() != python_of(record) {
        return Ok(false);
    }
    let is_shared = folder::probe_sharing(client, &global.namespace, &own).await?;
    // A Slurm site provides its read-only environments on all nodes, as the run has assumed too.
    Ok(is_shared.unwrap_or(global.slurm.is_some()))
}

/// Returns the digest of the recorded code, with the `links` to the paths of `--share`.
async fn workspace(
    client: &Client,
    global: &Global,
    record: &RunRecord,
    list: &List,
    mut links: Vec<(PathBuf, PathBuf)>,
) -> Result<String, Failure> {
    let directory =
        if links.is_empty() { PathBuf::from(&record.name) } else { std::env::current_dir()? };
    check_initial_checkpoints(record, &links)?;
    if !record.left_out.directory.is_empty() {
        links.push((START_LINK.into(), record.left_out.directory.clone().into()));
    }

    // The coordinator has all files, so at most the list is sent.
    let scan = shares::without_links_to_results(list, record);
    let scan = scan.and_then(|list| Scan::with_links(&list, &links));
    let scan = Arc::new(scan.map_err(|error| folder::not_sent(&error))?);
    folder::send_record(client, &global.namespace, &scan, &directory).await
}

/// Refuses a run that has started from a checkpoint in its directory, unless that is `shared`.
fn check_initial_checkpoints(
    record: &RunRecord,
    shared: &[(PathBuf, PathBuf)],
) -> Result<(), Failure> {
    let Some(directory) = JobOptions::of(&record.manifest).submit_dir else { return Ok(()) };
    for checkpoint in initial_checkpoints(&record.manifest).unwrap_or_default() {
        if let Ok(path) = checkpoint.strip_prefix(directory)
            && !shared.iter().any(|(shared, _)| {
                Path::new(&record.left_out.directory).join(path).starts_with(shared)
            })
        {
            return Err(Failure::usage(format!(
                "{} started from a checkpoint, which is not recorded; in a folder that has it, add \
                 --share {}",
                record.name,
                printable(&path.parent().unwrap_or(path).to_string_lossy())
            )));
        }
    }
    Ok(())
}

fn announce(record: &RunRecord, repetition: &Repetition, share: &[PathBuf]) {
    print_message(format!(
        "repeating {} in a private workspace; it cannot write to other folders or to \
         volumes, unless `--share PATH` names them",
        record.name
    ));
    print_message(printable(&format!("environment: {}", repetition.environment)));
    let mut inputs = repetition.unrecorded.clone();
    if record.code == Code::NotRecorded {
        inputs.push("the files of its directory, so the workspace is empty".into());
    }
    let mut left_out = record.left_out.clone();
    let mounted = record.mounts.keys().filter_map(|target| target.split_once(RELATIVE_TARGET));
    let mounted: Vec<PathBuf> = mounted.map(|(_, path)| path.into()).collect();
    let provided = [&mounted, share].concat();
    left_out.paths.retain(|path| {
        let path = record.left_out.seen_from_directory(path.as_ref());
        !provided.iter().any(|provided| path.starts_with(provided))
    });
    if let Some(paths) = left_out.describe(usize::MAX) {
        inputs.push(format!("{paths} (--share PATH adds one from this directory)"));
    }
    for warning in self::inputs::warnings(record, &mounted, share) {
        print_message(printable(&format!("warning: {warning}")));
    }
    for input in inputs {
        print_message(printable(&format!("not recorded: {input}")));
    }
}

/// Creates the job. It replaces one of its name that has ended, and otherwise gets a number.
async fn create(
    client: &Client,
    global: &Global,
    mut document: Value,
    name: &str,
    is_name_explicit: bool,
) -> Result<Vec<api::Ref>, Failure> {
    let _lock = rerun::lock_names(global).await?;
    let mut number = 1;
    loop {
        let manifest = Manifest::of(format!("the job {name}"), &document, PathBuf::new());
        // Unlike in other submissions, the virtual environment of this shell must not count.
        let request = api::ApplyRequest {
            manifest: manifest.bytes.clone(),
            namespace: global.namespace.clone(),
            create_only: true,
            ..api::ApplyRequest::default()
        };
        let reply = client.apply(request).await?;
        let Some(refusal) = reply.refused.first() else {
            reply.applied.iter().for_each(show_warnings);
            return Ok(jobs_of(reply.applied));
        };

        let failure = refused(&manifest, &reply.refused);
        let Some(holder) = job_with_name(refusal) else { return Err(failure) };
        match delete_ended(client, &holder).await? {
            Existing::Gone => {}
            _ if is_name_explicit => return Err(failure),
            _ => {
                number += 1;
                document.set_meta(MetaField::Name, format!("{name}-{number}"));
            }
        }
    }
}

/// Warns if the repetition had another Python or other packages than its run.
pub(super) async fn check_packages(
    client: &Client,
    global: &Global,
    job: &api::Ref,
    record: &RunRecord,
) {
    let api::Ref { kind, namespace, name, .. } = job.clone();
    let Ok(reply) = client.run_record(api::RunName { kind, namespace, name }).await else { return };
    let Ok(new) = decode::<RunRecord>(&reply.json) else { return };
    let Some((before, after)) = python_of(record).zip(python_of(&new)) else { return };

    let versions = |python: &Python| -> BTreeMap<String, String> {
        let packages = python.packages.clone().into_iter().filter(|(name, _)| name != "pip");
        packages.chain([("Python".into(), python.version.clone())]).collect()
    };
    let after = versions(after);
    let mut changed = versions(before);
    changed.retain(|name, version| after.get(name) != Some(version));
    if !changed.is_empty() {
        let names = folder::first_names(&changed.into_keys().collect::<Vec<_>>());
        // The output of a Slurm job is read outside of it.
        let label = |run: &str| match (&global.slurm, RunNumber::split(run)) {
            (Some(session), (name, Some(number))) => session.directory.run_name(name, number.0),
            _ => run.to_owned(),
        };
        print_message(printable(&format!(
            "warning: this run did not have the recorded versions of {names}; see `muster diff {} \
             {}`",
            label(&record.name),
            label(&new.name)
        )));
    }
}
