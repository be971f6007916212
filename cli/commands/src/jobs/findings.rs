//! Shows the findings of a job.

use std::collections::BTreeMap;

use muster_client::api;
use muster_model::Timestamp;
use muster_model::finding::{FindingKind, FindingPhase, JobFinding};

use crate::output::{age, line};

/// How many of the findings that no longer apply are shown.
const MAX_EARLIER: usize = 3;
/// How many findings the last lines of a run name.
const MAX_TITLES: usize = 3;

/// Returns the findings of a job. One of a newer kind is left out; its event describes it.
pub(crate) fn all(summary: &api::JobSummary) -> Vec<JobFinding> {
    summary.findings.iter().filter_map(|json| serde_json::from_slice(json).ok()).collect()
}

fn current(summary: &api::JobSummary) -> impl Iterator<Item = JobFinding> {
    all(summary).into_iter().filter(|shown| shown.phase == FindingPhase::Current)
}

/// Whether a job has a current finding of this kind.
pub(crate) fn has(summary: &api::JobSummary, kind: FindingKind) -> bool {
    current(summary).any(|shown| shown.finding.kind == kind)
}

/// Returns the kinds of the current findings, if there are any.
pub(crate) fn cell(summary: &api::JobSummary) -> Option<String> {
    let mut kinds: Vec<&str> = current(summary).map(|shown| shown.finding.kind.as_str()).collect();
    kinds.sort_unstable();
    kinds.dedup();
    (!kinds.is_empty()).then(|| kinds.join(","))
}

/// Names the current findings in one clause, if there are any.
pub(crate) fn clause(summary: &api::JobSummary) -> Option<String> {
    let mut titles: Vec<String> = current(summary).map(|shown| shown.title()).collect();
    if let more @ 1.. = titles.len().saturating_sub(MAX_TITLES) {
        titles.truncate(MAX_TITLES);
        titles.push(format!("and {more} more"));
    }
    (!titles.is_empty()).then(|| titles.join("; "))
}

/// Prints the latest earlier findings and all current ones, each after an empty line.
pub(crate) fn print(summary: &api::JobSummary) {
    let (current, earlier): (Vec<_>, Vec<_>) =
        all(summary).into_iter().partition(|shown| shown.phase == FindingPhase::Current);
    for shown in earlier.iter().skip(earlier.len().saturating_sub(MAX_EARLIER)).chain(&current) {
        let label = match shown.phase {
            FindingPhase::Current => "warning".to_owned(),
            FindingPhase::Resolved => "resolved".to_owned(),
            FindingPhase::Past => format!("in generation {}", shown.generation),
        };
        line(format!("\n{label}: {} (found {} ago)", shown.title(), age(shown.since.0)));
        for detail in shown.details() {
            line(format!("  {detail}"));
        }
    }
}

/// Tells a follower of a job about each finding once, and about its resolution.
#[derive(Debug, Default)]
pub(crate) struct News(BTreeMap<(Timestamp, FindingKind, Option<u32>), FindingPhase>);

impl News {
    pub(crate) fn messages(&mut self, summary: &api::JobSummary) -> Vec<String> {
        let mut messages = Vec::new();
        // Those from before the job was resumed are outdated.
        for shown in all(summary).into_iter().filter(|it| it.since.0 >= summary.started_ms) {
            let known = self.0.insert((shown.since, shown.finding.kind, shown.index), shown.phase);
            if known.is_none() {
                messages.push(format!("warning: {shown}"));
            }
            if shown.phase == FindingPhase::Resolved && known != Some(shown.phase) {
                messages.push(format!("resolved: {}", shown.title()));
            }
        }
        messages
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn summary(findings: &[(&str, &str, u64)]) -> api::JobSummary {
        let encode = |(kind, phase, since): &(&str, &str, u64)| {
            let finding = json!({
                "kind": kind, "phase": phase, "sinceMs": since, "generation": 1,
                "summary": kind.to_lowercase(), "evidence": [], "advice": "Look.",
            });
            finding.to_string().into_bytes()
        };
        let findings = findings.iter().map(encode).collect();
        api::JobSummary { findings, started_ms: 10, ..Default::default() }
    }

    #[test]
    fn a_follower_hears_of_each_change_once() {
        let mut news = News::default();
        let began = summary(&[("Deadlock", "Past", 9), ("Stalled", "Current", 10)]);
        assert_eq!(news.messages(&began), ["warning: stalled\n  Look."]);
        assert!(news.messages(&began).is_empty());

        let resolved = summary(&[("Stalled", "Resolved", 10)]);
        assert_eq!(news.messages(&resolved), ["resolved: stalled"]);
        assert!(news.messages(&resolved).is_empty());
    }

    #[test]
    fn only_current_findings_of_known_kinds_describe_a_job() {
        let job = summary(&[
            ("Stalled", "Past", 10),
            ("NotFinite", "Current", 11),
            ("New", "Current", 12),
        ]);
        assert_eq!(cell(&job).unwrap(), "NotFinite");
        assert_eq!(clause(&job).unwrap(), "notfinite");
        assert_eq!(cell(&summary(&[("Stalled", "Resolved", 10)])), None);
    }
}
