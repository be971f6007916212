//! Reads the run that is repeated, which the coordinator of a Slurm job may have.

use std::collections::BTreeMap;

use muster_client::{Client, api};
use muster_model::run_record::RunRecord;
use muster_runs::CODE_SCHEME;

use crate::args::Global;
use crate::cluster::folder;
use crate::commands::cp;
use crate::connect::connect;
use crate::exit::Failure;
use crate::resolve;
use crate::slurm::login::{Route, SlurmRun};
use crate::target::Target;

/// A run, and the coordinator that has its record.
pub(super) struct Source {
    pub(super) client: Client,
    pub(super) job: Target,
    /// `None` if the repetition has the same coordinator.
    route: Option<Route>,
}

impl Source {
    /// Finds the run of a name with the repetition's coordinator.
    pub(super) async fn named(
        client: &Client,
        global: &Global,
        run: &str,
    ) -> Result<Self, Failure> {
        let job = resolve::job(client, global, Target::parse(run)).await?;
        Ok(Self { client: client.clone(), job, route: None })
    }

    pub(super) fn in_slurm_job(global: &Global, run: &SlurmRun) -> Result<Self, Failure> {
        let route = run.open(global)?;
        let api::Ref { kind, name, .. } = run.job();
        Ok(Self { client: connect(&route.global)?, job: Target { kind, name }, route: Some(route) })
    }

    /// Gives the repetition's coordinator the files of the recorded code, unless it has them.
    pub(super) async fn send_code(
        self,
        client: &Client,
        global: &Global,
        record: &RunRecord,
    ) -> Result<(), Failure> {
        let (Some(route), Ok(_)) = (&self.route, record.code.digest(&record.name)) else {
            return Ok(());
        };
        let scratch = tempfile::tempdir()?;
        let address = format!("{CODE_SCHEME}{}", record.name);
        let (_, copy) = cp::copy_one(&route.global, address.as_ref(), scratch.path()).await?;

        let mut files = BTreeMap::new();
        for entry in muster_disk::walk(copy.as_ref()) {
            let entry = entry?;
            if entry.metadata.is_file() {
                files.insert(entry.relative, entry.path);
            }
        }
        folder::send_files(client, global, address.as_ref(), files).await.map(drop)
    }
}
