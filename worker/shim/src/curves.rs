//! Records the curves of a job from its output, its framework's logging, its event files and its
//! calls of `muster.step`.
//!
//! Every point goes to a file beside the log. The coordinator gets a summary of limited size.

mod bar;
mod diagnostics;
pub(crate) mod event_files;
mod keywords;
mod meter;
mod output;
pub(crate) mod points;
mod printed;
#[cfg(test)]
mod tests;
mod track;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use muster_health::NotFiniteLoss;
pub(crate) use muster_model::curves::Source;
use muster_model::curves::{
    Axis, CurveReport, MAX_SUMMARIZED_CURVES, Point, is_named_loss, points_per_curve,
};
use muster_model::{Metric, Timestamp};

use bar::Bar;
pub(crate) use bar::is_progress_bar;
use diagnostics::Diagnostics;
use meter::Meter;
use points::{Layout, PointWriter, Record};
use printed::Notation;
use track::Track;

/// Limit for the names from each source, so that printed settings cannot displace other values.
const MAX_NAMES_PER_SOURCE: usize = 1000;
const MAX_NAME_BYTES: usize = 256;
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);
/// Reports are written to the replicated log, so they become rarer as the job gets older.
const MIN_REPORT_INTERVAL: Duration = Duration::from_secs(5);
const MAX_REPORT_INTERVAL: Duration = Duration::from_secs(60);
const REPORTS_PER_AGE: u32 = 10;
/// A loss may overflow now and then, as with a GradScaler.
const MIN_NOT_FINITE_POINTS: u64 = 3;

fn description_of(source: Source) -> &'static str {
    match source {
        Source::Output => "its output",
        Source::EventFile => "its event files",
        Source::Step => "muster.step()",
    }
}

/// Returns the name of a framework's curve, if the program prints its own values under `name`.
fn logged_name(name: &str) -> String {
    format!("logged {name}")
}

/// One value of a curve.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Measurement {
    pub(crate) source: Source,
    /// The step or epoch that the program gave with it.
    pub(crate) position: Option<(Axis, u64)>,
    pub(crate) at: Timestamp,
    pub(crate) value: f64,
}

/// The curves of one replica.
#[derive(Debug)]
pub(crate) struct Recorder {
    tracks: BTreeMap<String, Track>,
    diagnostics: Diagnostics,
    bar: Bar,
    meter: Meter,
    /// How many names each source has introduced.
    name_counts: BTreeMap<Source, usize>,
    next_id: u16,
    writer: PointWriter,
    has_layout_changed: bool,
    has_refused_long_name: bool,
    /// Whether the coordinator may have curves from an earlier generation.
    pub(crate) continues_curves: bool,
    notices: Vec<String>,
    started: Instant,
    /// When the processes were last restarted, or continued in a new generation.
    restarted_at: Option<Timestamp>,
    /// How many trainings ran before the current one, and when that began.
    training: Option<(u32, Timestamp)>,
    /// Set while points wait to be written.
    flush_at: Option<Instant>,
    next_report: Instant,
    has_unreported_points: bool,
}

impl Recorder {
    /// Whether a value has shown that a training has begun. Programs print their settings earlier.
    pub(crate) fn has_seen_step(&self) -> bool {
        let mut tracks = self.tracks.iter();
        tracks.any(|(name, track)| track.has_steps() || muster_model::curves::is_named_loss(name))
    }

    /// Creates no file before the first point.
    pub(crate) fn new(log: &Path, limit_bytes: u64) -> Self {
        let now = Instant::now();
        Self {
            tracks: BTreeMap::new(),
            diagnostics: Diagnostics::default(),
            bar: Bar::default(),
            meter: Meter::default(),
            name_counts: BTreeMap::new(),
            next_id: 0,
            writer: PointWriter::new(log, limit_bytes),
            has_layout_changed: false,
            has_refused_long_name: false,
            continues_curves: false,
            notices: Vec::new(),
            started: now,
            restarted_at: None,
            training: None,
            flush_at: None,
            // A short job reports once, together with its exit.
            next_report: now + FLUSH_INTERVAL,
            has_unreported_points: false,
        }
    }

    pub(crate) fn record(&mut self, name: &str, measurement: Measurement) {
        self.record_as(name, measurement, Notation::Explicit, None);
    }

