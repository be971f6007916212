//! Chooses the coordinator that has what a command names.

use std::time::Duration;

use muster_client::Client;
use muster_model::ErrorCode;
use muster_model::run_summary::RunPhase;
use muster_runs::comparison::{ForeignRun, RunName};
use muster_slurm::{JobDirectory, JobState, Queue};

use super::jobs::{Allocations, Found, ask_slurm};
use super::names::{Name, Word};
use super::reader::Reader;
use crate::args::Global;
use crate::connect::{ask_briefly, connect, data_dir};
use crate::daemon::Endpoint;
use crate::exit::Failure;
use crate::output::print_message;
use crate::resolve::{self, Family};
use crate::runs::{self, Filter};
use crate::slurm::accepts_connections;
use crate::target::get_request;

/// How often and at which intervals a command looks for its results in the summaries.
const SUMMARY_CHECKS: u32 = 250;
const SUMMARY_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// What a command needs of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// Its record and its files, which a reader has too.
    Read,
    /// Its processes, or the state that its coordinator keeps.
    Control,
}

/// Where a name leads.
#[derive(Debug)]
pub(crate) struct Place(Location);

#[derive(Debug)]
enum Location {
    Default,
    /// The Slurm job in which this process runs.
    Own(JobDirectory, Box<Endpoint>),
    Found(Box<Found>),
}

/// The options with which a command reaches its coordinator.
#[derive(Debug)]
pub(crate) struct Route {
    pub(crate) global: Global,
    /// The run that the summaries have led to.
    found: Option<Found>,
    reader: Option<Reader>,
}

impl Route {
    fn to(global: &Global, directory: &JobDirectory, endpoint: &Endpoint) -> Self {
        let data_dir = Some(directory.path.clone());
        let server = Some(endpoint.grpc.clone());
        Self {
            global: Global { data_dir, server, token_file: None, slurm: None, ..global.clone() },
            found: None,
            reader: None,
        }
    }

    /// Returns the route to the coordinator of a run, or to a new reader.
    pub(super) fn to_run(global: &Global, found: &Found, access: Access) -> Result<Self, Failure> {
        let directory = &found.job.directory;
        if let Some(endpoint) = running_coordinator(directory)? {
            let route = Self::to(global, directory, &endpoint);
            return Ok(Self { found: Some(found.clone()), ..route });
        }
        if access == Access::Control {
            let label = found.label();
            let message = format!(
                "{label} has ended with Slurm job {}, and can only be read, as with `muster logs \
                 {label}`; `muster run --resume {label}` continues from its checkpoint",
                directory.key.job
            );
            return Err(Failure::refused(ErrorCode::JOB_ENDED, message));
        }

        let (reader, address) = Reader::serve(directory)?;
        let data_dir = Some(address.data);
        let server = Some(address.server);
        let global = Global { data_dir, server, token_file: None, slurm: None, ..global.clone() };
        Ok(Self { global, found: Some(found.clone()), reader: Some(reader) })
    }

    /// Whether the Slurm job no longer runs, so that its runs cannot change.
    pub(crate) fn has_ended(&self) -> bool {
        self.reader.is_some()
    }

    /// Says so if a coordinator is unreachable because its Slurm job has ended during the command.
    pub(crate) fn explain_failure(&self, failure: Failure) -> Failure {
        let is_unreachable = failure.code() == Some(ErrorCode::NO_COORDINATOR) && !self.has_ended();
        match self.found.as_ref().map(|found| &found.job.directory) {
            Some(directory) if is_unreachable && !Endpoint::file_exists(&directory.path) => {
                let message = format!("Slurm job {} has stopped", directory.key.job);
                Failure::refused(ErrorCode::JOB_ENDED, message)
            }
            _ => failure,
        }
    }

    /// Says what the coordinator of a job, which knows nothing of Slurm, cannot say about its run.
    pub(crate) fn explain_run(&self) {
        let Some(found) = &self.found else { return };
        let job = found.job.directory.key.job;
        let summary = &found.run.summary;
        let id = summary.id().unwrap_or_else(|| summary.name.clone());
        print_message(format!("outside of Slurm job {job}, write {} for {id}", found.label()));
        if self.has_ended() && !matches!(summary.phase, RunPhase::Succeeded | RunPhase::Failed) {
            print_message(
                "it has stopped with that job; a requeue starts it again, and `muster run --resume` \
                 in a new job continues from a checkpoint",
            );
        }
    }
}

