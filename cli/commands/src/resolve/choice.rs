//! Chooses among the objects that go by one name.

use std::cmp::Reverse;

use derive_more::Display;

use super::{Family, Intent};

/// How many objects a message names.
const MAX_LISTED: usize = 3;

/// An object that a name may stand for.
#[derive(Debug, Clone, PartialEq, Eq, Display)]
#[display("{kind}/{name}")]
pub(super) struct Candidate {
    pub(super) family: Family,
    /// The kind in lower case.
    pub(super) kind: String,
    /// The object's own name, which differs from the wanted one if that is a run's alias.
    pub(super) name: String,
    /// When a run was created, in RFC 3339.
    pub(super) created: Option<String>,
    /// Whether it is a job or a run that has ended.
    pub(super) has_ended: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Choice {
    Nothing,
    Chosen {
        chosen: Candidate,
        others: Vec<Candidate>,
    },
    Ambiguous(Vec<Candidate>),
    /// The command takes these objects only as `KIND/NAME`.
    NeedsKind(Vec<Candidate>),
}

pub(super) fn choose(name: &str, mut candidates: Vec<Candidate>, intent: Intent) -> Choice {
    if candidates.iter().any(|candidate| candidate.family == Family::Job) {
        // These are the job itself, as a pod or as a trial.
        candidates.retain(|candidate| !matches!(candidate.family, Family::Replica | Family::Trial));
    }
    candidates.sort_by_key(|one| (one.family, Reverse(one.created.clone()), one.name != name));

    let mut passed_over = Vec::new();
    if let [job, next, ..] = &candidates[..]
        && job.family == Family::Job
        && job.has_ended
        && matches!(intent, Intent::Show | Intent::Connect)
        && matches!(next.family, Family::Service | Family::Notebook)
    {
        passed_over.push(candidates.remove(0));
    }

    let Some((first, rest)) = candidates.split_first() else { return Choice::Nothing };
    let is_certain = match (first.family, intent) {
        (Family::Job, _) | (_, Intent::Show) => true,
        (_, Intent::Delete) => return Choice::NeedsKind(candidates),
        (Family::Run, _) => {
            // A run that has the name as its own may be meant even after its end, as by `retry`.
            let is_superseded = |other: &Candidate| {
                other.family == Family::Run
                    && (first.name == name || (other.has_ended && other.name != name))
            };
            rest.iter().all(is_superseded)
        }
        _ => rest.is_empty(),
    };
    if !is_certain {
        return Choice::Ambiguous(candidates);
    }

    let chosen = candidates.remove(0);
    candidates.extend(passed_over);
    Choice::Chosen { chosen, others: candidates }
}

/// Names candidates as the user can write them: `a/x, b/x or c/x`.
pub(super) fn list(candidates: &[Candidate]) -> String {
    let mut names: Vec<String> =
        candidates.iter().take(MAX_LISTED).map(ToString::to_string).collect();
    if candidates.len() > MAX_LISTED {
        names.push(format!("one of {} more", candidates.len() - MAX_LISTED));
    }
    match names.split_last() {
        Some((last, rest)) if !rest.is_empty() => format!("{} or {last}", rest.join(", ")),
        _ => names.concat(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses `KIND[/NAME][@CREATED][!]`, where `!` marks an object that has ended.
    fn candidate(text: &str) -> Candidate {
        let has_ended = text.ends_with('!');
        let text = text.trim_end_matches('!');
        let (text, created) = text.split_once('@').unwrap_or((text, ""));
        let (kind, name) = text.split_once('/').unwrap_or((text, "x"));
        let is_named = |family: &&Family| format!("{family:?}").eq_ignore_ascii_case(kind);
        Candidate {
            family: *Family::ALL.iter().find(is_named).unwrap(),
            kind: kind.into(),
            name: name.into(),
            created: Some(created.into()),
            has_ended,
        }
    }

    fn outcome(objects: &str, intent: Intent) -> String {
        match choose("x", objects.split_whitespace().map(candidate).collect(), intent) {
            Choice::Nothing => "nothing".into(),
            Choice::Chosen { chosen, others } => format!("{chosen}{}", "+".repeat(others.len())),
            Choice::Ambiguous(_) => "ambiguous".into(),
            Choice::NeedsKind(_) => "kind".into(),
        }
    }

    #[test]
    fn only_commands_that_print_choose_among_equals() {
        // The outcomes are those of Show, Use, Connect and Delete. A plus stands for another object
        // that the message names.
        for (objects, expected) in [
            ("", "nothing nothing nothing nothing"),
            ("job", "job/x job/x job/x job/x"),
            ("job! replica trial", "job/x job/x job/x job/x"),
            ("trial", "trial/x trial/x trial/x kind"),
            ("notebook", "notebook/x notebook/x notebook/x kind"),
            ("notebook job", "job/x+ job/x+ job/x+ job/x+"),
            ("job! service", "service/x+ job/x+ service/x+ job/x+"),
            ("job! experiment", "job/x+ job/x+ job/x+ job/x+"),
            ("job! notebook service", "service/x++ job/x++ ambiguous job/x++"),
            ("experiment notebook", "notebook/x+ ambiguous ambiguous kind"),
            ("run schedule", "run/x+ ambiguous ambiguous kind"),
        ] {
            let intents = [Intent::Show, Intent::Use, Intent::Connect, Intent::Delete];
            let found = intents.map(|intent| outcome(objects, intent)).join(" ");
            assert_eq!(found, expected, "{objects}");
        }
    }

    #[test]
    fn the_newest_run_is_changed_only_if_no_other_can_be_meant() {
        for (objects, shown, used) in [
            ("run/x@1! run/x-a@2", "run/x-a+", "ambiguous"),
            ("run/x-a@1! run/x-b@2", "run/x-b+", "run/x-b+"),
            ("run/x@1 run/x-a@2", "run/x-a+", "ambiguous"),
            ("run/x@1 run/x-a@2!", "run/x-a+", "ambiguous"),
            ("run/x-a@1 run/x@2", "run/x+", "run/x+"),
            ("run/x-a@1 run/x@1", "run/x+", "run/x+"),
            ("run/x-a@1 run/x-b@3 run/x-c@2!", "run/x-b++", "ambiguous"),
        ] {
            assert_eq!(outcome(objects, Intent::Show), shown, "{objects}");
            assert_eq!(outcome(objects, Intent::Use), used, "{objects}");
        }
    }

    #[test]
    fn a_message_names_only_a_few_objects() {
        let runs = ["run/a", "run/b", "run/c", "run/d", "run/e"].map(candidate);
        assert_eq!(list(&runs[..1]), "run/a");
        assert_eq!(list(&runs[..3]), "run/a, run/b or run/c");
        assert_eq!(list(&runs), "run/a, run/b, run/c or one of 2 more");
    }
}
