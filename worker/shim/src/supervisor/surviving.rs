//! The replica outlives its generation: its processes pause, and go on with another store and other peers.

use std::collections::BTreeMap;

use muster_model::{GenerationContext, Millis};

use super::{Phase, Supervisor};
use crate::failure::Failure;
use crate::{hosts, log_file};

/// What does not pause hangs in a collective, and is unlikely to handle SIGTERM.
const GRACE: Millis = Millis(1000);

impl Supervisor {
    pub(super) fn survive(&mut self) -> Result<(), Failure> {
        if self.phase != Phase::Running {
            return Ok(());
        }
        let now = self.training.now;
        if self.training.trainers.have_paused() {
            // A new port: what still waits at the old one must not reach the next generation.
            let port = self.reserve_store()?;
            self.training.trainers.report_paused(port, now);
        } else if self.training.trainers.pause_deadline().is_some_and(|at| at <= now) {
            self.control.notice("its processes did not pause in time, and are started anew".into());
            self.save_and_stop(GRACE);
        } else if let Some(context) = self.training.trainers.adopt() {
            self.start_store()?;
            hosts::write_names(&self.launch, &self.directory, &context, self.pushes_to)?;
            log_file::extend(&self.launch.log.file, context.generation);
            self.training.adopted(environment(&context));
            self.opened = Some(context);
        }
        Ok(())
    }
}

/// The variables of a training process that differ between generations of one size.
fn environment(context: &GenerationContext) -> BTreeMap<String, String> {
    let variables = [
        ("MASTER_ADDR", context.leader_address.clone()),
        ("MASTER_PORT", context.store_port.unwrap_or_default().to_string()),
        ("MUSTER_GENERATION", context.generation.to_string()),
        ("TORCHELASTIC_RESTART_COUNT", (context.generation.0 - 1).to_string()),
    ];
    variables.map(|(name, value)| (name.to_owned(), value)).into()
}
