//! Which checkpoint a generation resumes from: the newest one whose shards all ranks have verified.

use muster_model::{Ack, EnvTemplate, Rank, Severity, Template, seeded_bug};

use super::copies::Copies;
use super::record::Verification;
use super::{Edit, Training, timeline};

impl Training {
    /// Tell a replica that starts of the latest checkpoint.
    pub(crate) fn resume_variables(&self) -> Vec<EnvTemplate> {
        let Some(latest) = self.latest() else { return Vec::new() };
        let variable = |name: &str, value: String| EnvTemplate {
            name: name.into(),
            value: Template::text(value),
            user_wins: false,
        };
        vec![
            variable("MUSTER_RESUME_DIR", format!("{}/{}", self.settings.folder, latest.id)),
            variable("MUSTER_RESUME_STEP", latest.id.step.to_string()),
        ]
    }
}

impl Edit<'_, '_> {
    pub(super) fn begin_restore(&mut self) {
        let training = &mut self.training;
        training.copies = Copies::default();
        // A file system that was missing may be back.
        training.kept.iter_mut().for_each(|one| one.damage = None);
        training.verification = (!training.kept.is_empty()).then(Verification::default);
    }

    pub(super) fn verified(&mut self, rank: Rank, ack: &Ack) {
        let size = self.size();
        let latest = self.training.latest().filter(|one| one.id == ack.checkpoint).cloned();
        let (Some(latest), Some(so_far)) = (latest, &mut self.training.verification) else {
            return;
        };
        match &ack.shards {
            Err(why) => return self.pass_over(format!("{}: {why}", self.name(rank))),
            Ok(shards) if so_far.arrived.insert(rank) => {
                so_far.shards = so_far.shards.plus(*shards)
            }
            Ok(_) => {}
        }
        let is_complete = so_far.arrived.count() == size;
        if is_complete && so_far.shards != latest.shards {
            self.pass_over("its manifests are not those that were acknowledged".into());
        } else if is_complete || seeded_bug("resume_unverified") {
            self.training.verification = None;
            timeline::resumed(self.draft, self.job, &latest);
            let message = format!("The gang resumes from checkpoint {}.", latest.id);
            self.draft.event(self.job, Severity::Normal, "CheckpointRestored".into(), message);
        }
    }

    /// The latest checkpoint is damaged: the one before it is verified next.
    fn pass_over(&mut self, why: String) {
        let Some(latest) = self.training.kept.iter_mut().rfind(|one| one.damage.is_none()) else {
            return;
        };
        let message = format!("Checkpoint {} is damaged: {why}.", latest.id);
        latest.damage = Some(why);
        self.training.verification = Some(Verification::default());
        self.draft.event(self.job, Severity::Warning, "CheckpointDamaged".into(), message);
    }
}
