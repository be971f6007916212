//! The macros in the parameters of a run. Times are Unix seconds, and dates are in UTC.

use jiff::Timestamp;
use jiff::fmt::strtime;
use serde_json::{Map, Value};

/// The layout of a time macro that names none.
const DEFAULT_LAYOUT: &str = "20060102150405";

/// The elements of a Go time layout, each with its `strftime` equivalent in UTC. Each precedes
/// those that it begins with.
const GO_LAYOUT_ELEMENTS: &[(&str, &str)] = &[
    ("January", "%B"),
    ("Jan", "%b"),
    ("Monday", "%A"),
    ("Mon", "%a"),
    ("MST", "UTC"),
    ("PM", "%p"),
    ("pm", "%P"),
    ("Z07:00:00", "Z"),
    ("Z070000", "Z"),
    ("Z07:00", "Z"),
    ("Z0700", "Z"),
    ("Z07", "Z"),
    ("-07:00:00", "+00:00:00"),
    ("-070000", "+000000"),
    ("-07:00", "+00:00"),
    ("-0700", "+0000"),
    ("-07", "+00"),
    (".999999999", ""),
    (".999999", ""),
    (".999", ""),
    ("_2006", "_%Y"),
    ("__2", "%_j"),
    ("_2", "%e"),
    ("2006", "%Y"),
    ("002", "%j"),
    ("01", "%m"),
    ("02", "%d"),
    ("03", "%I"),
    ("04", "%M"),
    ("05", "%S"),
    ("06", "%y"),
    ("15", "%H"),
    ("1", "%-m"),
    ("2", "%-d"),
    ("3", "%-I"),
    ("4", "%-M"),
    ("5", "%-S"),
    ("%", "%%"),
];

/// The values of the macros of one run. A macro without a value is left as it is.
#[derive(Debug, Clone, Copy)]
pub struct Macros<'m> {
    /// The time for which a recurring run has scheduled the run.
    pub scheduled: Option<i64>,
    /// The time at which the run is created.
    pub now: i64,
    /// The id of the run.
    pub run: &'m str,
    /// The number of the run in its recurring run, counted from 1.
    pub index: Option<u64>,
}

impl Macros<'_> {
    /// Expands the macros in those parameters that are strings.
    pub fn apply_to(&self, parameters: &mut Map<String, Value>) {
        for value in parameters.values_mut() {
            if let Value::String(text) = value {
                *text = self.apply(text);
            }
        }
    }

    /// Expands `[[ScheduledTime]]`, `[[CurrentTime]]`, `[[RunUUID]]` and `[[Index]]` in a text. A
    /// time may have a format: `[[ScheduledTime.2006-01-02]]` or
    /// `{{$.scheduledTime.strftime('%Y-%m-%d')}}`.
    pub fn apply(&self, text: &str) -> String {
        let text = replace_between(text, "[[", "]]", |inside| self.in_brackets(inside));
        replace_between(&text, "{{$.", "}}", |inside| self.in_braces(inside))
    }

    fn in_brackets(&self, inside: &str) -> Option<String> {
        let (name, layout) = inside.split_once('.').unwrap_or((inside, DEFAULT_LAYOUT));
        match name {
            "RunUUID" => Some(self.run.to_owned()),
            "Index" => Some(self.index?.to_string()),
            "ScheduledTime" => format_time(self.scheduled?, &to_strftime_format(layout)),
            "CurrentTime" => format_time(self.now, &to_strftime_format(layout)),
            _ => None,
        }
    }

    fn in_braces(&self, inside: &str) -> Option<String> {
        match inside.strip_suffix("')")?.split_once(".strftime('")? {
            ("scheduledTime", format) => format_time(self.scheduled?, format),
            ("currentTime", format) => format_time(self.now, format),
            _ => None,
        }
    }
}

/// Replaces each part of a text that is enclosed in `open` and `close`, if it has a value.
fn replace_between(
    mut text: &str,
    open: &str,
    close: &str,
    value: impl Fn(&str) -> Option<String>,
) -> String {
    let mut result = String::with_capacity(text.len());
    while let Some((before, rest)) = text.split_once(open)
        && let Some((inside, after)) = rest.split_once(close)
    {
        result.push_str(before);
        match value(inside) {
            Some(value) => result.push_str(&value),
            None => result.extend([open, inside, close]),
        }
        text = after;
    }
    result + text
}

fn format_time(at: i64, format: &str) -> Option<String> {
    strtime::format(format, Timestamp::from_second(at).ok()?).ok()
}

fn to_strftime_format(mut layout: &str) -> String {
    let mut format = String::new();
    while let Some(first) = layout.chars().next() {
        match GO_LAYOUT_ELEMENTS.iter().find(|(go, _)| layout.starts_with(go)) {
            Some((go, specifier)) => {
                format.push_str(specifier);
                layout = &layout[go.len()..];
            }
            None => {
                format.push(first);
                layout = &layout[first.len_utf8()..];
            }
        }
    }
    format
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-12-25T14:01:02Z
    const AFTERNOON: i64 = 1_798_207_262;

    #[test]
    fn macros_are_expanded() {
        let macros = Macros { scheduled: Some(AFTERNOON), now: 0, run: "abc", index: Some(3) };
        for (text, expected) in [
            ("day [[ScheduledTime]]", "day 20261225140102"),
            ("[[ScheduledTime.2006-01-02 15h04%]]-[[Index]]", "2026-12-25 14h01%-3"),
            ("[[ScheduledTime.2006-01-02T15:04:05Z07:00]]", "2026-12-25T14:01:02Z"),
            ("[[ScheduledTime.2006/1/2 3:4:5pm -0700 MST]]", "2026/12/25 2:1:2pm +0000 UTC"),
            ("[[CurrentTime.Jan _2 2006]] [[RunUUID]]", "Jan  1 1970 abc"),
            ("{{$.scheduledTime.strftime('%Y')}}{{$.currentTime.strftime('%y')}}", "202670"),
            ("{{$.pipeline_job_uuid}}", "{{$.pipeline_job_uuid}}"),
            ("[[x]] [[ [[Index]]", "[[x]] [[ [[Index]]"),
            ("]] [[", "]] [["),
        ] {
            assert_eq!(macros.apply(text), expected);
        }
    }

    #[test]
    fn a_single_run_has_no_scheduled_time_and_no_index() {
        let macros = Macros { scheduled: None, now: AFTERNOON, run: "abc", index: None };
        let text = "[[RunUUID]] [[CurrentTime.2006]] [[ScheduledTime]] [[Index]]";
        assert_eq!(macros.apply(text), "abc 2026 [[ScheduledTime]] [[Index]]");
    }
}