impl Allocations {
    /// Returns the place for a command that names nothing: the Slurm job in which it runs, if any.
    pub(crate) fn here(&self) -> Result<Place, Failure> {
        Ok(Place(match self.own()? {
            Some((directory, endpoint)) => Location::Own(directory, endpoint.into()),
            None => Location::Default,
        }))
    }

    /// Waits until the summaries of this process's job have every run, and as ended if it has.
    pub(crate) async fn wait_for_summaries(&self, global: &Global) -> Result<(), Failure> {
        let Some((directory, endpoint)) = self.own()? else { return Ok(()) };
        let global = Route::to(global, &directory, &endpoint).global;
        let waiting = async |client: &Client| {
            let mut known =
                runs::list(client, &global, Filter { name: None, max_ended: Some(1) }).await?;
            known.retain(|run| run.job.is_some());
            for _ in 0..SUMMARY_CHECKS {
                let stored =
                    directory.summaries()?.into_iter().flat_map(|summaries| summaries.runs);
                let stored = Vec::from_iter(stored);
                let is_stored = |run: &runs::Run| {
                    let same = stored.iter().find(|it| it.summary.uid == run.record.uid);
                    same.is_some_and(|it| run.record.ended_ms.is_none() || !it.is_active())
                };
                if known.iter().all(is_stored) {
                    break;
                }
                tokio::time::sleep(SUMMARY_CHECK_INTERVAL).await;
            }
            Ok(())
        };
        ask_briefly(connect(&global)?, waiting).await.unwrap_or(Ok(()))
    }

    /// Finds the place of a name, or that of the last run.
    pub(crate) async fn locate(
        &self,
        global: &Global,
        word: Option<&Word<'_>>,
    ) -> Result<Place, Failure> {
        let name = word.map(Word::name);
        if let Some(Name { name, job: Some((key, number)) }) = &name {
            return match self.in_job(&global.namespace, name, *key, *number) {
                Err(_) if word.is_some_and(|word| word.may_be_alias) => {
                    Ok(Place(Location::Default))
                }
                found => Ok(Place(Location::Found(found?.into()))),
            };
        }

        let here = self.here()?;
        if let Location::Own(directory, endpoint) = &here.0 {
            let own = Route::to(global, directory, endpoint).global;
            let Some(Name { name, .. }) = &name else { return Ok(here) };
            if has_object(&own, name).await? {
                return Ok(here);
            }
        }
        match self.newest(&global.namespace, name.as_ref())? {
            Some(found) if !is_superseded(global, name.as_ref(), &found).await? => {
                print_message(format!("using {}", found.label()));
                Ok(Place(Location::Found(found.into())))
            }
            None if !has_default_coordinator(global)? => Ok(here),
            _ => Ok(Place(Location::Default)),
        }
    }

    /// Returns the route to the Slurm job in which this process runs, unless it has none of the
    /// `words` and the default directory may.
    pub(crate) async fn route_here(
        &self,
        global: &Global,
        words: &[Word<'_>],
    ) -> Result<Option<Route>, Failure> {
        let Some(route) = self.here()?.open(global, Access::Control)? else { return Ok(None) };
        for word in words {
            if has_object(&route.global, word.as_str()).await? {
                return Ok(Some(route));
            }
        }
        Ok((!has_default_coordinator(global)?).then_some(route))
    }

    /// Returns the route to the one place of all `words`, and puts in the names that it knows.
    /// Returns `None` for the default directory.
    pub(crate) async fn route(
        &self,
        global: &Global,
        words: Vec<Word<'_>>,
        access: Access,
    ) -> Result<Option<Route>, Failure> {
        let mut chosen: Option<(Place, String)> = None;
        for word in words {
            let place = self.locate(global, Some(&word)).await?;
            let text = word.as_str().to_owned();
            if let Location::Found(found) = &place.0 {
                let id = if word.needs_number() { found.run.summary.id() } else { None };
                word.rename(id.as_ref().unwrap_or(&found.inner_name));
            }
            match &chosen {
                Some((first, name)) if first.directory() != place.directory() => {
                    return Err(Failure::usage(format!(
                        "{name} and {text} are not in the same Slurm job; use a command for each"
                    )));
                }
                Some(_) => {}
                None => chosen = Some((place, text)),
            }
        }
        match chosen {
            Some((place, _)) => place.open(global, access),
            None => self.here()?.open(global, access),
        }
    }
}

impl Place {
    /// Returns the directory of its Slurm job.
    pub(crate) fn directory(&self) -> Option<&JobDirectory> {
        match &self.0 {
            Location::Default => None,
            Location::Own(directory, _) => Some(directory),
            Location::Found(found) => Some(&found.job.directory),
        }
    }

