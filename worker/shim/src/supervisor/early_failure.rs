//! Explains what Muster has started, if a program of `muster run` seems not to be written for it.

use muster_model::{ExitStatus, Generation, JobOrigin};

use super::Supervisor;
use crate::curves::Recorder;

impl Supervisor {
    /// Names the option for a program that cannot run as a rank of torchrun.
    pub(super) fn explain_early_failure(&mut self, status: &ExitStatus) {
        let has_stepped = self.training.observers.has_seen_step()
            || self.output.curves.as_ref().is_some_and(Recorder::has_seen_step);
        let is_first_start = self.launch.spec.fence.generation == Generation(1);
        if matches!(status, ExitStatus::Code(_))
            && is_first_start
            && !has_stepped
            && let Some(processes) = self.default_processes()
        {
            self.control.notice(format!(
                "the program failed before Muster saw a training step. Muster started {processes} \
                 with torchrun's variables, such as RANK; if the program works without Muster, try \
                 --no-torchrun-env, which starts one process without them"
            ));
        }
    }

    /// Names the option for a program whose processes have succeeded without ever meeting.
    pub(super) fn explain_separate_processes(&mut self) {
        if self.launch.spec.role.processes > 1
            && let Some(processes) = self.default_processes()
        {
            self.control.notice(format!(
                "Muster started {processes} and none of them connected to MASTER_PORT; if the \
                 program is not written for torchrun, each has done all of its work and written \
                 the same files, so use --no-torchrun-env, which starts one process"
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
