//! Validates an experiment's trial counts and changes to them.

use muster_model::Problem;
use serde_json::Value;

use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::template_copies::{MAX_ACTIVE_BYTES, MAX_TOTAL_BYTES, describe_limit, max_copies};

/// The fields that can change.
const EDITABLE: [&str; 3] = ["parallelTrialCount", "maxTrialCount", "maxFailedTrialCount"];
const POLICIES: [&str; 3] = ["Never", "LongRunning", "FromVolume"];

pub(super) fn check(spec: &JsonCursor<'_>, findings: &mut Findings) {
    let [parallel, max_trials, failed] = EDITABLE.map(|field| spec.field(field));
    if failed.int().is_some_and(|count| count < 0) {
        findings.invalid(failed.path(), failed.int(), "should not be less than 0");
    }

    for count in [&max_trials, &parallel] {
        if count.int().is_some_and(|count| count <= 0) {
            findings.invalid(count.path(), count.int(), "must be greater than 0");
        }
    }

    if let Some(limit) = max_trials.int().filter(|limit| *limit > 0) {
        for count in [&failed, &parallel] {
            if count.int().is_some_and(|count| count > limit) {
                let advice = "should be less than or equal to spec.maxTrialCount";
                findings.invalid(count.path(), count.int(), advice);
            }
        }
    }

    check_template_copies(spec, findings);

    // Otherwise the experiment would run without a budget.
    let is_mistyped = |name: &&str| {
        let name = name.to_ascii_lowercase();
        name.starts_with("max") && name.contains("trial") && !name.contains("fail")
    };
    if let Some(name) = spec.entries().map(|(name, _)| name).find(is_mistyped)
        && name != "maxTrialCount"
        && !max_trials.is_set()
    {
        findings.error(spec.field(name).path(), Problem::Unknown, "did you mean maxTrialCount?");
    }

    let policy = spec.field("resumePolicy");
    if let Some(text) = policy.nonempty().filter(|text| !POLICIES.contains(text)) {
        findings.not_supported(policy.path(), text, &POLICIES);
    }
}

/// Warns about counts that the size of the template does not allow.
fn check_template_copies(spec: &JsonCursor<'_>, findings: &mut Findings) {
    let Some(template) = spec.field("trialTemplate").field("trialSpec").value() else { return };
    let bytes = template.to_string().len();
    for (field, limit, copies) in [
        ("parallelTrialCount", MAX_ACTIVE_BYTES, "parallel trials"),
        ("maxTrialCount", MAX_TOTAL_BYTES, "trials"),
    ] {
        let count = spec.field(field);
        if count.int().is_some_and(|count| count > max_copies(limit, bytes) as i64) {
            let reason = describe_limit(limit, bytes, copies);
            findings.note(count.path(), format!("will not be reached: {reason}"));
        }
    }
}

/// Validates an update. `old` includes its status.
pub(super) fn check_change(old: &JsonCursor<'_>, new: &JsonCursor<'_>, findings: &mut Findings) {
    let before = old.field("spec");
    let after = new.field("spec");
    let status = old.field("status");
    let names =
        |spec: &JsonCursor<'_>| spec.entries().map(|(name, _)| name.to_owned()).collect::<Vec<_>>();
    let mut fields: Vec<String> = names(&before);
    fields.extend(names(&after).into_iter().filter(|name| !before.field(name).is_set()));
    fields.retain(|name| before.field(name).value() != after.field(name).value());
    if fields.is_empty() {
        return;
    }

    for name in fields.iter().filter(|name| !EDITABLE.contains(&&***name)) {
        let advice = "only spec.parallelTrialCount, spec.maxTrialCount and \
            spec.maxFailedTrialCount are editable";
        findings.forbidden(after.field(name).path(), advice);
    }

    let holds = |kind: &str| {
        let mut conditions = status.field("conditions").items();
        conditions.find(|condition| {
            condition.field("type").text() == Some(kind)
                && condition.field("status").text() == Some("True")
        })
    };

    let succeeded = holds("Succeeded");
    let is_used_up = succeeded.as_ref().is_some_and(|condition| {
        condition.field("reason").text() == Some("ExperimentMaxTrialsReached")
    });
    let policy = after.field("resumePolicy");
    let can_resume = is_used_up && policy.nonempty().is_some_and(|policy| policy != "Never");
    if (succeeded.is_some() || holds("Failed").is_some()) && !can_resume {
        let advice = "Experiment can be restarted if it is in succeeded state by reaching max \
                      trials and spec.resumePolicy = LongRunning or spec.resumePolicy = \
                      FromVolume, when experiment is completed";
        findings.invalid(policy.path(), policy.value().cloned().unwrap_or(Value::Null), advice);
    }

    let max_trials = after.field("maxTrialCount");
    let trials = status.field("trials").int().unwrap_or(0);
    if let Some(count) = max_trials.int().filter(|count| *count <= trials) {
        let advice = format!("must be greater than status.trials count: {trials}");
        findings.invalid(max_trials.path(), count, advice);
    }
}
