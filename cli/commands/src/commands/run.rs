//! `muster run`: submits jobs, follows them, and exits with their result.

mod allocation;
pub(crate) mod args;
pub(crate) mod argument_order;
pub(super) mod attachments;
mod configuration;
mod earlier_run;
mod edits;
mod existing;
pub(crate) mod experiment;
pub(super) mod known_names;
mod mentions;
mod node_files;
mod notes;
pub(super) mod other_jobs;
mod outdated;
mod pty;
mod refusals;
mod repeat;
mod rerun;
mod resume;
mod resume_target;
mod saved_run;
mod script;
mod search;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use muster_client::api::applied::Outcome;
use muster_client::{Client, api};
use muster_kinds::parse_documents;
use muster_launch::attachments::Attachments;
use muster_launch::manifest::TrainingSpec;
use muster_launch::search::SearchSpec;
use muster_launch::threads;
use muster_model::ErrorCode;
use muster_model::run_record::RunRecord;
use tokio::sync::Mutex;
use tokio::task::JoinSet;

use self::args::Run;
use self::existing::{Existing, delete_ended, job_with_name, jobs_of, replace};
use self::resume::Source;
use super::cp;
use super::pipeline::{dry_run, start};
use crate::args::{Format, Global};
use crate::cluster::deletion::{self, DeleteOptions};
use crate::cluster::nodes;
use crate::cluster::objects::optional;
use crate::cluster::recording::Recording;
use crate::cluster::submit::{ApplyOptions, check_all, code_of, refused, show_warnings, submit};
use crate::cluster::workspace::{self, Submitter};
use crate::connect::Reconnect;
use crate::exit::{EXIT_INTERRUPTED, EXIT_JOB_FAILED, Failure};
use crate::files::{self, Manifest};
use crate::interrupts::Interrupts;
use crate::jobs::follow::{Ended, Follower};
use crate::jobs::outputs;
use crate::jobs::training::{self, Aborted};
use crate::output::{
    StatusBar, line, print_message, print_value, printable, routine, stderr_is_terminal,
};
use crate::project::fetched;
use crate::runs::history::RunHistory;
use crate::slurm::choice::Work;
use crate::target::{Target, get_request};

/// What the jobs of a submission are made from.
#[derive(Clone, Copy)]
enum Origin<'r> {
    Files(Source),
    Repeated(&'r RunRecord),
}

pub(super) async fn run(global: &Global, args: &mut Run) -> Result<ExitCode, Failure> {
    if let Some(directory) = &args.fetch {
        cp::check_destination(directory)?;
    }

    let repeated = Box::pin(other_jobs::resolve(global, args)).await?;
    let args = &*args;
    if let Some(run) = &args.from {
        let work = other_jobs::work(args, repeated.as_ref());
        let global = &allocation::select(global, args, work)?;
        return Box::pin(repeat::run(global, args, run, repeated.as_ref())).await;
    }

    let manifests = args.manifests()?;
    if !manifests.is_empty() {
        if args.program.dry_run {
            return Box::pin(check_files(global, args, manifests)).await;
        }
        if args.detach && args.rm {
            print_message(
                "warning: --rm has no effect on manifests with --detach; set \
                 ttlSecondsAfterFinished in the manifest",
            );
        }
        return run_files(global, args, &manifests).await;
    }

    let search = SearchSpec::read(&args.program.search)?;
    if args.program.dry_run {
        script::print(global, args, search.as_ref()).await?;
        return Ok(ExitCode::SUCCESS);
    }

    let global = &allocation::select(global, args, Work::Program(&args.program))?;
    let reconnect = Reconnect::new(global);
    let client = reconnect.client().await?;
    if search.is_none() && !args.verbose {
        script::hide_routine(global, args)?;
    }
    let training = Box::pin(script::prepare(&client, global, args)).await?;
    outputs::check_mounts(&client, &global.namespace, &args.program.volume).await?;
    let parallel_trials = search.as_ref().map_or(1, SearchSpec::parallel_trials);
    if args.resume.is_none()
        && !args.program.pty
        && let Some(message) = threads::describe(&training, parallel_trials)
    {
        routine::print(&message);
    }
    if let Some(search) = search {
        return Box::pin(search::run(&search, &client, global, args, &training)).await;
    }

    if args.detach && args.rm && training.folder.is_some() {
        print_message(
            "warning: --rm deletes the files that the job writes, ten seconds after its end",
        );
    }

    let is_in_place = training.folder.is_none() && args.workspace.workspace.is_none();
    if args.detach && is_in_place && args.resume.is_none() {
        routine::print(
            "the job runs the files as they are when it reads them; `--workspace private` runs a \
             copy from the time of the submission",
        );
    }

    if args.program.pty {
        return pty::run(&client, global, training, args.program.name.as_deref()).await;
    }

    let recording = Recording::of_program(&client, global, &args.workspace, &training).await;
    let submit = async {
        match &global.slurm {
            Some(session) => {
                Box::pin(allocation::submit(session, &client, global, args, training, &recording))
                    .await
            }
            None => submit_program(&client, global, args, training, &recording).await,
        }
    };

    let origin = Origin::Files(Source::Program);
    Box::pin(submit_and_follow(&reconnect, &client, args, origin, submit)).await
}

