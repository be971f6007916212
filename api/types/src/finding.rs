//! Findings: what the observation of a training has shown to be wrong with it.

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::ids::{Generation, Rank};
use crate::time::Timestamp;

const MAX_EVIDENCE_ROWS: usize = 8;
const MAX_TEXT_CHARS: usize = 500;

/// The kind of a finding. Its name is the reason of its event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[display("{}", self.as_str())]
pub enum FindingKind {
    Deadlock,
    RankStopped,
    Stalled,
    SlowRank,
    NotFinite,
    ReplicasDiverged,
    SameData,
    SmallerGroup,
    SeparateFolders,
    ResumeDiffers,
    WeightsUnchanged,
}

impl FindingKind {
    pub const ALL: [Self; 11] = [
        Self::Deadlock,
        Self::RankStopped,
        Self::Stalled,
        Self::SlowRank,
        Self::NotFinite,
        Self::ReplicasDiverged,
        Self::SameData,
        Self::SmallerGroup,
        Self::SeparateFolders,
        Self::ResumeDiffers,
        Self::WeightsUnchanged,
    ];

    /// Returns the kind with this name, which is also the reason of its event.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.as_str() == name)
    }

    /// Parses names in any case that are separated by commas. Returns `None` if one is unknown.
    pub fn parse_list(text: &str) -> Option<Vec<Self>> {
        let parse = |name: &str| {
            Self::ALL.into_iter().find(|kind| kind.as_str().eq_ignore_ascii_case(name.trim()))
        };
        text.split(',').map(parse).collect()
    }

    /// The name, such as `Deadlock`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Deadlock => "Deadlock",
            Self::RankStopped => "RankStopped",
            Self::Stalled => "Stalled",
            Self::SlowRank => "SlowRank",
            Self::NotFinite => "NotFinite",
            Self::ReplicasDiverged => "ReplicasDiverged",
            Self::SameData => "SameData",
            Self::SmallerGroup => "SmallerGroup",
            Self::SeparateFolders => "SeparateFolders",
            Self::ResumeDiffers => "ResumeDiffers",
            Self::WeightsUnchanged => "WeightsUnchanged",
        }
    }

    /// A clause without anything of the program, for those who may not read the job's logs.
    pub fn headline(self) -> &'static str {
        match self {
            Self::Deadlock => "the ranks are deadlocked",
            Self::RankStopped => "the process of a rank has stopped",
            Self::Stalled => "the training has stalled",
            Self::SlowRank => "a slow rank delays the others",
            Self::NotFinite => "the weights or the loss are not finite",
            Self::ReplicasDiverged => "the ranks have different weights",
            Self::SameData => "the ranks train on the same data",
            Self::SmallerGroup => "the ranks do not all train together",
            Self::SeparateFolders => "the nodes do not share the folder of the best model",
            Self::ResumeDiffers => "the resumed training differs from the interrupted one",
            Self::WeightsUnchanged => "the optimizer changes no weight",
        }
    }

    /// Whether it says that a gang makes no progress.
    pub fn is_hang(self) -> bool {
        matches!(self, Self::Deadlock | Self::RankStopped | Self::Stalled)
    }

    /// Whether it is about a wrong result, which remains when the processes have ended.
    pub fn is_about_result(self) -> bool {
        !self.is_hang() && self != Self::SlowRank
    }
}

/// A problem of a training, with its evidence. It holds no values of the program's variables.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    pub kind: FindingKind,
    /// One clause, such as `the ranks have been deadlocked for 20 s`. Its numbers change with each
    /// report, so findings are compared by `kind` and `replica`.
    pub summary: String,
    /// At most eight rows, with the odd ranks first.
    pub evidence: Vec<Evidence>,
    /// What to try, in whole sentences.
    pub advice: String,
    /// The replica that is most probably the cause.
    pub replica: Option<Rank>,
}

/// What some ranks do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evidence {
    /// Such as `rank 0 (gpu1)` or `ranks 1-15`.
    pub ranks: String,
    /// Such as `waits in barrier`.
    pub fact: String,
    /// Such as `train.py:71 (backward)`.
    pub place: Option<String>,
}

impl Finding {
    /// Limits the size, and replaces control characters, because the program controls some texts.
    #[must_use]
    pub fn sanitized(mut self) -> Self {
        self.evidence.truncate(MAX_EVIDENCE_ROWS);
        let rows = self
            .evidence
            .iter_mut()
            .flat_map(|row| [&mut row.ranks, &mut row.fact].into_iter().chain(row.place.as_mut()));
        for text in rows.chain([&mut self.summary, &mut self.advice]) {
            let printable = |c: char| if c.is_control() { ' ' } else { c };
            *text = text.chars().take(MAX_TEXT_CHARS).map(printable).collect();
        }
        self
    }
}

/// Whether a finding still applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FindingPhase {
    Current,
    /// Its cause has ended.
    Resolved,
    /// Its processes have ended, or a later finding has replaced it.
    Past,
}

/// A finding of a job, as the APIs show it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Display)]
#[serde(rename_all = "camelCase")]
// The title, and the details indented below it.
#[display("{}\n  {}", self.title(), self.details().join("\n  "))]
pub struct JobFinding {
    #[serde(flatten)]
    pub finding: Finding,
    pub phase: FindingPhase,
    /// The number of the index, if the job's replicas are independent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub index: Option<u32>,
    pub generation: Generation,
    /// When it was found. The texts describe that moment.
    #[serde(rename = "sinceMs")]
    pub since: Timestamp,
}

impl JobFinding {
    /// The summary, after the index if there is one.
    pub fn title(&self) -> String {
        match self.index {
            Some(index) => format!("index {index}: {}", self.finding.summary),
            None => self.finding.summary.clone(),
        }
    }

    /// The aligned rows of evidence, and then the advice.
    pub fn details(&self) -> Vec<String> {
        let Finding { evidence, advice, .. } = &self.finding;
        let ranks = evidence.iter().map(|row| row.ranks.chars().count()).max().unwrap_or(0);
        let placed = evidence.iter().filter(|row| row.place.is_some());
        let fact = placed.map(|row| row.fact.chars().count()).max().unwrap_or(0);
        let rows = evidence.iter().map(|row| match &row.place {
            Some(place) => format!("{:ranks$}   {:fact$}   {place}", row.ranks, row.fact),
            None => format!("{:ranks$}   {}", row.ranks, row.fact),
        });
        rows.chain([advice.clone()]).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn evidence_is_aligned_and_has_no_control_characters() {
        let row = |ranks: &str, fact: &str, place: &str| Evidence {
            ranks: ranks.into(),
            fact: fact.into(),
            place: Some(place.into()),
        };
        let finding = Finding {
            kind: FindingKind::Deadlock,
            summary: "stuck".into(),
            evidence: vec![row("rank 0 (a)", "waits", "a\x1b\n.py:8"), row("1-3", "go", "b.py:7")],
            advice: "Look.".into(),
            replica: None,
        };
        let shown = JobFinding {
            finding: finding.sanitized(),
            phase: FindingPhase::Current,
            index: Some(7),
            generation: Generation(1),
            since: Timestamp(1),
        };

        let lines = [
            "index 7: stuck",
            "  rank 0 (a)   waits   a  .py:8",
            "  1-3          go      b.py:7",
            "  Look.",
        ];
        assert_eq!(shown.to_string(), lines.join("\n"));
        let json = serde_json::to_string(&shown).unwrap();
        assert_eq!(serde_json::from_str::<JobFinding>(&json).unwrap(), shown);
    }
}
