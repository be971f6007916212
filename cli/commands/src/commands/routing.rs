//! Sends a command about the runs of a Slurm job to the coordinator that has them.

use std::ffi::OsString;
use std::process::ExitCode;
use std::time::Duration;

use muster_kinds::Resource;
use muster_model::ErrorCode;
use muster_runs::comparison::{ForeignRun, RunName};

use super::checkpoints::args::CheckpointsCommand;
use super::cp::{self, Copy};
use super::data::DataCommand;
use super::delete::args::Delete;
use super::diff::{self, Diff};
use super::get::{self, Get};
use super::model::args::ModelCommand;
use super::{Command, delete, explain, serve};
use crate::args::Global;
use crate::connect::{Reconnect, connect, data_dir};
use crate::exit::Failure;
use crate::output::print_message;
use crate::runs;
use crate::runtime::client;
use crate::slurm::login::reader::Reader;
use crate::slurm::login::{self, Access, Allocations, Route, Word};

/// The limit of `muster wait` for a run that can no longer change.
const ENDED_WAIT: Duration = Duration::from_secs(5);

/// Runs a command with `run`, and with the options that lead to what it names.
pub(super) fn dispatch(
    allocations: &Allocations,
    global: &Global,
    mut command: Command,
    run: impl FnOnce(&Global, Command) -> Result<ExitCode, Failure>,
) -> Result<ExitCode, Failure> {
    // The default coordinator cannot reach the files of a Slurm job, so it gets a copy.
    let _copy = match &mut command {
        Command::Model(ModelCommand::Add(args)) => download(allocations, global, &mut args.source)?,
        Command::Data(DataCommand::Add(args)) => download(allocations, global, &mut args.source)?,
        _ => None,
    };

    let route = match &mut command {
        Command::Get(args) if args.lists_runs() && allocations.here()?.directory().is_none() => {
            return client(get::run_with(global, args, allocations));
        }
        Command::Diff(args) if args.second.is_some() => match compare(allocations, global, args)? {
            Compared::Done => return Ok(ExitCode::SUCCESS),
            Compared::Together(route) => route.map(|route| *route),
        },
        Command::Delete(args) if args.path.is_empty() => {
            if delete_from_ended(allocations, global, args)? {
                return Ok(ExitCode::SUCCESS);
            }
            if args.is_bulk()
                && let Some(own) = allocations.here()?.open(global, Access::Control)?
            {
                // The script's runs are here, and all else is in the default directory.
                let code = client(delete::run(&own.global, args))?;
                if !login::has_default_coordinator(global)? {
                    return Ok(code);
                }
            }
            route_deletion(allocations, global, args)?
        }
        Command::Logs(args) if args.job.is_none() => {
            let place = client(allocations.locate(global, None))?;
            args.job = place.inner_name().map(str::to_owned);
            place.open(global, Access::Read)?
        }
        Command::Cp(args) => route_copy(allocations, global, args)?,
        Command::Serve(args) => {
            client(serve::copy_from_slurm_job(allocations, global, args))?;
            None
        }
        // They choose their coordinator themselves.
        Command::Run(_) | Command::Search(_) => return run(global, command),
        other => match names(other) {
            Some((words, access)) => client(allocations.route(global, words, access))?,
            None => return run(&with_default(allocations, global)?, command),
        },
    };

    let Some(route) = route else {
        return run(&with_default(allocations, global)?, command).map_err(suggest_listing);
    };
    match &mut command {
        Command::Describe(_) | Command::Explain(_) => route.explain_run(),
        Command::Logs(args) if route.has_ended() => args.follow = false,
        Command::Get(args) if route.has_ended() => args.watch = false,
        Command::Wait(args) if route.has_ended() => args.timeout = args.timeout.min(ENDED_WAIT),
        _ => {}
    }
    let follows_log = matches!(&command, Command::Logs(args) if args.follow);
    match run(&route.global, command).map_err(|failure| route.explain_failure(failure)) {
        Err(failure) if follows_log && failure.code() == Some(ErrorCode::JOB_ENDED) => {
            print_message(failure.to_string());
            Ok(ExitCode::SUCCESS)
        }
        result => result,
    }
}

/// Returns the options for the default directory. Outside of Slurm, `muster run` leaves its daemon
/// running for the script's next commands. In a job with its own daemons, those start it instead.
fn with_default(allocations: &Allocations, global: &Global) -> Result<Global, Failure> {
    Ok(Global { starts_daemon: allocations.here()?.directory().is_some(), ..global.clone() })
}

