//! Finds jobs whose ranks are not set up to train together.

use std::collections::BTreeSet;

use muster_health::Membership;
use muster_model::finding::{Finding, FindingKind};

use crate::Gang;
use crate::evidence::{self, Fact};
use crate::ranks::{Process, Ranks};

/// A replica may try its optimizer before it joins the group.
const MIN_STEPS: u64 = 3;

/// Each group has one rank 0, and so has each process without a group.
pub(crate) fn smaller_group(gang: &Gang<'_>, ranks: &Ranks<'_>) -> Option<Finding> {
    let leads = |process: &&Process<'_>| {
        let signals = process.signals;
        signals.steps >= if process.has_replica_exited { 1 } else { MIN_STEPS }
            && match signals.membership {
                Membership::Group(_) => signals.rank.0 == 0,
                Membership::Alone => true,
                Membership::Unknown | Membership::Launcher => false,
            }
    };
    let leaders: Vec<Process<'_>> = ranks.all.iter().filter(leads).copied().collect();
    // The processes that one rank starts for itself, as for a search, share its variable `RANK`.
    let trainings: BTreeSet<_> = leaders.iter().map(|it| (it.replica, it.signals.rank)).collect();
    if !gang.has_rendezvous || trainings.len() < 2 {
        return None;
    }

    let has_group = leaders.iter().any(|process| process.signals.membership != Membership::Alone);
    let facts = leaders.iter().map(|process| {
        let text = match process.signals.membership {
            Membership::Group(size) => {
                format!("leads its own group of {size} in replica {}", process.replica)
            }
            _ => "trains without a process group".into(),
        };
        (*process, Fact::new(text))
    });
    let advice = if has_group {
        "The program or its launcher ignores the other replicas. Give it the number of nodes as in \
         docs/guides/launchers.md, or let Muster start the script itself."
    } else {
        "No gradients are exchanged. Call `init_process_group` and wrap the model in \
         DistributedDataParallel, start one process with --no-torchrun-env, or use an array for \
         independent runs."
    };
    Some(Finding {
        kind: FindingKind::SmallerGroup,
        summary: format!("the job runs {} separate trainings instead of one", trainings.len()),
        evidence: evidence::rows(evidence::group(facts)),
        advice: advice.into(),
        replica: None,
    })
}

pub(crate) fn separate_folders(ranks: &Ranks<'_>) -> Option<Finding> {
    let facts = ranks.all.iter().filter_map(|process| {
        let folder = process.signals.unshared_folder.as_ref()?;
        Some((*process, Fact::new(format!("does not see the checkpoints of rank 0 in {folder}"))))
    });
    let groups = evidence::group(facts);
    Some(Finding {
        kind: FindingKind::SeparateFolders,
        summary: "Trainer cannot load the best model on all ranks".into(),
        replica: Some(groups.first()?.1[0].replica),
        evidence: evidence::rows(groups),
        advice: "They keep their last weights, so a later evaluation is wrong. Set \
                 `save_on_each_node=True`, or put `output_dir` on a shared file system."
            .into(),
    })
}
