//! `--time`, `--signal`, and the options for restarts.

use muster_model::annotations::ValueType;
use muster_model::{BareNumber, EarlySignal, RestartArguments, parse_duration};

use crate::options::Program;

/// How long a training may take, and how often it may fail.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Limits {
    pub(crate) seconds: Option<u64>,
    pub(crate) signal: Option<EarlySignal>,
    pub(crate) restarts: Option<u32>,
    pub(crate) hang_after: Option<String>,
    /// The findings at which it fails, separated by commas.
    pub(crate) fail_on: Option<String>,
    pub(crate) restart_arguments: Option<String>,
    pub auto_resumes: bool,
    /// Whether restarts repeat the imports.
    pub(crate) restarts_cold: bool,
    /// Whether the node must leave the program's Python processes alone.
    pub(crate) is_unobserved: bool,
    /// How long the job is kept after it ends, if it must delete itself because the client has
    /// detached.
    pub(crate) ttl_seconds: Option<u64>,
    /// How long the program may take to stop, if not as long as any pod.
    pub(crate) grace_seconds: Option<u64>,
}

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
        let signal = flags.signal.as_deref().and_then(|text| match signal(text) {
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

        let grace_seconds = flags.grace_period.as_deref().and_then(|text| {
            let parsed = parse_duration(text, BareNumber::Seconds);
            let parsed =
                parsed.map_err(|error| problems.push(format!("--grace-period {text}: {error}")));
            parsed.ok().map(|time| time.as_secs() + u64::from(time.subsec_nanos() > 0))
        });

        if let Some(text) = &flags.hang_after
            && let Err(error) = ValueType::Duration.canonical(text)
        {
            problems.push(format!("--hang-after {text}: {error}"));
        }

        for text in &flags.fail_on {
            if let Err(error) = ValueType::Findings.canonical(text) {
                problems.push(format!("--fail-on {text}: {error}"));
            }
        }

        let restart_arguments = flags.restart_args.clone();
        if let Some(line) = &restart_arguments
            && let Err(error) = line.parse::<RestartArguments>()
        {
            problems.push(format!("--restart-args {line}: {error}"));
        }

        Self {
            seconds,
            signal,
            restarts: flags.max_restarts,
            hang_after: flags.hang_after.clone(),
            fail_on: (!flags.fail_on.is_empty()).then(|| flags.fail_on.join(",")),
            // A standby also needs a hook in the program, to learn its imports.
            restarts_cold: flags.no_warm_start || flags.no_observe,
            is_unobserved: flags.no_observe,
            restart_arguments,
            auto_resumes: flags.auto_resume,
            ttl_seconds: None,
            grace_seconds,
        }
    }

    /// Makes the job delete itself when it ends, for `--detach --rm`.
    pub(crate) fn with_self_deletion(self, deletes: bool) -> Self {
        let seconds = muster_model::RunPolicy::SELF_DELETION_DELAY.0 / 1000;
        Self { ttl_seconds: deletes.then_some(seconds), ..self }
    }
}

/// Parses `SIGNAL[@TIME]`.
fn signal(text: &str) -> Result<EarlySignal, String> {
    let name = text.split('@').next().unwrap_or(text);
    let mut signal = name.parse::<EarlySignal>().map_err(|error| error.to_string())?;
    if let Some((_, lead)) = text.split_once('@') {
        let lead = parse_duration(lead.trim(), BareNumber::Seconds);
        let lead = lead.map_err(|error| error.to_string())?;
        if lead.subsec_nanos() > 0 {
            return Err("use a whole number of seconds".into());
        }
        signal.before = lead.into();
    }
    Ok(signal)
}

/// Parses a whole number of seconds, written as for Slurm or with units.
fn seconds(text: &str) -> Option<u64> {
    let span = parse_duration(text, BareNumber::SlurmMinutes).ok()?;
    (span.subsec_nanos() == 0).then_some(span.as_secs())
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
            ("1h30m", Some(5400)),
            ("1.5s", None),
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
    fn the_lead_time_of_a_signal_is_seconds_or_has_units() {
        for text in ["USR1@90", "USR1@90s", "USR1@1m30s", "USR1@1.5m", "USR1@0:01:30"] {
            assert_eq!(signal(text).unwrap().to_string(), "USR1@90", "{text}");
        }
        for text in ["USR1@", "USR1@soon", "USR1@500ms", "USR1@1:30"] {
            assert!(signal(text).is_err(), "{text}");
        }
    }

    #[test]
    fn hang_after_needs_a_unit() {
        for (text, count) in [("5m", 0), ("5", 1), ("0s", 1)] {
            let mut problems = Vec::new();
            let flags = Program { hang_after: Some(text.into()), ..Program::default() };
            Limits::read(&flags, &mut problems);
            assert_eq!(problems.len(), count, "{text}");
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
            if !problems.is_empty() {
                return Err(problems);
            }
            limits.signal.ok_or(problems)
        };
        assert!(read(Some("2"), "USR1@60").is_ok());
        assert!(read(None, "USR1").is_ok(), "a preemption sends it, too");
        for (time, signal) in [(Some("1"), "USR1@60"), (Some("5"), "USR9@60")] {
            assert_eq!(read(time, signal).unwrap_err().len(), 1, "{time:?} {signal}");
        }
    }
}
