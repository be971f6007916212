//! `--time`, `--signal` and `--max-restarts`.

use muster_model::EarlySignal;

use crate::options::Program;

/// How long a training may take, and how often it may fail.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Limits {
    pub(crate) seconds: Option<u64>,
    pub(crate) signal: Option<EarlySignal>,
    pub(crate) restarts: Option<u32>,
    /// How long the job is kept after it ends, if it must delete itself because the client has
    /// detached.
    pub(crate) ttl_seconds: Option<u64>,
}

/// How long a self-deleting job is kept, so that a client that follows it can read its last lines.
const SELF_DELETE_TTL_SECONDS: u64 = 10;

impl Limits {
    pub(crate) fn read(flags: &Program, problems: &mut Vec<String>) -> Self {
        let seconds = flags.time.as_deref().and_then(|text| {
            let seconds = seconds(text).filter(|seconds| *seconds > 0);
            if seconds.is_none() {
                problems.push(format!(
                    "--time {text}: write minutes, HOURS:MINUTES:SECONDS or DAYS-HOURS as for \
                     Slurm, or a unit, such as 90s or 2h"
                ));
            }
            seconds
        });
        let signal = flags.signal.as_deref().and_then(|text| match text.parse::<EarlySignal>() {
            Ok(signal) => Some(signal),
            Err(error) => {
                problems.push(format!("--signal {text}: {error}"));
                None
            }
        });
        if let Some((seconds, signal)) = seconds.zip(signal)
            && signal.before.0 / 1000 >= seconds
        {
            problems.push(format!(
                "--signal {signal}: the whole --time is {seconds} seconds; send it later or set a \
                 longer time"
            ));
        }
        Self { seconds, signal, restarts: flags.max_restarts, ttl_seconds: None }
    }

    /// Makes the job delete itself when it ends, for `--detach --rm`.
    pub(crate) fn with_self_deletion(self, deletes: bool) -> Self {
        Self { ttl_seconds: deletes.then_some(SELF_DELETE_TTL_SECONDS), ..self }
    }
}

/// Parses a time as Slurm does: MINUTES, MINUTES:SECONDS, HOURS:MINUTES:SECONDS, DAYS-HOURS,
/// DAYS-HOURS:MINUTES or DAYS-HOURS:MINUTES:SECONDS. A number may also have a unit: 90s, 30m, 2h,
/// 1d.
fn seconds(text: &str) -> Option<u64> {
    const UNITS: [(char, u64); 4] = [('s', 1), ('m', 60), ('h', 3600), ('d', 86_400)];
    if let Some((unit, factor)) = UNITS.into_iter().find(|(unit, _)| text.ends_with(*unit)) {
        return text.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(factor);
    }
    let (days, rest) = match text.split_once('-') {
        Some((days, rest)) => (Some(days.parse::<u64>().ok()?), rest),
        None => (None, text),
    };
    let parts = rest.split(':').map(str::parse::<u64>).collect::<Result<Vec<_>, _>>().ok()?;
    let factors: &[u64] = match (days, parts.len()) {
        (None, 1 | 2) => &[60, 1],
        (None, 3) | (Some(_), 1..=3) => &[3600, 60, 1],
        _ => return None,
    };
    let days = days.unwrap_or(0).checked_mul(86_400)?;
    parts
        .iter()
        .zip(factors)
        .try_fold(days, |sum, (part, factor)| sum.checked_add(part.checked_mul(*factor)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_written_as_for_slurm() {
        for (text, expected) in [
            ("30", Some(1800)),
            ("1:30", Some(90)),
            ("2:00:05", Some(7205)),
            ("1-2", Some(93_600)),
            ("1-02:03", Some(93_780)),
            ("1-02:03:04", Some(93_784)),
            ("90s", Some(90)),
            ("2h", Some(7200)),
            ("", None),
            ("1:2:3:4", None),
            ("-5", None),
            ("x", None),
            ("99999999999999999999d", None),
        ] {
            assert_eq!(seconds(text), expected, "{text}");
        }
    }

    #[test]
    fn a_signal_needs_a_longer_time() {
        let read = |time: Option<&str>, signal: &str| {
            let time = time.map(str::to_owned);
            let signal = Some(signal.to_owned());
            let mut problems = Vec::new();
            let limits =
                Limits::read(&Program { time, signal, ..Program::default() }, &mut problems);
            limits.signal.filter(|_| problems.is_empty()).ok_or(problems)
        };
        assert!(read(Some("2"), "USR1@60").is_ok());
        assert!(read(None, "USR1").is_ok(), "a preemption sends it, too");
        for (time, signal) in [(Some("1"), "USR1@60"), (Some("5"), "USR9@60")] {
            assert_eq!(read(time, signal).unwrap_err().len(), 1, "{time:?} {signal}");
        }
    }
}
