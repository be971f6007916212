//! Explains what Muster has started, if a program of `muster run` seems not to be written for it.

use muster_model::{ExitStatus, Generation, JobOrigin};

use super::Supervisor;
use crate::curves::Recorder;

impl Supervisor {
    /// Names the option for a program that cannot run as a rank of torchrun: one that has failed
    /// before its first step, or whose processes have never met in the gang's store. A
    /// repetition has the processes of its run, so a denied write is the likelier cause there.
    pub(super) fn explain_default_processes(&mut self, status: &ExitStatus, is_store_unused: bool) {
        let is_first_start = self.launch.spec.fence.generation == Generation(1);
        if !is_first_start || !matches!(status, ExitStatus::Code(_)) {
            return;
        }
        if self.launch.spec.role.pod.options().protects_original() {
            if !status.is_success() {
                self.control.notice(
                    "a repetition cannot write outside its workspace, caches and temporary files; \
                     if the program has failed for that reason, make the path writable with \
                     --share PATH"
                        .to_owned(),
                );
            }
            return;
        }
        let Some(processes) = self.default_processes() else { return };

        let has_stepped = self.training.observers.has_seen_step()
            || self.output.curves.as_ref().is_some_and(Recorder::has_seen_step);
        if !status.is_success() && !has_stepped {
            self.control.notice(format!(
                "the program failed before Muster saw a training step. Muster started {processes} \
                 with torchrun's variables, such as RANK; if the program works without Muster, try \
                 --no-torchrun-env, which starts one process without them"
            ));
        } else if is_store_unused && self.launch.spec.role.processes > 1 {
            self.control.notice(format!(
                "Muster started {processes} and none of them connected to MASTER_PORT; if the \
                 program is not written for torchrun, each has run all of it, with the same files, \
                 so use --no-torchrun-env, which starts one process"
            ));
        }
    }

    /// Describes the processes, if they are those that `muster run` starts by default.
    fn default_processes(&self) -> Option<String> {
        let spec = &self.launch.spec;
        let role = &spec.role;
        let mut variables = role.env.iter().chain(&role.main_env);
        if role.pod.options().origin() != JobOrigin::CommandLine
            || spec.gang_size != 1
            || !variables.any(|variable| variable.name == "TORCHELASTIC_RUN_ID")
        {
            return None;
        }
        match role.processes {
            1 => Some("1 process".to_owned()),
            count => (usize::try_from(count) == Ok(self.launch.gpus().len()))
                .then(|| format!("{count} processes, one for each GPU,")),
        }
    }
}
