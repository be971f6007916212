//! The phases in the coordinator's replies, which are names on the wire, as enums.

use muster_model::{GangStage, JobPhase};
use muster_proto::v1::JobSummary;

/// Typed access to the phases of a [`JobSummary`].
///
/// A newer coordinator may report a phase that this version does not know. It reads as `None`, and
/// the summary's field still has its name.
pub trait JobPhases {
    /// Returns the phase of the job.
    fn phase(&self) -> Option<JobPhase>;

    /// Returns the phase of the job's gang.
    fn gang_stage(&self) -> Option<GangStage>;

    /// Returns whether the job has succeeded or failed.
    fn is_finished(&self) -> bool {
        self.phase().is_some_and(JobPhase::is_final)
    }

    /// Returns whether the job is suspended.
    fn is_suspended(&self) -> bool {
        self.phase() == Some(JobPhase::Suspended)
    }
}

impl JobPhases for JobSummary {
    fn phase(&self) -> Option<JobPhase> {
        JobPhase::named(&self.phase)
    }

    fn gang_stage(&self) -> Option<GangStage> {
        GangStage::named(&self.gang_phase)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary(phase: &str) -> JobSummary {
        JobSummary { phase: phase.into(), gang_phase: phase.into(), ..JobSummary::default() }
    }

    #[test]
    fn every_phase_is_read_from_its_name() {
        for phase in JobPhase::ALL {
            assert_eq!(summary(phase.as_str()).phase(), Some(phase));
            assert_eq!(summary(phase.as_str()).is_finished(), phase.is_final());
        }
        assert_eq!(summary("Backoff").gang_stage(), Some(GangStage::Backoff));
    }

    #[test]
    fn an_unknown_phase_is_not_taken_for_a_known_one() {
        for name in ["Hibernating", "failed", ""] {
            assert_eq!(summary(name).phase(), None);
            assert_eq!(summary(name).gang_stage(), None);
            assert!(!summary(name).is_finished());
        }
    }
}
