//! When a pipeline runs again: by the clock or after a while. Times are seconds of Unix time, and days are those of UTC.

use croner::Cron;
use croner::parser::{CronParser, Seconds, Year};
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};

/// The words for common schedules.
const WORDS: [(&str, &str); 7] = [
    ("@yearly", "0 0 0 1 1 *"),
    ("@annually", "0 0 0 1 1 *"),
    ("@monthly", "0 0 0 1 * *"),
    ("@weekly", "0 0 0 * * 0"),
    ("@daily", "0 0 0 * * *"),
    ("@midnight", "0 0 0 * * *"),
    ("@hourly", "0 0 * * * *"),
];

/// See the module.
#[derive(Debug, Clone, PartialEq)]
pub enum Schedule {
    /// At the times that an expression names.
    Clock(Box<Cron>),
    /// After so many seconds.
    Interval(i64),
}

/// Why a cron expression is invalid.
#[derive(Debug, thiserror::Error)]
pub enum ScheduleError {
    /// The text after `@every` is not a duration.
    #[error("{0:?} is not a duration; write it as 90s, 30m or 1h30m")]
    InvalidInterval(String),
    /// The duration after `@every` is less than a second.
    #[error("the interval must be at least one second")]
    IntervalTooShort,
    /// The expression has this many fields, instead of five or six.
    #[error(
        "it has {0} fields, but needs six: second, minute, hour, day, month and day of the week, as in \
         \"0 30 2 * * *\" for 2:30 each day"
    )]
    FieldCount(usize),
    /// A field is invalid.
    #[error(transparent)]
    InvalidField(#[from] croner::errors::CronError),
}

impl Schedule {
    /// Reads a cron expression as Kubeflow's scheduler does: it begins with the seconds, and the day of the week may be missing.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn cron(text: &str) -> Result<Self, ScheduleError> {
        let text = text.trim();
        if let Some(span) = text.strip_prefix("@every ") {
            let span: SignedDuration =
                span.trim().parse().map_err(|_| ScheduleError::InvalidInterval(span.into()))?;
            return match span.as_secs() {
                ..1 => Err(ScheduleError::IntervalTooShort),
                seconds => Ok(Self::Interval(seconds)),
            };
        }
        let known = WORDS.into_iter().find(|(word, _)| *word == text);
        let mut fields: Vec<&str> = known.map_or(text, |(_, fields)| fields).split(' ').collect();
        fields.retain(|field| !field.is_empty());
        match fields.len() {
            5 => fields.push("*"),
            6 => {}
            count => return Err(ScheduleError::FieldCount(count)),
        }
        let fields: Vec<&str> =
            fields.into_iter().map(|field| if field == "?" { "*" } else { field }).collect();
        let parser =
            CronParser::builder().seconds(Seconds::Required).year(Year::Disallowed).build();
        let cron = parser.parse(&fields.join(" "))?;
        Ok(Self::Clock(Box::new(cron)))
    }

    /// The first time after another one; `None`: there is none.
    #[must_use]
    pub fn next(&self, after: i64) -> Option<i64> {
        match self {
            Self::Interval(seconds) => after.checked_add(*seconds),
            Self::Clock(cron) => seconds(cron.find_next_occurrence(&civil(after)?, false).ok()?),
        }
    }

    /// The last time that is not after `now`, given one before.
    #[must_use]
    pub fn latest(&self, before: i64, now: i64) -> i64 {
        match self {
            Self::Interval(seconds) => (now - (now - before).rem_euclid(*seconds)).max(before),
            Self::Clock(cron) => {
                let found =
                    civil(now).and_then(|now| cron.find_previous_occurrence(&now, true).ok());
                found.and_then(seconds).unwrap_or(before).max(before)
            }
        }
    }
}

fn civil(at: i64) -> Option<DateTime> {
    Some(TimeZone::UTC.to_datetime(Timestamp::from_second(at).ok()?))
}

fn seconds(at: DateTime) -> Option<i64> {
    Some(TimeZone::UTC.to_timestamp(at).ok()?.as_second())
}

/// How the parts of a date are written in Go, and otherwise.
const GO: [(&str, &str); 13] = [
    ("2006", "%Y"),
    ("January", "%B"),
    ("Jan", "%b"),
    ("Monday", "%A"),
    ("Mon", "%a"),
    ("01", "%m"),
    ("02", "%d"),
    ("15", "%H"),
    ("03", "%I"),
    ("04", "%M"),
    ("05", "%S"),
    ("PM", "%p"),
    ("06", "%y"),
];