/// Creates the job of a program, or continues a run for `--resume`.
async fn submit_program(
    client: &Client,
    global: &Global,
    args: &Run,
    training: TrainingSpec,
    recording: &Recording,
) -> Result<Vec<api::Ref>, Failure> {
    let name = args.program.name.as_deref();
    let attachments = training.attachments.clone();
    let Some(run) = &args.resume else {
        let job = rerun::create(client, global, training, name).await?;
        attachments::create_or_delete_job(&attachments, client, &job).await?;
        recording.attach(client, std::slice::from_ref(&job)).await;
        return Ok(vec![job]);
    };
    let request = args.workspace_request();
    let cause = resume::Cause::Option;
    let jobs =
        resume::program(client, global, training, run.as_deref(), name, request, cause).await?;
    attach_to_resumed(client, &jobs, &attachments, recording).await?;
    Ok(jobs)
}

async fn attach_to_resumed(
    client: &Client,
    jobs: &[api::Ref],
    attachments: &Attachments,
    recording: &Recording,
) -> Result<(), Failure> {
    for job in jobs {
        attachments::create(attachments, client, job).await?;
    }
    recording.attach(client, jobs).await;
    Ok(())
}

/// Carries out `--dry-run` for manifests.
async fn check_files(
    global: &Global,
    args: &Run,
    files: Vec<PathBuf>,
) -> Result<ExitCode, Failure> {
    // Unlike `muster apply`, `muster run` starts a coordinator if there is none.
    let client = Reconnect::new(global).client().await?;
    let manifests = files::read_all(&files)?;
    if let [manifest] = &manifests[..]
        && start::is_pipeline(manifest)
    {
        return dry_run::run_file(&client, global, manifest, args.output).await;
    }

    for manifest in &manifests {
        warn_about_selectors(&client, manifest).await?;
    }

    let workspace = args.workspace.clone();
    let apply = super::apply::Apply { files, dry_run: true, workspace, output: args.output };
    super::apply::apply_all(client, global, &apply, manifests).await
}

async fn warn_about_selectors(client: &Client, manifest: &Manifest) -> Result<(), Failure> {
    // The coordinator explains why a manifest cannot be read.
    let Ok(documents) = parse_documents(&manifest.bytes) else { return Ok(()) };
    for document in documents {
        for selector in nodes::selectors_in(&document.value) {
            let outline = nodes::outline(client, &selector).await?;
            if let Some(warning) = outline.selector_warning(&selector) {
                print_message(format!("warning: {}: {}", manifest.name, printable(&warning)));
            }
        }
    }
    Ok(())
}

async fn run_files(global: &Global, args: &Run, files: &[PathBuf]) -> Result<ExitCode, Failure> {
    let mut manifests = files::read_all(files)?;
    if let Some(directory) = &args.workdir {
        let directory = std::fs::canonicalize(directory)?;
        for manifest in manifests.iter_mut() {
            manifest.directory.clone_from(&directory);
        }
    }

    let mut request = args.workspace_request();
    request.submitter = if args.resume.is_some() { Submitter::Resume } else { Submitter::Run };
    if args.needs_experiment || args.resume.is_none() && experiment::should_follow(&manifests) {
        request.submitter = Submitter::Search;
        experiment::prepare_search(&mut manifests)?;
    }

    let global = &allocation::select(global, args, Work::Manifests(&manifests))?;
    let reconnect = Reconnect::new(global);
    let client = reconnect.client().await?;
    if let [manifest] = &manifests[..]
        && args.resume.is_none()
        && start::is_pipeline(manifest)
    {
        if request.workspace.is_some() || !request.share.is_empty() {
            print_message("warning: --workspace and --share have no effect on a pipeline");
        }
        return start::run_file(&client, global, manifest, args.detach, args.output).await;
    }

    check_all(&client, &global.namespace, &manifests).await?;
    Box::pin(workspace::manifests::attach(&client, global, &mut manifests, request)).await?;
    if args.resume.is_none() && experiment::should_follow(&manifests) {
        return Box::pin(experiment::run(&client, global, args, &manifests)).await;
    }

    let recording = Recording::of_manifests(&client, global, &args.workspace, &manifests).await;
    let submit = async {
        if args.resume.is_some() {
            let jobs = resume::manifests(&client, global, &manifests, request).await?;
            recording.attach(&client, &jobs).await;
            return Ok(jobs);
        }
        let mut jobs = Vec::new();
        for manifest in &manifests {
            jobs.extend(create(&client, global, manifest, &recording).await?);
        }
        Ok(jobs)
    };

    let origin = Origin::Files(Source::Manifests);
    Box::pin(submit_and_follow(&reconnect, &client, args, origin, submit)).await
}

