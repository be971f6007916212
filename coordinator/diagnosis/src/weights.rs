//! Compares the samples of weights, inputs and gradients.

use std::collections::{BTreeMap, BTreeSet};

use muster_health::{ReplicaGroup, Sample};
use muster_model::finding::{Evidence, Finding, FindingKind};

use crate::Gang;
use crate::evidence::{self, Fact};
use crate::ranks::{Process, Ranks};

/// Fingerprints that differ by at most a millionth stand for weights that differ by rounding.
const FINGERPRINT_TOLERANCE: u64 = 1_000_000;
const DIVERGED_SAMPLES: usize = 2;
const SAME_DATA_SAMPLES: usize = 3;
/// A program may step its optimizer a few times before it trains, to set up its state.
const MIN_STEPS_WITHOUT_GRADIENT: u64 = 20;

pub(crate) fn not_finite(gang: &Gang<'_>, ranks: &Ranks<'_>) -> Option<Finding> {
    let advice = "The result is unusable. Check the initialization and the data, lower the learning rate, \
                  or clip the gradients. `torch.autograd.set_detect_anomaly(True)` finds the source.";
    let finding = |summary, evidence| Finding {
        kind: FindingKind::NotFinite,
        summary,
        evidence,
        advice: advice.into(),
        replica: None,
    };

    let affected = ranks.all.iter().filter_map(|it| Some((*it, it.signals.not_finite?)));
    if let Some(found_at) = affected.clone().map(|(_, weights)| weights.found_at).min() {
        let finite_at = affected.clone().filter_map(|(_, weights)| weights.finite_at).min();
        // The shard of one rank may be finite at the step at which that of another is not.
        let when = match finite_at.filter(|finite_at| *finite_at < found_at) {
            Some(finite_at) => format!("between optimizer steps {finite_at} and {found_at}"),
            None if found_at == 0 => "before the first optimizer step".to_owned(),
            None => format!("by optimizer step {found_at}"),
        };
        let facts = affected.map(|(it, _)| (it, Fact::new("has weights that are not finite")));
        let summary = format!("the weights became NaN or infinite {when}");
        return Some(finding(summary, evidence::rows(evidence::group(facts))));
    }

    gang.replicas.iter().find_map(|replica| {
        let loss = replica.health.not_finite_loss.as_ref()?;
        let row = Evidence {
            ranks: format!("replica {} ({})", replica.rank, replica.node),
            fact: format!("has reported no finite value in its last {} points", loss.points),
            place: None,
        };
        Some(finding(format!("`{}` stays NaN or infinite", loss.curve), vec![row]))
    })
}

/// Needs all ranks, because one of them may hold only frozen parts of a model.
pub(crate) fn unchanged(ranks: &Ranks<'_>) -> Option<Finding> {
    let steps = ranks.all.iter().map(|it| it.signals.steps_without_gradient).min()?;
    if !ranks.is_one_training || steps < MIN_STEPS_WITHOUT_GRADIENT {
        return None;
    }
    let fact = Fact::new("has no gradient for any parameter of the optimizer");
    let facts = ranks.all.iter().map(|process| (*process, fact.clone()));
    Some(Finding {
        kind: FindingKind::WeightsUnchanged,
        summary: format!("the optimizer has changed no weight in {steps} steps"),
        evidence: evidence::rows(evidence::group(facts)),
        advice: "Check that it has the parameters of the model that is trained, that they are not \
                 all frozen, and that `backward()` runs between `zero_grad()` and `step()`."
            .into(),
        replica: None,
    })
}

/// The processes that replicate one model, with the samples that all of them have taken.
struct Replicas<'a> {
    processes: Vec<Process<'a>>,
    /// For each common step, the latest first, one sample of each process.
    samples: Vec<Vec<&'a Sample>>,
}

