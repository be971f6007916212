//! An experiment that has the name that a new one needs.

use muster_client::{Client, api};
use muster_kinds::ResourceStatus;
use muster_kinds::experiments::{EXPERIMENTS, ExperimentStatus};
use muster_model::annotations::JobOptions;
use serde_json::Value;

use super::status::{has_ended, job_of};
use crate::args::Global;
use crate::cluster::deletion::{self, DeleteOptions};
use crate::cluster::objects;
use crate::cluster::objects::optional;
use crate::commands::experiment::results::Results;
use crate::commands::run::node_files;
use crate::exit::Failure;
use crate::output::print_message;
use crate::runs::history::RunHistory;
use crate::target::{Target, get_request};

pub(crate) struct Earlier {
    pub(crate) reference: api::Ref,
    pub(crate) object: Value,
    status: ExperimentStatus,
}

impl Earlier {
    pub(crate) async fn fetch(
        client: &Client,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Self>, Failure> {
        let request = get_request(EXPERIMENTS, namespace, name);
        let Some(found) = optional(client.get(request).await)? else { return Ok(None) };

        let object = objects::parse(&found)?;
        Ok(Some(Self {
            reference: api::Ref { kind: EXPERIMENTS.into(), ..found.r#ref.unwrap_or_default() },
            status: ExperimentStatus::of(&object)?,
            object,
        }))
    }

    pub(crate) fn has_ended(&self) -> bool {
        has_ended(&self.object["spec"], &self.status)
    }

    /// Whether all trials keep their jobs, and with them their files and logs.
    pub(crate) fn retains_jobs(&self) -> bool {
        self.object["spec"]["trialTemplate"]["retain"] == true
    }

    /// Whether a manifest raises the budget of this experiment, which then resumes.
    pub(crate) fn is_continued_by(&self, new: &Value) -> bool {
        let mut raised = self.object["spec"].clone();
        raised["maxTrialCount"] = new["spec"]["maxTrialCount"].clone();
        !has_ended(&raised, &self.status)
    }

    /// Saves the results, and the files that trials wrote on their nodes, and deletes the
    /// experiment.
    pub(crate) async fn replace(&self, client: &Client, global: &Global) -> Result<(), Failure> {
        let api::Ref { namespace, name, .. } = &self.reference;
        let results = Results::fetch(client, &self.object).await?;
        let best = self.status.best_trial();
        // Trials without a result keep their jobs too.
        let may_have_files = self.retains_jobs() || JobOptions::of(&self.object).folder.is_some();
        for trial in results.trials.iter().filter(|it| may_have_files || best == Some(&*it.name)) {
            if let Some(job) = job_of(client, &self.reference, &trial.name).await {
                node_files::wait_for_ranks(client, &job).await?;
                node_files::copy(client, global, &job).await?;
            }
        }

        let file = RunHistory::of(global, namespace, name)?.save_results(&results.csv())?;
        let end = if self.status.failure().is_some() { "failed" } else { "succeeded" };
        print_message(format!(
            "replacing {name} from an earlier run ({end}); its results are in {}",
            file.display()
        ));

        let target = Target { kind: EXPERIMENTS.into(), name: name.clone() };
        // Someone else may have deleted it.
        let deleted = deletion::delete(client, namespace, &target, DeleteOptions::default()).await;
        let Some(_) = optional(deleted)? else { return Ok(()) };

        deletion::wait_until_gone(client, &self.reference).await
    }
}