async fn submit_and_follow(
    reconnect: &Reconnect,
    client: &Client,
    args: &Run,
    origin: Origin<'_>,
    submit: impl Future<Output = Result<Vec<api::Ref>, Failure>>,
) -> Result<ExitCode, Failure> {
    let interrupts = Interrupts::listen()?;
    let mut stop = allocation::Stop::listen(&reconnect.global, args)?;
    // Without --detach, the first interrupt suspends the jobs once they are submitted; the second
    // one exits.
    let interrupted = interrupts.reached(if args.detach { 1 } else { 2 });
    let first_interrupt = async {
        interrupts.reached(1).await;
        print_message(
            "interrupted: the job is suspended once it is submitted; press Ctrl-C again to exit at \
             once",
        );
        std::future::pending::<()>().await
    };

    let jobs = tokio::select! {
        biased;
        jobs = submit => jobs?,
        () = interrupted => {
            print_message("interrupted while submitting; `muster get` shows what was accepted");
            return Ok(ExitCode::from(EXIT_INTERRUPTED));
        }
        () = first_interrupt => return Ok(ExitCode::from(EXIT_INTERRUPTED)),
    };

    // The only consequence of a failure is that the next run prints more.
    let _ = routine::finish();
    if let Some(job) = jobs.first()
        && (stderr_is_terminal() || !(args.detach || args.quiet))
    {
        show_link(client, &reconnect.global, job).await;
    }

    if args.detach {
        for job in &jobs {
            line(format!("{}/{}", job.kind.to_lowercase(), job.name));
        }
        return Ok(ExitCode::SUCCESS);
    }

    if let Some(stop) = &mut stop {
        stop.note_checkpoints(client, &jobs).await?;
    }
    let mut client = client.clone();
    let ended = follow(reconnect, &mut client, &jobs, args, interrupts.clone()).await?;
    let client = &client;
    if let Some(stop) = stop
        && Box::pin(stop.handle(reconnect, client, &jobs, &ended, args.requeue)).await?
    {
        // The runs are unfinished, so nothing is fetched or deleted.
        report(&jobs, &ended, &vec![None; jobs.len()], args.output.output)?;
        return Ok(ExitCode::from(EXIT_JOB_FAILED));
    }
    for (job, ended) in jobs.iter().zip(&ended) {
        let is_interrupted = matches!(ended, Ended::Interrupted);
        if is_interrupted || matches!(origin, Origin::Files(Source::Program)) {
            notes::record(client, &reconnect.global, job, is_interrupted).await;
        }
    }

    let deletable = if args.rm { jobs.clone() } else { Vec::new() };
    let mut aborted = vec![None; jobs.len()];
    let inspect = async {
        for (job, aborted) in jobs.iter().zip(&mut aborted) {
            *aborted = training::last_aborted(client, job).await;
            if args.fetch.is_none() {
                node_files::report(client, job, deletable.contains(job)).await;
            }
        }
        for (job, ended) in jobs.iter().zip(&ended) {
            let may_resume = !args.rm && matches!(ended, Ended::Failed(_) | Ended::Interrupted);
            match origin {
                Origin::Files(source) if may_resume => resume::advise(client, job, source).await,
                Origin::Files(_) => {}
                Origin::Repeated(record) => {
                    repeat::check_packages(client, &reconnect.global, job, record).await
                }
            }
            if args.resume.is_some() && matches!(ended, Ended::Succeeded(_)) {
                resume::warn_if_ignored(client, job).await;
            }
        }
    };

    tokio::select! {
        biased;
        () = interrupts.reached(2) => {}
        () = Box::pin(inspect) => {}
    }

    Box::pin(fetch_and_delete(client, &reconnect.global, &jobs, args, deletable)).await?;
    report(&jobs, &ended, &aborted, args.output.output)?;
    let worst = ended.iter().map(|ended| ended.exit_code(args.exit_code)).max().unwrap_or(0);
    Ok(ExitCode::from(worst))
}

