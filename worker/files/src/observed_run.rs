//! Observes what a run reads and writes in the user's folders (ADR 88). For a private run, that is
//! only what it writes through links and by absolute paths.
//!
//! The user's files, and those in the job's directories, are opened with the job's rights.

mod at_risk;
mod code;
mod copies;
pub(crate) mod foreign_weights;
mod inputs;
mod ledger;
mod list;
mod locating;
mod outputs;
mod own_files;
mod places;
mod searching;
mod siblings;
mod unsaved;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use muster_folders::outputs::{current_time, modification_time};
use muster_model::observation::{MAX_LISTED, Observation, Output, RunReport};
use muster_model::{Generation, RunNumber, Uid};
use muster_outputs::in_place::{FILE_CLOCK_LAG_NS, Journal, MAX_JOURNAL_BYTES, Rival, summarize};
use muster_privileges::{Confinement, access_files, untrusted};
use muster_service::Backoff;
use muster_shim::record::{self, EXIT_FILE, JOURNAL_FILE, Launch, OPENED_DIR, TRAINING_DIR};
use parking_lot::Mutex;
use tracing::warn;

pub(crate) use self::at_risk::versions_at_risk;
use self::code::Sources;
use self::copies::{Copies, Copying, Failed};
use self::ledger::Ledger;
pub(crate) use self::locating::{Verdict, find_files, find_mounted, list_outputs};
use self::outputs::{Listed, names_of, not_kept_warning};
use self::places::{Places, are_nested, folder_of, overlap};
use self::siblings::{Listing, Siblings};
pub(crate) use self::siblings::{begin_replica, end_replica};
use self::unsaved::UnsavedRuns;
use super::directory;
use super::names::{decode, shown};
use super::shared::{Key, Shared};

/// A file system that hangs must not keep a replica from ending.
const SCAN_TIMEOUT: Duration = Duration::from_secs(60);
/// A start also waits for the copies of the previous run.
const START_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(10));
/// How long the end of a successful run waits for its copies. Its user may move the files next.
const COPY_PATIENCE: Duration = Duration::from_secs(1);
const MAX_RIVALS: usize = 256;
/// How many ended runs are remembered for what they have written by absolute paths.
const MAX_DISTANT_WRITERS: usize = 32;

/// The runs on this node.
#[derive(Default)]
pub(crate) struct ObservedRuns {
    running: Mutex<Vec<Weak<Run>>>,
    /// The latest runs that have written outside their own places, the oldest first.
    distant_writers: Mutex<VecDeque<(Uid, Rival)>>,
    copying: Copying,
    siblings: Siblings,
    unsaved: UnsavedRuns,
}

/// One generation of a run.
struct Run {
    job: Uid,
    name: String,
    number: Option<RunNumber>,
    generation: Generation,
    /// Its script or module.
    program: Option<String>,
    places: Places,
    /// Whether its outputs are listed and copied. Otherwise only its times are recorded.
    is_observed: bool,
    /// The directory that a repetition sees through an overlay.
    overlaid: Option<PathBuf>,
    /// The directory in which its Python processes note what they open.
    opened: PathBuf,
    rights: Option<Confinement>,
    started_ns: i64,
    has_one_replica: bool,
    is_python: bool,
    /// `None` unless an earlier agent has started it.
    found: Option<Found>,
    /// When it ended, if no agent ran then.
    unseen_exit_ns: Option<i64>,
    missing_at_start: BTreeSet<String>,
    /// What other runs need to know of it once it has ended.
    trace: Mutex<Option<Rival>>,
    rivals: Mutex<Vec<Arc<Run>>>,
    /// Whether `rivals` may lack runs that have ended.
    has_forgotten_rivals: AtomicBool,
}

/// The observation of a replica.
pub struct Watch {
    shared: Arc<Shared>,
    key: Key,
    run: Arc<Run>,
    /// `None` if the folder is no project, or this agent has not seen the start.
    sources: Option<Arc<Sources>>,
}