/// Waits briefly until the summaries of this process's Slurm job have the results that a command
/// has seen. Under `srun`, the daemons are killed as soon as the command exits.
pub(super) fn wait_for_summaries(global: &Global) {
    if let Some(allocations) = Allocations::find(global) {
        // The command has its result, whatever becomes of the coordinator.
        let _ = client(allocations.wait_for_summaries(global));
    }
}

/// Returns the arguments that name runs, or `None` if the command is about something else.
fn names(command: &mut Command) -> Option<(Vec<Word<'_>>, Access)> {
    use Access::{Control, Read};
    use CheckpointsCommand as Checkpoints;

    let (word, access) = match command {
        Command::Describe(args) | Command::Checkpoints(Checkpoints::List(args)) => {
            return Some((Word::targets(&mut args.job)?, Read));
        }
        Command::Stacks(args)
        | Command::Suspend(args)
        | Command::Resume(args)
        | Command::Stop(args)
        | Command::Checkpoints(Checkpoints::Save(args)) => {
            return Some((Word::targets(&mut args.job)?, Control));
        }
        Command::Scale(args) => return Some((Word::targets(&mut args.job.job)?, Control)),
        Command::Delete(args) => return Some((Word::targets(&mut args.jobs)?, Control)),
        Command::Wait(args) => return Some((Word::targets(&mut args.jobs)?, Read)),
        Command::Get(args) => return Some((names_in_list(args)?, Read)),
        Command::Tensorboard(args) => {
            let read = if args.source.contains(':') { Word::address } else { Word::target };
            return Some((vec![read(&mut args.source)?], Control));
        }
        Command::Web(super::Web { job: None, .. })
        | Command::Top(_)
        | Command::Status(_)
        | Command::Nodes(super::Nodes { command: None, .. }) => return Some((Vec::new(), Read)),

        Command::Logs(args) => (args.job.as_mut()?, Read),
        Command::Curves(args) => (&mut args.job, Read),
        Command::Diff(args) => (&mut args.first, Read),
        Command::Explain(args) if explain::page(&args.what).is_none() => (&mut args.what, Read),
        Command::Checkpoints(Checkpoints::Verify(selection)) => (&mut selection.job, Read),

        Command::Web(args) => (args.job.as_mut()?, Control),
        Command::Exec(args) => (&mut args.job, Control),
        Command::Cancel(args) => (&mut args.job, Control),
        Command::Extend(args) => (&mut args.job, Control),
        Command::Mark(args) => (&mut args.run, Control),
        Command::Note(args) => (&mut args.run, Control),
        Command::Checkpoints(Checkpoints::Rm { selection, .. }) => (&mut selection.job, Control),
        Command::Checkpoints(Checkpoints::Pin { pin, .. } | Checkpoints::Unpin(pin)) => {
            (&mut pin.job, Control)
        }
        _ => return None,
    };
    Some((vec![Word::target(word)?], access))
}

/// Returns the names in the arguments of `muster get`.
fn names_in_list(args: &mut Get) -> Option<Vec<Word<'_>>> {
    let mut words = Vec::new();
    if let Some(first) = args.what.first().filter(|first| *first != runs::RESOURCE_TYPE) {
        let has_types = first.contains(',') || !Resource::named(first).is_empty();
        if has_types && !first.split(',').all(Word::is_kind_of_job) {
            return None;
        }
        let names = args.what.iter_mut().skip(has_types.into());
        words = names.map(Word::target).collect::<Option<_>>()?;
    }
    if !args.job.is_empty() {
        words.extend(Word::target(&mut args.job));
    }
    Some(words)
}

fn suggest_listing(failure: Failure) -> Failure {
    if failure.code() != Some(ErrorCode::NO_COORDINATOR) {
        return failure;
    }
    failure.map(|message| format!("{message}. `muster get runs` lists the runs of Slurm jobs"))
}

