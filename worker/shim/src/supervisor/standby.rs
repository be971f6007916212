//! The two parts that a shim plays for [standbys](crate::standby): a running replica forecasts its
//! next generation, and a standby runs the imports until its generation starts.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use muster_model::{EnvTemplate, ExitStatus, GenerationContext, Millis};

use super::shutdown::{Event, Replica};
use super::{Phase, Supervisor};
use crate::failure::Failure;
use crate::log_file::LogFile;
use crate::output::Output;
use crate::program::{self, ProcessContext, Program};
use crate::protocol::Report;
use crate::spawn::Input;
use crate::standby::{
    self, Forecast, ImportRecords, Interpreters, PLANNER_ARGUMENTS, PythonCall, Readiness, Renaming,
};
use crate::watch::Watch;

/// The processes are inspected at doubling intervals, because a shell may start Python late.
const MIN_INSPECTION_INTERVAL: Duration = Duration::from_secs(1);
const MAX_INSPECTION_INTERVAL: Duration = Duration::from_secs(60);
/// Each forecast repeats the imports, so a program that keeps starting other Pythons gets no more.
const MAX_FORECASTS: u32 = 5;
/// A job that has run this many times as long as its imports took loses at most 2 % of its time if
/// a standby repeats them on its cores.
const RUN_TIME_PER_IMPORT_TIME: u32 = 50;
/// A report has to fit into the buffer of the control socket.
const MAX_FORECAST_BYTES: usize = 128 << 10;
const EARLY_FAILURE_WINDOW: Duration = Duration::from_secs(10);
/// How long unused interpreters get to remove their temporary files.
const DISMISSAL_GRACE: Millis = Millis(1000);

/// The schedule and the result of a running replica's inspections.
#[derive(Debug)]
pub(super) struct Forecaster {
    pub(super) next_inspection: Instant,
    interval: Duration,
    started_with: GenerationContext,
    calls: Vec<PythonCall>,
    forecast_count: u32,
    started: Instant,
    /// How long it took until the first calls were seen. It stands for the time of the imports in a
    /// program that is not observed.
    time_to_first_calls: Option<Duration>,
    needs_idle_cores: bool,
}

impl Forecaster {
    /// Returns the time from which the imports are cheap enough for busy cores, if that is known.
    fn affordable_from(&self, import_times: &BTreeMap<i32, String>) -> Option<Instant> {
        let times = import_times.values().filter_map(|text| text.trim().parse::<u32>().ok());
        let longest = times.max().map(|millis| Duration::from_millis(millis.into()));
        Some(self.started + longest.or(self.time_to_first_calls)? * RUN_TIME_PER_IMPORT_TIME)
    }
}

impl Supervisor {
    fn main_program(&self, context: &GenerationContext, local_rank: u32) -> Option<Program> {
        self.resolve(self.main_index(), ProcessContext { opened: Some(context), local_rank }).ok()
    }

    fn directory_name(&self) -> String {
        self.directory.file_name().unwrap_or_default().to_string_lossy().into_owned()
    }

    pub(super) fn schedule_forecast(&mut self, context: &GenerationContext) {
        self.forecaster = self.launch.standby_after.map(|delay| Forecaster {
            next_inspection: Instant::now()
                + Duration::from_millis(delay.0).max(MIN_INSPECTION_INTERVAL),
            interval: MIN_INSPECTION_INTERVAL,
            started_with: context.clone(),
            calls: Vec::new(),
            forecast_count: 0,
            started: Instant::now(),
            time_to_first_calls: None,
            needs_idle_cores: self.launch.standby_needs_idle_cores && !self.launch.spec.has_failed,
        });
    }

    /// Does the work of both parts that is due.
    pub(super) fn serve_standby(&mut self) {
        self.inspect_if_due();
        if let Some(interpreters) = &mut self.interpreters {
            interpreters.poll(&mut self.children);
            for reason in std::mem::take(&mut interpreters.refusals) {
                self.control.notice(format!("a restart was cold, because {reason}"));
            }
            if self.launch.is_standby {
                self.control.report_change(Report::Readiness(interpreters.readiness()));
            }
            if let Some(reason) = interpreters.outdated.take() {
                self.fail(Failure::transient(format!("{reason}; the next start is cold")));
            }
        }

        // The agent has no use for this standby, or has exited.
        let is_abandoned = self.launch.is_standby && !self.control.is_connected();
        if is_abandoned && matches!(self.phase, Phase::Preparing { .. }) {
            self.dismiss_interpreters();
            self.exit_status = Some(ExitStatus::NeverStarted);
            // Dismissed interpreters exit by themselves, so no SIGTERM is sent.
            self.shutdown.handle(Event::Stop(DISMISSAL_GRACE, Replica::Idle), Instant::now());
            self.phase = Phase::Stopping;
            self.reap();
        }
    }

    pub(super) fn dismiss_interpreters(&mut self) {
        if let Some(interpreters) = &mut self.interpreters {
            interpreters.dismiss();
        }
    }