impl Watch {
    /// Reads the sources before the program starts. Returns `None` if the replica is not observed.
    pub(crate) async fn begin(
        shared: &Arc<Shared>,
        key: Key,
        launch: &Launch,
        is_adopted: bool,
    ) -> Option<Self> {
        if !launch.spec.is_first_of_run() {
            return None;
        }
        let is_observed = launch.spec.observes_run();
        let reporter = shared;
        let shared = Arc::clone(shared);
        let launch = launch.clone();
        let begun = in_background(START_TIMEOUT, move || {
            let Some(run) = Run::new(&shared, &launch, is_adopted.then_some(Found::Running))?
            else {
                return Ok(None);
            };
            if is_adopted || !run.is_observed || run.places.roots().is_empty() {
                return Ok(Some((Self { shared, key, run, sources: None }, [None, None])));
            }
            let ledger = Ledger::read(&shared.data, &run.places.folder)?;
            let is_in_place = run.places.copy.is_none();
            let sources = is_in_place.then(|| Sources::read(&shared, &run, &ledger));
            let sources = sources.flatten().map(Arc::new);
            let notices = run.access(|| {
                if let Err(error) = foreign_weights::forbid(&shared, &run, &launch.spec, &ledger) {
                    warn!(%error, "cannot keep a run from reading the weights of others");
                }
                [outputs::replaced_warning(&shared, &run, &ledger), ledger.warning_for(&run)]
            })?;
            Ok(Some((Self { shared, key, run, sources }, notices)))
        });
        let Some(begun) = begun.await else {
            let text = "the node cannot observe this run, so its code is not checked and its \
                outputs are not copied; the agent's log says why";
            if is_observed {
                reporter.notify(key, text.to_owned()).await;
            }
            return None;
        };
        let (watch, notices) = begun?;
        watch.notify(notices.into_iter().flatten()).await;
        Some(watch)
    }

    /// Reports the code whenever the program has read another version of a file.
    pub async fn report_changes(watch: Option<&Self>) -> ! {
        let Some((watch, sources)) = watch.and_then(|it| Some((it, it.sources.as_ref()?))) else {
            std::future::pending::<!>().await;
        };
        let mut backoff = POLL_BACKOFF;
        let mut last_length = None;
        let mut last_report = None;
        loop {
            backoff.wait().await;
            let journal = tokio::fs::metadata(watch.run.opened.join(JOURNAL_FILE)).await;
            let length = Some(journal.map_or(0, |journal| journal.len()));
            if std::mem::replace(&mut last_length, length) == length {
                continue;
            }

            let run = Arc::clone(&watch.run);
            let sources = Arc::clone(sources);
            let report =
                in_background(SCAN_TIMEOUT, move || sources.report(&run, &run.journal(), false))
                    .await;
            if let Some(report) = report.filter(|report| last_report.as_ref() != Some(report)) {
                last_report = Some(report.clone());
                watch.send(report).await;
            }
        }
    }

    /// Reports the code and the outputs, and copies those. Returns what a second listing needs.
    async fn finish(
        self,
        listing: Listing,
        has_run: bool,
        has_succeeded: bool,
    ) -> Option<Finished> {
        let shared = Arc::clone(&self.shared);
        let run = Arc::clone(&self.run);
        let sources = self.sources.clone();
        let ending = move || run.end(&shared, sources.as_deref(), listing, has_run);
        let (report, notices) = self.report_end(ending, listing, has_succeeded).await?;
        self.notify(notices.clone()).await;
        let finished = Finished { watch: self, report, notices, has_succeeded };
        (listing == Listing::First).then_some(finished)
    }

    /// Lists the outputs, copies and reports them. Returns the report without them, and the notices
    /// for the user.
    async fn report_end(
        &self,
        list: impl FnOnce() -> io::Result<Ended> + Send + 'static,
        listing: Listing,
        has_succeeded: bool,
    ) -> Option<(RunReport, Vec<String>)> {
        let listed = in_background(SCAN_TIMEOUT, list).await;
        let Some(Ended { report, outputs, mut notices, copies }) = listed else {
            let text = "the node cannot list the outputs of this run, so no copy is kept, and the \
                next run may overwrite them; the agent's log says why";
            self.notify(self.run.is_observed.then(|| text.to_owned())).await;
            return None;
        };

        let copied = copies.map(|copies| copies.start(Some(Arc::clone(&self.run))));
        let patience = if has_succeeded { COPY_PATIENCE } else { Duration::ZERO };
        let mut lacking = None;
        if outputs.iter().any(|output| output.is_kept)
            && let Some(copied) = copied
            && let Ok(Ok(failed)) = tokio::time::timeout(patience, copied).await
        {
            let lacking = lacking.insert(BTreeSet::new());
            if let Some(Failed { outputs, error }) = failed {
                // Another replica may still be writing them, and the second listing tries again.
                if listing != Listing::First {
                    let warn = |names: String| not_kept_warning(&names, &error.to_string());
                    notices.extend(names_of(&outputs).map(warn));
                }
                lacking.extend(outputs.into_iter().map(|output| output.path));
            }
        }
        let is_durable = |it: &Output| lacking.as_ref().is_some_and(|all| !all.contains(&it.path));
        if let Some(report) = self.run.with_outputs(report.clone(), outputs, is_durable) {
            self.send(report).await;
        }
        Some((report, notices))
    }

