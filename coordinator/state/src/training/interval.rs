//! Shortens the interval between periodic checkpoints for a job that is interrupted often.

use muster_model::{Millis, Timestamp, TrainingSettings};

use super::timeline::{Ending, Span};

const MIN_REQUESTED: Millis = Millis(1000);
/// Every checkpoint costs the coordinator several commits, however short the pause is.
const MIN_OPTIMUM: Millis = Millis(500);
/// One failure says too little to overrule the user's interval. Muster's own rests on even less,
/// and the estimate grows again while the job runs undisturbed.
const FAILURES_TO_OVERRULE_USER: u64 = 2;
/// An automatic interval is at least this many times as long as a write in the background. Such a
/// write hardly pauses the job, but takes its share of the cores and of a disk that others use.
const MIN_INTERVAL_PER_WRITE: u64 = 2;
/// The pause that is assumed until the job has committed a checkpoint.
const ASSUMED_PAUSE: Millis = Millis(1000);

/// Returns the program's interval, or Young's optimum for the observed failures if that is shorter.
///
/// Exceptions do not count: saving more often would only push out the checkpoints from before a
/// bug. `write` is how long the latest checkpoint was written in the background.
pub(super) fn effective(
    settings: &TrainingSettings,
    spans: &[Span],
    write: Millis,
    now: Timestamp,
) -> Option<Millis> {
    let requested = settings.interval?.max(MIN_REQUESTED);
    let mut failures = 0;
    let mut training = 0;
    let mut paused = 0;
    let mut commits = 0;
    for span in spans {
        let Some(first_step) = span.first_step else { continue };
        let has_failed =
            span.end.as_ref().is_some_and(|end| matches!(end.reason, Ending::Failed(_)));
        failures += u64::from(has_failed && span.fault.is_none());
        training += span.until(now).since(first_step).0;
        if let Some(count) = span.commits {
            paused = span.paused.0.saturating_add(paused);
            commits += u64::from(count);
        }
    }
    let needed = if settings.has_automatic_interval { 1 } else { FAILURES_TO_OVERRULE_USER };
    if failures < needed {
        return Some(requested);
    }
    let pause = paused.checked_div(commits).unwrap_or(ASSUMED_PAUSE.0);
    let optimum = Millis(pause.saturating_mul(2 * training / failures).isqrt());
    let rest = if settings.has_automatic_interval { write.0 } else { 0 };
    let rest = Millis(rest.saturating_mul(MIN_INTERVAL_PER_WRITE));
    Some(optimum.max(rest).clamp(MIN_OPTIMUM, requested))
}

#[cfg(test)]
mod tests {
    use super::super::timeline::End;
    use super::*;

    /// A generation that trained for 100 s and paused for 2 s at each of its checkpoints.
    fn generation(reason: Ending) -> Span {
        Span {
            first_step: Some(Timestamp(0)),
            commits: Some(3),
            paused: Millis(6000),
            end: Some(End { at: Timestamp(100_000), reason }),
            ..Span::default()
        }
    }

    fn interval(seconds: u64, has_automatic_interval: bool, spans: &[Span]) -> Millis {
        let interval = Some(Millis::from_secs(seconds));
        let settings = TrainingSettings { interval, has_automatic_interval, ..Default::default() };
        effective(&settings, spans, Millis(8000), Timestamp(100_000)).unwrap()
    }

    #[test]
    fn an_automatic_interval_shortens_at_the_first_failure() {
        assert_eq!(interval(600, true, &[generation(Ending::Stopped)]), Millis(600_000));
        let failed = generation(Ending::Failed("killed".into()));
        let without_pause = Span { paused: Millis(0), ..failed.clone() };
        assert_eq!(interval(600, true, &[failed]), Millis(20_000));
        assert_eq!(interval(600, true, &[without_pause]), Millis(16_000));
    }

    #[test]
    fn repeated_failures_shorten_the_interval_and_never_extend_it() {
        let seconds = |requested, spans: &[Span]| interval(requested, false, spans).0 / 1000;
        let failed = || generation(Ending::Failed("killed".into()));
        assert_eq!(seconds(600, &[failed(), generation(Ending::Stopped)]), 600);
        assert_eq!(seconds(600, &[failed(), failed()]), 20);
        assert_eq!(seconds(5, &[failed(), failed()]), 5);
        let without_pause = || Span { paused: Millis(0), ..failed() };
        let spans = [without_pause(), without_pause()];
        assert_eq!(interval(5, false, &spans), MIN_OPTIMUM);
    }
}