fn replica_groups<'a>(ranks: &Ranks<'a>) -> Vec<Replicas<'a>> {
    let mut groups: BTreeMap<ReplicaGroup, Vec<Process<'a>>> = BTreeMap::new();
    for process in &ranks.all {
        if let Some(group) = process.signals.replica_group {
            groups.entry(group).or_default().push(*process);
        }
    }
    groups.retain(|group, processes| {
        ranks.is_one_training && group.size > 1 && processes.len() == group.size as usize
    });

    let with_samples = |processes: Vec<Process<'a>>| {
        let at_step_of = |first: &Sample| {
            let is_same =
                |it: &&Sample| it.step == first.step && it.collectives == first.collectives;
            processes.iter().map(|process| process.signals.samples.iter().find(is_same)).collect()
        };
        let own = processes[0].signals.samples.iter().rev();
        let samples = own.filter_map(at_step_of).take(SAME_DATA_SAMPLES).collect();
        Replicas { processes, samples }
    };
    groups.into_values().map(with_samples).collect()
}

/// Whether all ranks have replicas of one model.
pub(crate) fn are_replicas_of_one_model(ranks: &Ranks<'_>) -> bool {
    let size = ranks.all.len();
    ranks.all.iter().all(|it| it.signals.replica_group.is_some_and(|it| it.size as usize == size))
}

pub(crate) fn diverged(ranks: &Ranks<'_>) -> Option<Finding> {
    let fingerprints = |samples: &Vec<&Sample>| -> Option<Vec<i64>> {
        let all: Vec<i64> = samples.iter().map(|it| it.weights).collect::<Option<_>>()?;
        all.iter().any(|it| it.abs_diff(all[0]) > FINGERPRINT_TOLERANCE).then_some(all)
    };
    replica_groups(ranks).into_iter().find_map(|replicas| {
        let latest = replicas.samples.get(..DIVERGED_SAMPLES)?;
        let all: Vec<Vec<i64>> = latest.iter().map(fingerprints).collect::<Option<_>>()?;
        let first = replicas.processes[0].signals.rank;
        let facts = replicas.processes.iter().zip(&all[0]).filter_map(|(process, weights)| {
            let differs = weights.abs_diff(all[0][0]) > FINGERPRINT_TOLERANCE;
            differs.then(|| (*process, Fact::new(format!("has other weights than rank {first}"))))
        });
        Some(Finding {
            kind: FindingKind::ReplicasDiverged,
            summary: format!(
                "the replicas of the model differ at optimizer step {}",
                latest[0][0].step
            ),
            evidence: evidence::rows(evidence::group(facts)),
            advice: "Each rank trains its own model. Call the DistributedDataParallel object and \
                     not its `.module`, and let all ranks load and update the weights alike."
                .into(),
            replica: None,
        })
    })
}

pub(crate) fn same_data(ranks: &Ranks<'_>) -> Option<Finding> {
    replica_groups(ranks).into_iter().find_map(|replicas| {
        let samples = replicas.samples.get(..SAME_DATA_SAMPLES)?;
        let common = |checksum: fn(&Sample) -> Option<u32>| -> Option<BTreeSet<u32>> {
            let of_step = |step: &Vec<&Sample>| {
                let first = checksum(step[0])?;
                step.iter().all(|sample| checksum(sample) == Some(first)).then_some(first)
            };
            samples.iter().map(of_step).collect()
        };
        let have_inputs = samples.iter().flatten().all(|sample| sample.input.is_some());
        let equal = match common(|sample| sample.input) {
            // A constant input, such as a grid, says nothing about the targets.
            Some(inputs) if inputs.len() > 1 => "inputs",
            None if have_inputs => return None,
            _ => common(|sample| sample.gradient).map(|_| "gradients before averaging")?,
        };

        let steps = [2, 1, 0].map(|index| samples[index][0].step);
        let fact = Fact::new(format!(
            "has the same {equal} after optimizer steps {}, {} and {}",
            steps[0], steps[1], steps[2]
        ));
        let facts = replicas.processes.iter().map(|process| (*process, fact.clone()));
        Some(Finding {
            kind: FindingKind::SameData,
            summary: format!("{} ranks train on the same data", replicas.processes.len()),
            evidence: evidence::rows(evidence::group(facts)),
            advice: "They repeat the work of one rank. Give the DataLoader a DistributedSampler, \
                     or split the data or its seed by rank."
                .into(),
            replica: None,
        })
    })
}