    async fn send(&self, report: RunReport) {
        self.shared.replicas.report_run(self.key, report).await;
    }

    async fn notify(&self, notices: impl IntoIterator<Item = String>) {
        for text in Vec::from_iter(notices) {
            self.shared.notify(self.key, text).await;
        }
    }
}

/// The observation of a replica that has ended, and what it has reported.
struct Finished {
    watch: Watch,
    report: RunReport,
    notices: Vec<String>,
    has_succeeded: bool,
}

impl Finished {
    /// Adds the outputs that other replicas have written since. `last` reports them, because no
    /// event may follow the exit of the first replica.
    async fn list_again(self, last: Key) {
        let Self { mut watch, report, notices: sent, has_succeeded } = self;
        watch.key = last;
        let shared = Arc::clone(&watch.shared);
        let run = Arc::clone(&watch.run);
        let sources = watch.sources.clone();
        let list = move || {
            let trace = run.trace_until(current_time());
            run.list(&shared, sources.as_deref(), Listing::Second, Some(&trace), report)
        };
        if let Some((_, notices)) = watch.report_end(list, Listing::Second, has_succeeded).await {
            watch.notify(notices.into_iter().filter(|notice| !sent.contains(notice))).await;
        }
    }
}

/// What is known when a run has ended.
struct Ended {
    /// Without the outputs.
    report: RunReport,
    /// Their `is_kept` says which are to be copied.
    outputs: Vec<Output>,
    /// For the user.
    notices: Vec<String>,
    /// `None` if nothing can be copied yet.
    copies: Option<Copies>,
}

/// How a replica was found when this agent started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Found {
    Running,
    Exited,
    /// It has ended at an unknown time, as in a reboot.
    Lost,
}

/// Lists and copies the outputs of the replicas that have ended while no agent ran, and returns
/// their reports. It also continues the copies that were interrupted.
pub(crate) async fn end_unseen(
    shared: &Arc<Shared>,
    mut replicas: Vec<(Launch, Found)>,
) -> BTreeMap<Key, RunReport> {
    let resuming = Arc::clone(shared);
    in_background(SCAN_TIMEOUT, move || copies::resume(&resuming)).await;

    replicas.retain(|(launch, _)| launch.spec.is_first_of_run());
    if replicas.iter().all(|(_, found)| *found == Found::Running) {
        return BTreeMap::new();
    }
    let shared = Arc::clone(shared);
    let ending = in_background(SCAN_TIMEOUT, move || {
        let log = |error: &io::Error| warn!(%error, "cannot list the outputs of a run in place");
        // All runs are registered first, so that each knows its rivals.
        let mut runs = Vec::new();
        for (launch, found) in &replicas {
            if let Ok(Some(run)) = Run::new(&shared, launch, Some(*found)).inspect_err(log) {
                runs.push(((launch.spec.id, launch.spec.fence), run));
            }
        }

        let mut reports = BTreeMap::new();
        for (key, run) in runs.iter().filter(|(_, run)| run.found != Some(Found::Running)) {
            let ended = run.end(&shared, None, Listing::Only, true).inspect_err(log);
            let Ok(Ended { report, outputs, notices, copies }) = ended else { continue };
            // No event may follow an exit.
            for notice in notices {
                warn!(job = run.name, notice);
            }
            drop(copies.map(|copies| copies.start(Some(Arc::clone(run)))));
            reports.extend(run.with_outputs(report, outputs, |_| false).map(|it| (*key, it)));
        }
        for (_, run) in runs {
            run.unregister(&shared);
        }
        Ok(reports)
    });
    ending.await.unwrap_or_default()
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.run.unregister(&self.shared);
    }
}

