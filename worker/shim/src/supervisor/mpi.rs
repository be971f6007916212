//! The replica as a host of an MPI job.

use std::io;
use std::path::Path;

use muster_model::{ExitStatus, GenerationContext};

use super::{Phase, Supervisor};
use crate::failure::{Failure, OrFailure};
use crate::machine::rights::how_to_allow_mounts;
use crate::mpi::lost_daemons::LostDaemons;
use crate::mpi::{self, ENVIRONMENT_DIR_VARIABLE, host_name, launcher};
use crate::ranks::KILLED;
use crate::record::{TRAINING_DIR, WORK_DIR};
use crate::{files, hosts};

/// How a launcher ends the other ranks after one has failed, if it does not kill them.
const TERMINATED: ExitStatus = ExitStatus::Signal(15);

#[derive(Debug, Default)]
pub(super) struct Host {
    /// The variables that go with the replica's host name, once it was decided.
    name_variables: Option<Vec<(&'static str, String)>>,
    /// The last failure of a rank that was reported.
    reported_failure: Option<String>,
    has_refused_early_shell: bool,
    /// Set in a Launcher.
    lost_daemons: Option<LostDaemons>,
}

impl Supervisor {
    /// Writes a Launcher's files ahead of the generation, because its init containers read them.
    pub(super) fn prepare_mpi_launcher(&mut self) -> Result<(), Failure> {
        if !mpi::is_launcher(&self.launch.spec) {
            return Ok(());
        }
        let listener = LostDaemons::listen(&self.directory.join(TRAINING_DIR))
            .or_transient("cannot create the socket for remote shells")?;
        self.mpi_host.lost_daemons = Some(listener);
        files::write_wrappers(&self.directory.join(WORK_DIR))?;
        let expected = launcher::expected_generation(&self.launch.spec);
        expected.map_or(Ok(()), |expected| self.write_job_files(&expected))
    }

    /// Returns the exit status of a Launcher whose command has ended with `status`.
    pub(super) fn check_daemons(&mut self, status: ExitStatus) -> ExitStatus {
        let lost_daemons = self.mpi_host.lost_daemons.as_ref();
        if self.shutdown.is_requested()
            || !lost_daemons.is_some_and(|daemons| daemons.any(status.is_success()))
        {
            return status;
        }
        self.control.notice(
            "mpirun has lost the daemon of a Worker before its ranks had finished, so the Launcher \
             counts as killed"
                .into(),
        );
        KILLED
    }

    /// Prepares the start of a remote shell in a container, and returns its default variables.
    /// `tmp_dir` is its directory for temporary files.
    pub(super) fn prepare_remote_shell(
        &mut self,
        index: usize,
        tmp_dir: &Path,
    ) -> Vec<(&'static str, String)> {
        let tmp_dir = tmp_dir.to_string_lossy().into_owned();
        // Daemons of one job on the same machine would mix up their temporary files. Ranks of Open
        // MPI before version 5 would also mix up their shared memory, and hang or crash.
        let mut variables =
            vec![("OMPI_MCA_btl_vader_backing_directory", tmp_dir.clone()), ("TMPDIR", tmp_dir)];
        let environment = launcher::environment_dir(&self.launch.containers[index].toolbox);
        variables.extend(environment.map(|path| (ENVIRONMENT_DIR_VARIABLE, path)));

        let is_mpi = mpi::is_launcher(&self.launch.spec) || mpi::is_worker(&self.launch.spec);
        if is_mpi && self.mpi_host.name_variables.is_none() && self.opened.is_some() {
            let named = self.take_host_name().unwrap_or_else(|error| {
                self.warn_of_shared_host_name(&error);
                Vec::new()
            });
            self.mpi_host.name_variables = Some(named);
        }
        variables.extend(self.mpi_host.name_variables.iter().flatten().cloned());
        variables
    }

    /// Gives later programs a host name of their own, if the replica shares its machine. Returns
    /// the variables that they then need.
    fn take_host_name(&self) -> io::Result<Vec<(&'static str, String)>> {
        let Some(name) = self.host_name(self.opened.as_ref(), self.namespaces.has_hosts)? else {
            return Ok(Vec::new());
        };
        let mut variables = vec![("NCCL_HOSTID", host_name::nccl_host_id(hosts::machine_name())?)];
        host_name::set(&name)?;
        if !self.namespaces.has_hosts {
            variables.push(("HOSTNAME", name));
        }
        Ok(variables)
    }

    /// Returns the host name that the replica needs, if it is not the machine's. Ranks pass their
    /// names to each other, so it is the replica's name only on a node that gives every replica a
    /// hosts file.
    pub(super) fn host_name(
        &self,
        opened: Option<&GenerationContext>,
        has_hosts: bool,
    ) -> io::Result<Option<String>> {
        let spec = &self.launch.spec;
        let Some(position) = opened.and_then(|opened| host_name::position_on_machine(spec, opened))
        else {
            return Ok(None);
        };
        if has_hosts && !self.namespaces.needs_user_namespace {
            return Ok(Some(spec.name.clone()));
        }
        let machine = hosts::machine_name();
        let alias = host_name::alias(machine, &self.launch.node.address, position)
            .ok_or_else(|| io::Error::other(format!("{machine} has too few other spellings")))?;
        Ok((alias != machine).then_some(alias))
    }

    fn warn_of_shared_host_name(&mut self, error: &io::Error) {
        self.control.notice(format!(
            "{} shares the host name of node {} with another replica, so Open MPI 5 will hang and \
             DeepSpeed will miscount its local ranks: {error}; use one replica with more slots on \
             each node, or {}",
            self.launch.spec.name,
            self.launch.node.name,
            how_to_allow_mounts()
        ));
    }

    /// Tells the job's owner why an init container of the Launcher waits for this replica in vain.
    pub(super) fn warn_of_early_remote_shell(&mut self) {
        if !std::mem::replace(&mut self.mpi_host.has_refused_early_shell, true) {
            self.control.notice(format!(
                "an init container cannot log in to {}, because a container engine starts that \
                 replica only after all init containers have ended; remove the wait, which Muster \
                 does not need",
                self.launch.spec.name
            ));
        }
    }

    /// Names the first rank of a remote shell that has failed. The replica goes on, because the
    /// Launcher decides what follows.
    pub(super) fn report_failed_remote_rank(&mut self) {
        let Some(failure) = self.children.remote_ranks().first_failure() else { return };
        let Some(status) = failure.status().filter(|status| **status != TERMINATED) else { return };
        let rank = failure.describe("MPI's daemon");
        let is_reported = self.mpi_host.reported_failure.as_ref() == Some(&rank);
        if self.phase != Phase::Running || is_reported || !(failure.is_rank() || *status == KILLED)
        {
            return;
        }

        let has_no_memory =
            *status == KILLED && self.launch.groups.oom_kills(self.main_index()) > 0;
        let cause = if has_no_memory { ", because memory ran out" } else { "" };
        self.control
            .notice(format!("{rank} on node {} ended with {status}{cause}", self.launch.node.name));
        self.mpi_host.reported_failure = Some(rank);
    }
}
