//! Reads the scalar fields of KServe's resources, and reports those that are out of range.

use std::ops::RangeInclusive;

use muster_model::Millis;

use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;

/// The longest timeout, in seconds.
const MAX_TIMEOUT: u32 = 86_400;

/// Returns a number if it is within `range`.
pub(super) fn number(
    node: &JsonCursor<'_>,
    range: RangeInclusive<u32>,
    findings: &mut Findings,
) -> Option<u32> {
    let given = node.int()?;
    let number = u32::try_from(given).ok().filter(|number| range.contains(number));
    if number.is_none() {
        let advice = format!("must be between {} and {}", range.start(), range.end());
        findings.invalid(node.path(), given, advice);
    }
    number
}

/// Returns a timeout that is given in seconds. 0 stands for the default.
pub(super) fn timeout(node: &JsonCursor<'_>, findings: &mut Findings) -> Option<Millis> {
    let seconds = number(node, 0..=MAX_TIMEOUT, findings).filter(|seconds| *seconds > 0)?;
    Some(Millis::from_secs(seconds.into()))
}

/// Returns a text if it is one of `allowed`.
pub(super) fn keyword<'m>(
    node: &JsonCursor<'m>,
    allowed: &[&str],
    findings: &mut Findings,
) -> Option<&'m str> {
    let text = node.nonempty()?;
    if !allowed.contains(&text) {
        findings.not_supported(node.path(), text, allowed);
        return None;
    }
    Some(text)
}

/// Returns the address of an HTTP server.
pub(super) fn http_url<'m>(node: &JsonCursor<'m>, findings: &mut Findings) -> Option<&'m str> {
    let text = node.nonempty()?;
    let rest = text.strip_prefix("http://").or_else(|| text.strip_prefix("https://"));
    let host = rest.and_then(|rest| rest.split(['/', '?']).next()).unwrap_or_default();
    if host.is_empty() || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
        findings.invalid(node.path(), text, "must have the form http://HOST/PATH");
        return None;
    }
    Some(text)
}
