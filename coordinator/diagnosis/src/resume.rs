//! Reports a resumed training that has not repeated a step exactly.

use muster_model::finding::{Finding, FindingKind};

use crate::evidence::{self, Fact};
use crate::ranks::Ranks;

pub(crate) fn differs(ranks: &Ranks<'_>) -> Option<Finding> {
    let affected =
        ranks.all.iter().filter_map(|it| Some((*it, it.signals.resume_difference.as_ref()?)));
    let step = affected.clone().map(|(_, difference)| difference.step).min()?;
    let facts = affected.map(|(process, difference)| {
        (process, Fact::new(format!("differs in {}", difference.subject)))
    });
    Some(Finding {
        kind: FindingKind::ResumeDiffers,
        summary: format!("step {step} is not the same as before the restart"),
        evidence: evidence::rows(evidence::group(facts)),
        advice: "The result may differ from that of an undisturbed run. Look for state that the \
                 script, its data or its callbacks keep outside the checkpoint."
            .into(),
        replica: None,
    })
}