fn route_copy(
    allocations: &Allocations,
    global: &Global,
    args: &mut Copy,
) -> Result<Option<Route>, Failure> {
    let paths = args.rest.iter_mut().map(|path| path.as_mut_os_string());
    let mut arguments: Vec<&mut OsString> = [&mut args.from].into_iter().chain(paths).collect();
    let mut texts = Vec::from_iter(arguments.iter().map(|it| it.to_str().map(str::to_owned)));
    let mut words = Vec::from_iter(texts.iter_mut().map(|text| Word::address(text.as_mut()?)));
    let destination = words.pop().flatten().filter(|word| !word.may_be_alias);
    let access = if destination.is_some() { Access::Control } else { Access::Read };
    let words = Vec::from_iter(words.into_iter().flatten().chain(destination));
    if words.is_empty() {
        return Ok(None);
    }

    let route = client(allocations.route(global, words, access))?;
    for (argument, text) in arguments.iter_mut().zip(texts) {
        if let Some(text) = text {
            **argument = text.into();
        }
    }
    Ok(route)
}

/// If `source` is in a run of a Slurm job, replaces it with the path of a temporary copy.
fn download(
    allocations: &Allocations,
    global: &Global,
    source: &mut String,
) -> Result<Option<tempfile::TempDir>, Failure> {
    let mut address = source.clone();
    let Some(word) = Word::address(&mut address) else { return Ok(None) };
    let Some(route) = client(allocations.route(global, vec![word], Access::Read))? else {
        return Ok(None);
    };

    // The run has not started the default coordinator, as it does outside of Slurm.
    client(Reconnect::new(global).client())?;
    let directory = tempfile::tempdir()?;
    let (_, copy) = client(cp::copy_one(&route.global, address.as_ref(), directory.path()))?;
    print_message(format!("the version will not record that it comes from {source}"));
    *source = copy;
    Ok(Some(directory))
}

/// Deletes the runs that are named with their Slurm jobs. Returns whether there were any.
fn delete_from_ended(
    allocations: &Allocations,
    global: &Global,
    args: &mut Delete,
) -> Result<bool, Failure> {
    let has_others = args.is_bulk() || !args.files.is_empty();
    let Some(words) = Word::targets(&mut args.jobs) else { return Ok(false) };
    if !words.iter().any(Word::is_qualified) {
        return Ok(false);
    }
    if has_others || !words.iter().all(Word::is_qualified) {
        return Err(Failure::usage("delete the runs of Slurm jobs with a command of their own"));
    }
    login::delete(allocations, global, &words, args.ignore_not_found)?;
    Ok(true)
}

/// A name without its Slurm job reaches only the job in which the command runs, so that repeating
/// the command never deletes an older run.
fn route_deletion(
    allocations: &Allocations,
    global: &Global,
    args: &mut Delete,
) -> Result<Option<Route>, Failure> {
    let is_bulk = args.is_bulk();
    let Some(words) = Word::targets(&mut args.jobs) else { return Ok(None) };
    if is_bulk {
        return Ok(None);
    }
    client(allocations.route_here(global, &words))
}

enum Compared {
    Done,
    /// One coordinator has both runs.
    Together(Option<Box<Route>>),
}

fn compare(
    allocations: &Allocations,
    global: &Global,
    args: &mut Diff,
) -> Result<Compared, Failure> {
    let texts = [&mut args.first].into_iter().chain(&mut args.second);
    let Some(words) = texts.map(Word::target).collect::<Option<Vec<_>>>() else {
        return Ok(Compared::Together(None));
    };
    let mut places = Vec::new();
    for word in &words {
        places.push(client(allocations.locate(global, Some(word)))?);
    }
    let is_together = places[0].directory() == places[1].directory();
    if is_together && places.iter().all(|place| place.inner_name().is_none()) {
        return Ok(Compared::Together(places[0].open(global, Access::Read)?.map(Box::new)));
    }

    let mut runs = Vec::new();
    for (place, word) in places.iter().zip(&words) {
        if let Some(run) = place.compared_run() {
            runs.push(run);
            continue;
        }
        let route = place.open(global, Access::Read)?;
        let global = route.as_ref().map_or(global, |route| &route.global);
        let name = place.inner_name().unwrap_or(word.as_str());
        let run = client(async { diff::find(&connect(global)?, global, name).await })?;
        let data = match place.directory() {
            Some(directory) => directory.path.clone(),
            None => data_dir(global)?,
        };
        let name = RunName { kind: run.kind, namespace: run.namespace, name: run.name };
        runs.push(ForeignRun {
            data,
            name,
            label: word.as_str().to_owned(),
            is_interrupted: false,
        });
    }
    diff::print(&Reader::compare(runs)?, args.output.output)?;
    Ok(Compared::Done)
}