/// Carries out `--fetch` and `--rm`.
async fn fetch_and_delete(
    client: &Client,
    global: &Global,
    jobs: &[api::Ref],
    args: &Run,
    mut deletable: Vec<api::Ref>,
) -> Result<(), Failure> {
    if let Some(to) = &args.fetch {
        for job in jobs {
            let coverage = fetched::remember(global, to, cp::fetch(client, job, to)).await?;
            if args.rm && coverage != cp::Coverage::Complete {
                node_files::report_kept(job, job, coverage);
                deletable.retain(|other| other != job);
            }
        }
    }
    delete_all(client, global, &deletable).await
}

async fn show_link(client: &Client, global: &Global, job: &api::Ref) {
    let object = client.get(get_request(&job.kind, &job.namespace, &job.name)).await;
    let number = object.ok().and_then(|object| object.summary?.run_number);
    if let Some((session, number)) = global.slurm.as_ref().zip(number) {
        return allocation::announce(session, job, number);
    }
    let run = number.map(|number| format!("this is {}@{number}; ", job.name)).unwrap_or_default();
    let command = format!("muster web {}{}", node_files::namespace_option(job), job.name);
    print_message(match super::web::permanent_link(global, job) {
        Some(link) => format!("{run}view the job at {link} or with `{command}`"),
        None => format!("{run}view the job with `{command}`"),
    });
}

/// Carries out `--rm`.
async fn delete_all(client: &Client, global: &Global, jobs: &[api::Ref]) -> Result<(), Failure> {
    for job in jobs {
        let history = RunHistory::of(global, &job.namespace, &job.name)?;
        if let Err(failure) = history.save_record(client, job).await {
            print_message(format!("warning: `muster get` will not show this run: {failure}"));
        }
        let target = Target { kind: job.kind.clone(), name: job.name.clone() };
        optional(
            deletion::delete(client, &job.namespace, &target, DeleteOptions::default()).await,
        )?;
    }
    Ok(())
}

/// Creates the jobs of a manifest. An existing job of the same name is replaced if it has ended
/// or was edited after Ctrl-C, and followed if it is running with the same manifest.
async fn create(
    client: &Client,
    global: &Global,
    manifest: &Manifest,
    recording: &Recording,
) -> Result<Vec<api::Ref>, Failure> {
    let namespace = &global.namespace;
    loop {
        let options = ApplyOptions { create_only: true, ..ApplyOptions::default() };
        let reply = submit(client, manifest, namespace, options).await?;
        if reply.refused.is_empty() {
            reply.applied.iter().for_each(show_warnings);
            let jobs = jobs_of(reply.applied);
            recording.attach(client, &jobs).await;
            return Ok(jobs);
        }

        let existing: Option<Vec<api::Ref>> = reply.refused.iter().map(job_with_name).collect();

        let Some(existing) = existing else {
            return Err(refused(manifest, &reply.refused));
        };

        let mut any_deleted = false;
        let mut suspended = Vec::new();
        for job in existing {
            match delete_ended(client, &job).await? {
                Existing::Gone => any_deleted = true,
                Existing::Suspended(object) => {
                    let edited = edits::is_edited_after_interrupt(
                        client, global, manifest, recording, &job, *object,
                    );
                    if Box::pin(edited).await? {
                        replace(client, &job, "interrupted, and edited since").await?;
                        any_deleted = true;
                    } else {
                        suspended.push(job);
                    }
                }
                Existing::Active => {}
            }
        }

        if !any_deleted
            && let Some(jobs) = attach(client, global, manifest, &suspended, recording).await?
        {
            return Ok(jobs);
        }
    }
}