impl Run {
    /// Waits for the copies of earlier runs, and registers the run. Returns `None` if this node
    /// does not have its folder. Blocks.
    fn new(
        shared: &Arc<Shared>,
        launch: &Launch,
        found: Option<Found>,
    ) -> io::Result<Option<Arc<Self>>> {
        let spec = &launch.spec;
        let rights = launch.isolation.as_ref().map(|it| it.confinement.clone());
        let workspace = Path::new(spec.submit_dir.as_deref().unwrap_or_default());
        let options = spec.role.pod.options();
        // The directory in the launch of a private run is its copy.
        let copy = options.folder().map(|_| workspace);
        let submitted = copy.and(options.original_folder()).map_or(workspace, Path::new);
        let Ok(folder) = access_files(rights.as_ref(), || folder_of(submitted, copy))? else {
            return Ok(None);
        };
        let (places, overlaid) = access_files(rights.as_ref(), || {
            let project = || muster_folders::repository_of(&folder).unwrap_or(&folder).to_owned();
            (Places::find(&folder, copy), options.protects_original().then(project))
        })?;
        let is_adopted = found.is_some();

        let runs = &shared.observed_runs;
        if !is_adopted {
            let all = places.all();
            unsaved::retry(shared, |it| {
                it.run.job == spec.job_uid || overlap(&it.run.places.all(), &all)
            });
            runs.copying.wait_for_others(&spec.job_uid, &all);
        }

        let replica = shared.data.replica(&directory::name(spec));
        let logs = shared.data.logs_of(&spec.job_uid);
        let missing_at_start = access_files(rights.as_ref(), || outputs::missing(&logs, &folder))??;
        let program = spec.role.pod.main_container().command.first();
        let unseen_exit_ns = match found {
            Some(Found::Exited) => Some(modification_time(&replica.join(EXIT_FILE).metadata()?)),
            _ => None,
        };
        let run = Arc::new(Self {
            job: spec.job_uid.clone(),
            name: spec.job.name.to_string(),
            number: spec.run,
            generation: spec.fence.generation,
            program: foreign_weights::program_of(spec),
            places,
            is_observed: spec.observes_run(),
            overlaid,
            opened: replica.join(TRAINING_DIR).join(OPENED_DIR),
            rights,
            started_ns: if is_adopted { record::launch_time_ns(&replica)? } else { current_time() },
            has_one_replica: spec.gang_size == 1,
            is_python: program.is_some_and(|it| muster_shim::is_python(it)),
            found,
            unseen_exit_ns,
            missing_at_start,
            trace: Mutex::default(),
            rivals: Mutex::default(),
            has_forgotten_rivals: is_adopted.into(),
        });

        let roots = run.places.roots();
        let mut running = runs.running.lock();
        running.retain(|it| it.strong_count() > 0);
        for other in running.iter().filter_map(Weak::upgrade) {
            if other.job != run.job && overlap(&other.places.roots(), &roots) {
                other.add_rival(&run);
                run.add_rival(&other);
            }
        }
        running.push(Arc::downgrade(&run));
        Ok(Some(run))
    }

    /// Reports the code, lists the outputs, and plans their copies. Blocks.
    fn end(
        self: &Arc<Self>,
        shared: &Arc<Shared>,
        sources: Option<&Sources>,
        listing: Listing,
        has_run: bool,
    ) -> io::Result<Ended> {
        let trace = self.trace_until(self.unseen_exit_ns.unwrap_or_else(current_time));
        let report = match sources {
            Some(sources) => sources.report(self, &trace.journal, true)?,
            None => self.empty_report(),
        };
        let mut ended = self.list(shared, sources, listing, has_run.then_some(&trace), report)?;
        ended.notices.extend(sources.and_then(|sources| sources.lacking_warning(&trace.journal)));
        Ok(ended)
    }

    /// Lists the outputs, and plans their copies. `trace` is `None` if this generation has not
    /// started. Blocks.
    fn list(
        self: &Arc<Self>,
        shared: &Arc<Shared>,
        sources: Option<&Sources>,
        listing: Listing,
        trace: Option<&Rival>,
        report: RunReport,
    ) -> io::Result<Ended> {
        let Listed { outputs, notices, is_unstored } =
            outputs::list(shared, self, trace, sources, &report.observation, listing)?;

        let is_distant =
            |it: &Output| !self.places.contains(&self.places.folder.join(decode(&it.path)));
        if let Some(trace) = trace
            && outputs.iter().any(is_distant)
        {
            let mut writers = shared.observed_runs.distant_writers.lock();
            writers.retain(|(job, known)| *job != self.job || known.started_ns != trace.started_ns);
            writers.push_back((self.job.clone(), trace.clone()));
            if writers.len() > MAX_DISTANT_WRITERS {
                writers.pop_front();
            }
        }
        let copies = (!is_unstored).then(|| copies::prepare(shared, self, &outputs, listing));
        Ok(Ended { report, outputs, notices, copies })
    }

    /// Tells other runs that this one has ended, and returns what they see of it. Blocks.
    fn trace_until(&self, ended_ns: i64) -> Rival {
        let trace = Rival { ended_ns: Some(ended_ns), ..self.as_rival() };
        *self.trace.lock() = Some(trace.clone());
        trace
    }

