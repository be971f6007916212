//! Gives the replica the exit status of the rank that caused its end, in place of the status of a
//! launcher or a shell around that rank.

use muster_model::{ExitStatus, Millis};

use super::{Phase, Supervisor};
use crate::ranks::KILLED;

/// How a shell reports a child that was killed.
const KILLED_CHILD: ExitStatus = ExitStatus::Code(137);

/// How soon after a rank's error its launcher may kill itself. Lightning checks every 5 s.
const SELF_KILL_WINDOW: Millis = Millis(10_000);

/// How long a launcher may take to stop its other ranks. torchrun and deepspeed wait for 30 s.
const SHUTDOWN_WINDOW: Millis = Millis(60_000);

impl Supervisor {
    pub(super) fn watch_ranks(&mut self) {
        let is_wanted = self.phase == Phase::Running && !self.launch.spec.role.pod.is_service();
        self.children.watch_ranks(is_wanted);
    }

    /// Returns the replica's exit status, given that of the main container's command.
    pub(super) fn blame_rank(&mut self, status: ExitStatus) -> ExitStatus {
        if self.shutdown.is_requested() || self.shutdown.is_forced() {
            return status;
        }

        let ranks = self.children.ranks();
        if let Some(failure) = ranks.first_failure()
            && let Some(code) = failure.exit_code()
            && (status == KILLED || status == KILLED_CHILD)
            && failure.age() < SELF_KILL_WINDOW
        {
            return ExitStatus::Code(code);
        }
        let Some(failure) = ranks.first_failure().filter(|failure| failure.is_kill()) else {
            return if status == KILLED_CHILD && ranks.has_seen_kill() { KILLED } else { status };
        };

        if status.is_success() {
            self.control.notice(format!(
                "{failure} was killed, but the command has succeeded, so it is not \
                 restarted; a shell script passes failures on with `set -e -o pipefail`"
            ));
            return status;
        }
        if status != KILLED {
            self.control.notice(format!("{failure} was killed"));
        }
        // The output has only the errors of those who noticed.
        self.output.ignore_exceptions();
        KILLED
    }

    /// Fixes the exit status before a stop order takes effect, if a rank was killed and its
    /// launcher has not exited yet. The order is then the result of that kill, which another
    /// replica has reported as an error of its own.
    pub(super) fn blame_killed_rank(&mut self) {
        if self.phase != Phase::Running || self.exit_status.is_some() {
            return;
        }
        let failure = self.children.ranks().first_failure();
        if failure.is_some_and(|failure| failure.is_kill() && failure.age() < SHUTDOWN_WINDOW) {
            let status = self.blame_rank(ExitStatus::Code(1));
            self.exit_status = Some(self.classify_exit(self.main_index(), status));
            self.phase = Phase::Stopping;
        }
    }
}