/// How long to wait, after the second interrupt, for the suspend request of the first one.
const SUSPEND_REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the existing jobs if they have the same manifest. Suspended jobs are resumed, or
/// replaced if their manifest has changed. Returns `None` if one of the jobs is gone, so that it
/// can be created.
async fn attach(
    client: &Client,
    global: &Global,
    manifest: &Manifest,
    suspended: &[api::Ref],
    recording: &Recording,
) -> Result<Option<Vec<api::Ref>>, Failure> {
    let reply = submit(client, manifest, &global.namespace, ApplyOptions::default()).await?;
    let is_refused_with = |code| reply.refused.iter().any(|refusal| code_of(refusal) == code);
    if is_refused_with(ErrorCode::BEING_DELETED) {
        return Ok(None);
    }

    if is_refused_with(ErrorCode::IMMUTABLE_FIELD) && !suspended.is_empty() {
        for job in suspended {
            replace(client, job, "suspended").await?;
        }
        return Ok(None);
    }

    if !reply.refused.is_empty() {
        return Err(refused(manifest, &reply.refused));
    }

    // A job is new if only another object of the manifest existed, such as a ConfigMap.
    let mut created = Vec::new();
    for applied in &reply.applied {
        if applied.outcome() == Outcome::Created {
            show_warnings(applied);
            created.extend(applied.r#ref.clone());
        }
    }

    recording.attach(client, &created).await;
    let jobs = jobs_of(reply.applied);
    for job in jobs.iter().filter(|job| !created.contains(job)) {
        if suspended.contains(job) {
            print_message(format!(
                "resuming {0} with the files and checkpoints that it has written; to start from \
                 the beginning, first run `muster delete {0}`",
                job.name
            ))
        } else {
            print_message(format!("{} is already running; following it", job.name))
        }
    }

    Ok(Some(jobs))
}

/// Follows jobs until they have ended. Replaces `client` with the one that was last connected.
async fn follow(
    reconnect: &Reconnect,
    client: &mut Client,
    jobs: &[api::Ref],
    args: &Run,
    interrupts: Interrupts,
) -> Result<Vec<Ended>, Failure> {
    let status_bar = Arc::new(Mutex::new(StatusBar::new()));
    let mut followers = JoinSet::new();
    for (position, job) in jobs.iter().enumerate() {
        let follower =
            Follower::new(job.clone(), args.quiet, Arc::clone(&status_bar), interrupts.clone());
        let mut follower = follower.with_deletion(args.rm);
        if jobs.len() > 1 {
            follower = follower.with_prefix();
        }
        let reconnect = reconnect.clone();
        followers.spawn(async move { (position, follower.run(&reconnect).await) });
    }

    let mut ended = vec![Ended::Interrupted; jobs.len()];
    // The second interrupt exits, even if the coordinator does not respond. The suspend request of
    // the first one may still be in flight.
    let mut interrupted = std::pin::pin!(async {
        interrupts.reached(2).await;
        tokio::time::sleep(SUSPEND_REQUEST_TIMEOUT).await;
    });
    loop {
        let joined = tokio::select! {
            biased;
            joined = followers.join_next() => joined,
            () = &mut interrupted => return Ok(ended),
        };
        let Some(joined) = joined else { return Ok(ended) };
        let (position, result) = joined.map_err(|error| {
            Failure::unreachable(ErrorCode::UNEXPECTED_MESSAGE, error.to_string())
        })?;
        (ended[position], *client) = result?;
    }
}

fn report(
    jobs: &[api::Ref],
    ended: &[Ended],
    aborted: &[Option<Aborted>],
    format: Format,
) -> Result<(), Failure> {
    if matches!(format, Format::Json | Format::Yaml) {
        let values = jobs.iter().zip(ended).zip(aborted).map(|((job, ended), aborted)| {
            let mut value = ended.to_json(job);
            if let Some(aborted) = aborted {
                value["abortedCheckpoint"] = serde_json::json!(aborted);
            }
            value
        });
        return print_value(&values.collect(), format);
    }
    for ((job, ended), aborted) in jobs.iter().zip(ended).zip(aborted) {
        let mut sentence = ended.describe(job);
        if let Some(Aborted { step, reason }) = aborted {
            // The reason for a failure may end with output of the program.
            let separator = if matches!(ended, Ended::Failed(_)) { "\n" } else { ", but " };
            sentence +=
                &format!("{separator}its last checkpoint (step {step}) was aborted: {reason}");
        }
        print_message(sentence);
    }
    Ok(())
}

impl Ended {
    fn exit_code(&self, uses_program_code: bool) -> u8 {
        match self {
            Self::Failed(summary) if uses_program_code && summary.exit_code > 0 => {
                u8::try_from(summary.exit_code).unwrap_or(EXIT_JOB_FAILED)
            }
            Self::Succeeded(_) => 0,
            Self::Failed(_) | Self::Gone | Self::Displaced(_) => EXIT_JOB_FAILED,
            Self::Interrupted => EXIT_INTERRUPTED,
        }
    }
}