    /// Returns the name to use there, if it is not the one that the user has written.
    pub(crate) fn inner_name(&self) -> Option<&str> {
        match &self.0 {
            Location::Found(found) => Some(&found.inner_name),
            Location::Default | Location::Own(..) => None,
        }
    }

    /// Returns the run for a comparison, if the summaries of its job have led to it.
    pub(crate) fn compared_run(&self) -> Option<ForeignRun> {
        let Location::Found(found) = &self.0 else { return None };
        let Found { job, run, inner_name } = &**found;
        let kind = run.summary.kind.clone();
        Some(ForeignRun {
            data: job.directory.path.clone(),
            name: RunName { kind, namespace: run.namespace.clone(), name: inner_name.clone() },
            label: found.label(),
            is_interrupted: run.is_active() && !job.is_running(ask_slurm().as_ref()),
        })
    }

    /// Returns the route to its coordinator or to a new reader, and `None` for the default
    /// directory.
    pub(crate) fn open(&self, global: &Global, access: Access) -> Result<Option<Route>, Failure> {
        match &self.0 {
            Location::Default => Ok(None),
            Location::Own(directory, endpoint) => Ok(Some(Route::to(global, directory, endpoint))),
            Location::Found(found) => Route::to_run(global, found, access).map(Some),
        }
    }
}

/// Returns the coordinator of a job if it runs. Its file stays after a kill, so Slurm is asked.
fn running_coordinator(directory: &JobDirectory) -> Result<Option<Endpoint>, Failure> {
    let Some(endpoint) = Endpoint::read(&directory.path) else { return Ok(None) };
    let job = directory.key.job;
    match Queue::of_user().map(|queue| queue.state(job)) {
        Ok(JobState::Running) if accepts_connections(&endpoint.grpc) => Ok(Some(endpoint)),
        Ok(JobState::Running) => {
            let message = format!(
                "Slurm job {job} runs, but its coordinator at {} does not answer. If a firewall \
                 blocks it, put `srun --overlap --jobid {job}` before this command",
                endpoint.grpc
            );
            Err(Failure::unreachable(ErrorCode::NO_COORDINATOR, message))
        }
        Ok(_) => Ok(None),
        Err(_) if accepts_connections(&endpoint.grpc) => Ok(Some(endpoint)),
        Err(error) => {
            print_message(format!(
                "warning: Slurm job {job} counts as ended, because its coordinator does not \
                 answer, and {error}"
            ));
            Ok(None)
        }
    }
}

async fn has_object(global: &Global, name: &str) -> Result<bool, Failure> {
    let client = connect(global)?;
    for kind in ["", "pods"] {
        match client.get(get_request(kind, &global.namespace, name)).await {
            Ok(_) => return Ok(true),
            Err(error) if resolve::rules_out(&error) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(false)
}

pub(crate) fn has_default_coordinator(global: &Global) -> Result<bool, Failure> {
    Ok(data_dir(global)?.join("coordinator").exists())
}

/// Returns a client of the default directory's coordinator, if there is one.
pub(crate) fn default_client(global: &Global) -> Result<Option<Client>, Failure> {
    if !has_default_coordinator(global)? {
        return Ok(None);
    }
    match connect(global) {
        Err(failure) if failure.code() == Some(ErrorCode::DAEMON_START_FAILED) => {
            print_message(format!("warning: runs outside of Slurm jobs are left out: {failure}"));
            Ok(None)
        }
        Err(failure) if failure.code() == Some(ErrorCode::NO_COORDINATOR) => {
            print_message("runs outside of Slurm jobs are left out until `muster up`");
            Ok(None)
        }
        connected => connected.map(Some),
    }
}

/// Whether the default directory has a newer run of the name, or another object with it.
pub(super) async fn is_superseded(
    global: &Global,
    name: Option<&Name>,
    found: &Found,
) -> Result<bool, Failure> {
    let Some(client) = default_client(global)? else { return Ok(false) };
    let name = name.map(|it| it.name.as_str());
    let runs = runs::list(&client, global, Filter { name, max_ended: Some(1) }).await?;
    if runs.iter().any(|run| run.record.created_ms > found.run.summary.created_ms) {
        return Ok(true);
    }
    let Some(name) = name else { return Ok(false) };
    for family in [Family::Service, Family::Notebook, Family::Experiment] {
        let request = get_request(family.resource(), &global.namespace, name);
        if client.get(request).await.is_ok() {
            return Ok(true);
        }
    }
    Ok(false)
}