/// What can stand in the parameters of a recurring run.
#[derive(Debug, Clone, Copy)]
pub struct Macros<'m> {
    /// When the run was to begin.
    pub scheduled: i64,
    /// When it begins.
    pub now: i64,
    /// Its id.
    pub run: &'m str,
    /// Its number.
    pub index: u64,
}

impl Macros<'_> {
    /// Puts them into a text: `[[ScheduledTime]]`, `[[ScheduledTime.2006-01-02]]`, `[[CurrentTime]]`, `[[RunUUID]]` and
    /// `[[Index]]`.
    #[must_use]
    pub fn apply(&self, text: &str) -> String {
        let mut result = String::with_capacity(text.len());
        let mut rest = text;
        while let Some((before, (inside, after))) =
            rest.split_once("[[").and_then(|(before, rest)| Some((before, rest.split_once("]]")?)))
        {
            result.push_str(before);
            match self.value(inside) {
                Some(value) => result.push_str(&value),
                None => result.extend(["[[", inside, "]]"]),
            }
            rest = after;
        }
        result + rest
    }

    fn value(&self, name: &str) -> Option<String> {
        let (name, layout) = name.split_once('.').unwrap_or((name, "20060102150405"));
        let at = match name {
            "RunUUID" => return Some(self.run.to_owned()),
            "Index" => return Some(self.index.to_string()),
            "ScheduledTime" => self.scheduled,
            "CurrentTime" => self.now,
            _ => return None,
        };
        Some(civil(at)?.strftime(&format_of(layout)).to_string())
    }
}

fn format_of(mut layout: &str) -> String {
    let mut format = String::new();
    while let Some(first) = layout.chars().next() {
        match GO.into_iter().find(|(go, _)| layout.starts_with(go)) {
            Some((go, ours)) => {
                format.push_str(ours);
                layout = &layout[go.len()..];
            }
            None => {
                format.push(first);
                format.extend((first == '%').then_some('%'));
                layout = &layout[first.len_utf8()..];
            }
        }
    }
    format
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-01-01T00:00:00Z, a Thursday.
    const NEW_YEAR: i64 = 1_767_225_600;

    fn after(text: &str) -> Option<i64> {
        Schedule::cron(text).unwrap().next(NEW_YEAR).map(|at| at - NEW_YEAR)
    }

    #[test]
    fn expressions_mean_what_they_do_upstream() {
        for (text, seconds) in [
            ("* * * * * *", 1),
            ("*/5 * * * *", 5),
            ("0 */10 * * * ?", 600),
            ("0 30 2 * * *", 9000),
            ("0 0 0 ? * MON-FRI", 86_400),
            ("0 0 12 * * 0", 3 * 86_400 + 43_200),
            ("@hourly", 3600),
            ("@monthly", 31 * 86_400),
            ("@every 1h30m", 5400),
        ] {
            assert_eq!(after(text), Some(seconds), "{text}");
        }
        for nonsense in
            ["", "soon", "* * * *", "99 * * * * *", "* * * * * * *", "@every x", "@every 0s"]
        {
            assert!(Schedule::cron(nonsense).is_err(), "{nonsense}");
        }
        // No year has this day.
        assert_eq!(after("0 0 0 31 2 *"), None);
    }

    #[test]
    fn of_missed_times_the_latest_is_found() {
        let schedule = Schedule::cron("0 0 * * * *").unwrap();
        assert_eq!(schedule.latest(NEW_YEAR, NEW_YEAR + 7201), NEW_YEAR + 7200);
        assert_eq!(schedule.latest(NEW_YEAR, NEW_YEAR + 7200), NEW_YEAR + 7200);
        assert_eq!(Schedule::Interval(100).latest(NEW_YEAR, NEW_YEAR + 350), NEW_YEAR + 300);
    }

    #[test]
    fn macros_are_put_in() {
        let macros = Macros { scheduled: NEW_YEAR + 62, now: NEW_YEAR, run: "abc", index: 3 };
        for (text, expected) in [
            ("day [[ScheduledTime]]", "day 20260101000102"),
            ("[[ScheduledTime.2006-01-02 15h04%]]-[[Index]]", "2026-01-01 00h01%-3"),
            ("[[CurrentTime.Jan 2006]] [[RunUUID]]", "Jan 2026 abc"),
            ("[[x]] [[ [[Index]]", "[[x]] [[ [[Index]]"),
            ("]] [[", "]] [["),
        ] {
            assert_eq!(macros.apply(text), expected);
        }
    }
}
