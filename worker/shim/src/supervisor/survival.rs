//! Lets a replica outlive its generation: its processes pause, then continue with a new store and
//! new peers.

use std::collections::BTreeMap;

use muster_model::{GenerationContext, Millis};

use super::{Phase, Supervisor};
use crate::collector::wall_clock;
use crate::failure::Failure;
use crate::{hosts, log_file};

/// Short, because a process that fails to pause is stuck in a collective and is unlikely to handle
/// SIGTERM.
const PAUSE_FAILURE_GRACE: Millis = Millis(1000);

impl Supervisor {
    pub(super) fn survive(&mut self) -> Result<(), Failure> {
        if self.phase != Phase::Running {
            return Ok(());
        }
        let now = self.training.now;
        if self.training.trainers.have_paused() {
            // Use a new port, so that clients still waiting at the old one cannot reach the next
            // generation.
            let port = self.reserve_store()?;
            self.store_verifier = None;
            self.training.trainers.report_paused(port, now);
        } else if self.training.trainers.pause_deadline().is_some_and(|at| at <= now) {
            self.control.notice("its processes did not pause in time, and are restarted".into());
            self.save_and_stop(PAUSE_FAILURE_GRACE);
        } else if let Some(context) = self.training.trainers.adopt() {
            self.start_store(&context)?;
            hosts::write_names(&self.launch, &self.directory, &context, self.metrics_address)?;
            log_file::extend(&self.launch.log.file, context.generation);
            self.training
                .adopted(environment(&context, self.launch.spec.downloads.spent_generations));
            if let Some(recorder) = &mut self.output.curves {
                recorder.expect_repeated_steps(wall_clock());
            }
            self.opened = Some(context);
            self.send_forecast();
        }
        Ok(())
    }
}

/// Returns the variables of a training process that differ between generations of the same size.
fn environment(context: &GenerationContext, spent_generations: u32) -> BTreeMap<String, String> {
    let restarts = context.generation.0.saturating_sub(1 + spent_generations);
    let port = context.store_port.unwrap_or_default().to_string();
    let variables = [
        ("MASTER_ADDR", context.leader_address.clone()),
        ("MASTER_PORT", port.clone()),
        // The hooks take any other port than this one for the program's own.
        ("PET_MASTER_PORT", port),
        ("MUSTER_GENERATION", context.generation.to_string()),
        ("TORCHELASTIC_RESTART_COUNT", restarts.to_string()),
    ];
    variables.map(|(name, value)| (name.to_owned(), value)).into()
}