    fn inspect_if_due(&mut self) {
        let now = Instant::now();
        let due = self.forecaster.take_if(|forecaster| now >= forecaster.next_inspection);
        let Some(mut forecaster) = due else { return };
        forecaster.next_inspection = now + forecaster.interval;
        forecaster.interval = (forecaster.interval * 2).min(MAX_INSPECTION_INTERVAL);

        let records = ImportRecords::Compiler.collect(&self.directory);
        let mut is_changed = false;
        if self.phase == Phase::Running && forecaster.forecast_count < MAX_FORECASTS {
            let calls = self.python_calls(&forecaster.started_with, records);
            is_changed = calls
                .iter()
                .any(|call| !forecaster.calls.iter().any(|earlier| call.is_served_by(earlier)));
            if is_changed {
                forecaster.calls = calls;
                forecaster.forecast_count += 1;
                forecaster.time_to_first_calls.get_or_insert(now - forecaster.started);
            } else if forecaster.calls.is_empty() {
                let reason = "it runs no Python that a standby could replace";
                self.control.report_change(Report::Readiness(Readiness::NotYet(reason.into())));
            }
        }

        let import_times = ImportRecords::Time.collect(&self.directory);
        if forecaster.needs_idle_cores
            && let Some(affordable) = forecaster.affordable_from(&import_times)
        {
            if affordable <= now {
                forecaster.needs_idle_cores = false;
                is_changed = true;
            } else {
                forecaster.next_inspection = forecaster.next_inspection.min(affordable);
            }
        }

        self.forecaster = Some(forecaster);
        if is_changed {
            self.send_forecast();
        }
    }

    fn python_calls(
        &self,
        started_with: &GenerationContext,
        records: BTreeMap<i32, String>,
    ) -> Vec<PythonCall> {
        let Some(first) = self.main_program(started_with, 0) else { return Vec::new() };
        let inherited = |local_rank| Some(self.main_program(started_with, local_rank)?.environment);
        standby::python_calls(&self.children.main_processes(), records, &first.directory, inherited)
    }

    /// Reports what the generation after the current one will start, if that is known.
    pub(super) fn send_forecast(&mut self) {
        let Some((forecaster, opened)) = self.forecaster.as_ref().zip(self.opened.as_ref()) else {
            return;
        };
        if forecaster.calls.is_empty() {
            return;
        }

        let forecast = Forecast {
            directory_name: self.directory_name(),
            marker: self.launch.marker.clone(),
            started_with: forecaster.started_with.clone(),
            next: standby::next_context(&self.launch.spec.job_uid, opened),
            calls: forecaster.calls.clone(),
            // A replica changes its generation if it survives the failure of another.
            needs_idle_cores: forecaster.needs_idle_cores
                && opened.generation == forecaster.started_with.generation,
        };
        if crate::protocol::line(&forecast).len() > MAX_FORECAST_BYTES {
            let reason = "its commands and variables are too long for a standby";
            return self.control.report_change(Report::Readiness(Readiness::Cold(reason.into())));
        }
        self.control.report(Report::Forecast(Box::new(forecast)));
    }

    /// Starts an interpreter for each call.
    pub(super) fn preload(&mut self, forecast: &Forecast) {
        if !self.launch.is_standby || self.interpreters.is_some() {
            return;
        }
        match self.start_interpreters(forecast) {
            Ok(interpreters) => self.interpreters = Some(interpreters),
            // The replica itself may still be claimed, and start cold.
            Err(failure) => {
                self.control.report_change(Report::Readiness(Readiness::Cold(failure.reason)))
            }
        }
    }

    fn start_interpreters(&mut self, forecast: &Forecast) -> Result<Interpreters, Failure> {
        let failed = |error| Failure::transient(format!("cannot start Python: {error}"));
        // An import may look up the replica's name, or read the files of the job's kind.
        self.write_generation_files(&forecast.next)?;
        let mut interpreters = Interpreters::install(&self.directory).map_err(failed)?;

        let index = self.main_index();
        let renaming = Renaming::new(forecast, &self.directory_name(), &self.launch.marker);
        for call in &forecast.calls {
            let process =
                ProcessContext { opened: Some(&forecast.next), local_rank: call.local_rank };
            let mut planner = self.resolve(index, process)?;
            let command: Vec<String> =
                call.command.iter().map(|word| renaming.apply(word)).collect();
            planner.environment = call.variables(&planner.environment, &renaming);
            planner.directory = renaming.apply(&call.directory);
            let container = self.container(index);
            planner.file =
                program::find_in(&self.launch, container, &self.namespaces, &planner, &command[0])?;

            planner.argv = vec![command[0].clone()];
            planner.argv.extend(PLANNER_ARGUMENTS.map(str::to_owned));
            planner.argv.push(call.compiler_import.clone());
            planner.argv.push(planner.file.display().to_string());
            planner.argv.extend(command);
            let started = self.spawn(index, &planner, Input::Nothing);
            interpreters.add(started.map_err(|(_, error)| failed(error))?, &mut self.children);
        }
        Ok(interpreters)
    }

    /// Turns the standby into the replica of its generation.
    pub(super) fn claim(&mut self, variables: Vec<EnvTemplate>) {
        if !self.launch.is_standby || !matches!(self.phase, Phase::Preparing { .. }) {
            return;
        }
        self.launch.is_standby = false;
        self.launch.spec.role.env = variables;
        self.watch = Watch::new(&self.launch.spec);
        match LogFile::open(&self.launch.log.file, self.launch.log.limit) {
            Ok(log) => self.output = Output::new(log),
            Err(error) => {
                return self.fail(Failure::transient(format!("cannot open its log: {error}")));
            }
        }
        self.next_init();
    }

    /// Turns an early failure after a warm start into one that is retried. The agent prepares that
    /// start cold, so it shows whether the program is at fault.
    pub(super) fn excuse_warm_start(&self, status: ExitStatus) -> ExitStatus {
        let last_use = self.interpreters.as_ref().and_then(Interpreters::last_use);
        let is_early = last_use.is_some_and(|at| at.elapsed() < EARLY_FAILURE_WINDOW);
        if is_early && !self.shutdown.is_requested() && matches!(status, ExitStatus::Code(1..128)) {
            let reason =
                format!("it ended with {status} right after a warm start; the next is cold");
            return Failure::transient(reason).into();
        }
        status
    }
}