    /// Records a value from the logging of a framework.
    pub(crate) fn record_logged(
        &mut self,
        name: &str,
        step: Option<u64>,
        at: Timestamp,
        value: f64,
    ) {
        // An evaluation before the checkpoint is loaded would replace the whole earlier curve.
        if step == Some(0) && self.continues_curves {
            return;
        }
        let position = step.map(|step| (Axis::Step, step));
        let measurement = Measurement { source: Source::Output, position, at, value };
        // A single value before the framework's first is a setting, such as `learning_rate=5e-05`.
        let is_taken = |track: &Track| {
            track.is_assigned && (track.is_line() || self.tracks.contains_key(&logged_name(name)))
        };
        if self.tracks.get(name).is_some_and(is_taken) {
            self.record_as(&logged_name(name), measurement, Notation::Logged, None);
        } else {
            self.record_as(name, measurement, Notation::Logged, None);
        }
    }

    /// Returns a value that changes whenever the curve of this name does.
    pub(crate) fn version(&self, name: &str) -> Option<(u16, u64)> {
        self.find(name).map(Track::version)
    }

    /// Whether a curve has the program's own numbers, and not those of its printed text.
    pub(crate) fn is_exact(&self, name: &str) -> bool {
        self.find(name)
            .is_some_and(|it| it.source != Source::Output || it.notation == Notation::Logged)
    }

    /// Returns a curve as a metric of a trial.
    pub(crate) fn metric(&self, name: &str) -> Option<Metric> {
        self.find(name)?.metric(name)
    }

    fn record_as(
        &mut self,
        name: &str,
        measurement: Measurement,
        notation: Notation,
        evaluation: Option<&'static str>,
    ) {
        self.set_aside_earlier_training(name, measurement);

        let Measurement { source, position, at, value } = measurement;
        let restarted_at = self.restarted_at;
        let track = match self.tracks.get_mut(name) {
            Some(track) if (track.source, track.notation) > (source, notation) => return,
            Some(track) if (track.source, track.notation) == (source, notation) => track,
            _ => match self.add_track(name, measurement) {
                Some(track) => track,
                None => return,
            },
        };

        track.notation = notation;
        track.evaluation = evaluation;
        let id = track.id;
        self.has_layout_changed |= track.push(measurement, restarted_at);
        let point = Point::new(position.map_or(0, |(_, step)| step), value);
        self.writer.push(Record { curve: id, at, point });
        self.has_unreported_points = true;
        self.flush_at.get_or_insert_with(|| Instant::now() + FLUSH_INTERVAL);
        if self.writer.is_buffer_full() {
            self.flush();
        }
    }

    /// Renames a curve whose steps a later training counts again. The name and its steps must be
    /// those of the current training, because model versions look up the values of checkpoints.
    fn set_aside_earlier_training(&mut self, name: &str, measurement: Measurement) {
        let Some((round @ 1.., began)) = self.training else { return };
        if measurement.source != Source::Output
            && self.tracks.get(name).is_some_and(|track| track.starts_again(measurement, began))
            && self.name_counts[&measurement.source] < MAX_NAMES_PER_SOURCE
            && let Some(mut track) = self.tracks.remove(name)
        {
            track.is_set_aside = true;
            self.tracks.insert(format!("{name} (before training {})", round + 1), track);
            self.has_layout_changed = true;
        }
    }

    /// Starts a curve, in place of one with that name from a worse source.
    fn add_track(&mut self, name: &str, first: Measurement) -> Option<&mut Track> {
        if name.len() > MAX_NAME_BYTES {
            if !std::mem::replace(&mut self.has_refused_long_name, true) {
                self.notices.push(format!(
                    "{:?}... gets no curve: a name has at most {MAX_NAME_BYTES} bytes",
                    name.chars().take(40).collect::<String>()
                ));
            }
            return None;
        }

        let count = self.name_counts.entry(first.source).or_default();
        *count = count.saturating_add(1);
        if *count > MAX_NAMES_PER_SOURCE {
            if *count == MAX_NAMES_PER_SOURCE + 1 {
                self.notices.push(format!(
                    "{name:?} and later new names get no curves: only the first \
                     {MAX_NAMES_PER_SOURCE} names from {} are recorded; use fewer names",
                    description_of(first.source)
                ));
            }
            return None;
        }

        let track = Track::new(self.next_id, first.source, first.position.map(|(axis, _)| axis));
        self.next_id += 1;
        self.has_layout_changed = true;
        self.tracks.insert(name.to_owned(), track);
        self.tracks.get_mut(name)
    }