    /// Completes the last report. Returns `None` if there is nothing to tell the coordinator.
    fn with_outputs(
        &self,
        mut report: RunReport,
        mut outputs: Vec<Output>,
        is_durable: impl Fn(&Output) -> bool,
    ) -> Option<RunReport> {
        if !self.is_observed || self.places.copy.is_some() && outputs.is_empty() {
            return None;
        }
        for output in &mut outputs {
            output.is_kept &= is_durable(output);
            output.path = shown(&output.path);
            output.link = output.link.as_deref().map(shown);
        }
        report.observation.outputs = Some(summarize(outputs, MAX_LISTED));
        Some(report)
    }

    fn unregister(&self, shared: &Shared) {
        shared.observed_runs.running.lock().retain(|it| !std::ptr::eq(it.as_ptr(), self));
        // Two runs at the same time refer to each other.
        self.rivals.lock().clear();
    }

    fn add_rival(&self, rival: &Arc<Self>) {
        let mut rivals = self.rivals.lock();
        if rivals.len() >= MAX_RIVALS {
            rivals.retain(|it| it.trace.lock().is_none());
            self.has_forgotten_rivals.store(true, Ordering::Relaxed);
        }
        rivals.push(Arc::clone(rival));
    }

    /// Whether another run may have been in the same places during this one.
    fn has_rivals(&self) -> bool {
        !self.rivals.lock().is_empty() || self.has_forgotten_rivals.load(Ordering::Relaxed)
    }

    /// Returns what other runs need to know of this one. Blocks.
    fn as_rival(&self) -> Rival {
        let trace = self.trace.lock().clone();
        trace.unwrap_or_else(|| Rival {
            started_ns: self.started_ns,
            ended_ns: self.unseen_exit_ns,
            journal: self.journal(),
            places: self.places.roots(),
        })
    }

    /// Returns the runs that were in the same places during this one. If it has written elsewhere,
    /// which `is_far` says, any run of the node may have been there too. Blocks.
    fn rivals(&self, shared: &Shared, ledger: &Ledger, is_far: bool) -> Vec<Rival> {
        let mut rivals = Vec::new();
        let mut runs = self.rivals.lock().clone();
        if is_far {
            let all = &shared.observed_runs;
            let running = Vec::from_iter(all.running.lock().iter().filter_map(Weak::upgrade));
            runs.extend(running.into_iter().filter(|run| run.job != self.job));
            let ended = all.distant_writers.lock();
            rivals.extend(ended.iter().filter(|(job, _)| *job != self.job).map(|it| it.1.clone()));
        }
        let folder = &self.places.folder;
        for run in runs {
            let mut rival = run.as_rival();
            // A run in a subdirectory may write to `..`.
            if run.places.copy.is_none() && are_nested(&run.places.folder, folder) {
                rival.places.push(folder.clone());
            }
            rivals.push(rival);
        }
        if self.has_forgotten_rivals.load(Ordering::Relaxed) {
            // Anybody may have written since a replica was lost.
            let ended_ns = (self.found != Some(Found::Lost)).then_some(ledger.last_end_ns);
            let places = self.places.roots();
            rivals.push(Rival { started_ns: 0, ended_ns, journal: Journal::default(), places });
        }

        // The kernel's clock for files lags.
        for rival in &mut rivals {
            rival.started_ns -= FILE_CLOCK_LAG_NS;
        }
        rivals
    }

    /// A journal that cannot be read is incomplete. Blocks.
    fn journal(&self) -> Journal {
        let read = || untrusted::read(&self.opened.join(JOURNAL_FILE), MAX_JOURNAL_BYTES as u64);
        let mut journal = Journal::parse(&self.access(read).flatten().unwrap_or_default());
        journal.sees_all_imports = self.is_python;
        journal.retain_writes(|path| {
            let is_overlaid = self.overlaid.as_ref().is_some_and(|it| path.starts_with(it));
            !self.places.is_private(path) && (!is_overlaid || self.places.contains(path))
        });
        journal
    }

    /// Returns the part of the job's uid that the names of its folders have.
    fn short_uid(&self) -> &str {
        self.job.0.split('-').next().unwrap_or_default()
    }

    fn empty_report(&self) -> RunReport {
        let observation = Observation { generation: self.generation, ..Observation::default() };
        RunReport { observation, ..RunReport::default() }
    }

    fn access<T: Send>(&self, work: impl FnOnce() -> T + Send) -> io::Result<T> {
        access_files(self.rights.as_ref(), work)
    }
}

/// After a failure, the record says that the run was not observed.
async fn in_background<T: Send + 'static>(
    limit: Duration,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Option<T> {
    let result = async { tokio::time::timeout(limit, tokio::task::spawn_blocking(work)).await?? };
    let result: io::Result<T> = result.await;
    result.inspect_err(|error| warn!(%error, "cannot observe a run in place")).ok()
}