    /// Returns the loss whose latest values have been NaN or infinite the longest.
    pub(crate) fn not_finite_loss(&self) -> Option<NotFiniteLoss> {
        let losses = self.tracks.iter().filter(|(name, track)| {
            let mut words = name.split(|it: char| !it.is_alphabetic());
            track.not_finite_count >= MIN_NOT_FINITE_POINTS
                && !track.is_set_aside
                && words.any(|word| word.eq_ignore_ascii_case("loss"))
        });
        let (name, track) = losses.max_by_key(|(_, track)| track.not_finite_count)?;
        Some(NotFiniteLoss { curve: name.clone(), points: track.not_finite_count })
    }

    /// Notes that the processes continue from a checkpoint, and may repeat steps.
    pub(crate) fn expect_repeated_steps(&mut self, now: Timestamp) {
        self.restarted_at = Some(now);
    }

    /// Notes a call of `muster.init` in the training that follows `round` others. A further call in
    /// the same training comes from a process that its launcher has restarted.
    pub(crate) fn enter_training(&mut self, round: u32, now: Timestamp) {
        if self.training.is_some_and(|(current, _)| current == round) {
            self.expect_repeated_steps(now);
        } else {
            self.training = Some((round, now));
        }
    }

    /// Makes the next report due.
    pub(crate) fn report_soon(&mut self) {
        self.next_report = Instant::now();
    }

    /// Returns when [`Self::poll`] has something to do.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let report_at = self.has_unreported_points.then_some(self.next_report);
        self.flush_at.into_iter().chain(report_at).min()
    }

    /// Writes the points that are due, and returns a report if one is due.
    pub(crate) fn poll(&mut self, now: Instant) -> Option<CurveReport> {
        if self.has_unreported_points && now >= self.next_report {
            let interval = (now - self.started) / REPORTS_PER_AGE;
            self.next_report = now + interval.clamp(MIN_REPORT_INTERVAL, MAX_REPORT_INTERVAL);
            let mut report = self.finish()?;
            // A message such as `resumed, loss 0.3` would take the steps from an earlier curve
            // before the program reports its first real value.
            if self.continues_curves {
                report.curves.retain(|name, _| !self.tracks[name].is_mention());
            }
            return Some(report);
        }
        if self.flush_at.is_some_and(|at| at <= now) {
            self.flush();
        }
        None
    }

    /// Writes all points, and returns their summary if there are any.
    pub(crate) fn finish(&mut self) -> Option<CurveReport> {
        self.flush();
        self.has_unreported_points = false;
        (!self.tracks.is_empty()).then(|| self.report())
    }

    /// Returns the warnings for the job's events.
    pub(crate) fn take_notices(&mut self) -> Vec<String> {
        std::mem::take(&mut self.notices)
    }

    fn flush(&mut self) {
        self.flush_at = None;
        let layout = std::mem::take(&mut self.has_layout_changed).then(|| {
            let tracks = self.tracks.iter().map(|(name, track)| (name.clone(), track.layout()));
            tracks.collect::<Layout>()
        });
        if let Err(error) = self.writer.flush(layout.as_ref()) {
            self.notices
                .push(format!("from now on, only a summary of its curves is kept: {error}"));
        }
    }

    fn report(&self) -> CurveReport {
        // The loss comes first, and then what the program has reported on purpose. Otherwise,
        // lines come before single values. Among lines, those with long names are mostly details,
        // such as the norms of layers. Among single values, results follow the printed settings.
        let mut tracks: Vec<_> = self.tracks.iter().collect();
        tracks.sort_by_cached_key(|(name, track)| {
            let rank = if track.is_line() { name.len() } else { usize::from(u16::MAX - track.id) };
            let is_loss = is_named_loss(name);
            let is_loss_line = is_loss && track.is_line();
            let is_informal = track.notation == Notation::Informal;
            let is_reported = track.source == Source::Step;
            (!is_loss_line, !is_reported, !track.is_line(), is_informal, !is_loss, rank, *name)
        });
        // Model versions take their metrics from the summary, so it has no earlier training's.
        tracks.retain(|(_, track)| !track.is_set_aside);
        tracks.truncate(MAX_SUMMARIZED_CURVES);
        let omitted = self.tracks.len() - tracks.len();

        let limit = points_per_curve(tracks.iter().filter(|(_, track)| track.is_line()).count());
        let curves = tracks.into_iter().map(|(name, track)| (name.clone(), track.summary(limit)));
        CurveReport {
            curves: curves.collect(),
            omitted: omitted as u32,
            is_truncated: self.writer.has_stopped(),
        }
    }
}
