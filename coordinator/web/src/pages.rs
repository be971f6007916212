//! Renders the page that a query names.

use std::collections::BTreeSet;

use muster_apiserver::{Caller, user};
use muster_model::{AccessRole, Grant, Namespace};
use serde_json::{Value, json};

use super::subject::{Result, Subject, is_allowed, not_found};
use super::view::{View, truncate_text};
use super::{
    experiment, job, jobs, lineage, members, models, nodes, notebook, notebook_form, pipelines,
    results, run, service, tensorboards, usage, volumes,
};

impl<'v> View<'v> {
    /// Renders the page as an object of sections. A missing or forbidden page is rendered as a
    /// `problem` section, because that can change while the page is open.
    pub(super) fn render(self) -> Value {
        let mut view = self.page().unwrap_or_else(|status| {
            json!({
                "problem": {"code": status.code(), "message": truncate_text(&status.message)},
            })
        });
        view["user"] = json!({
            "name": (*self.caller != Caller::Owner).then(|| user(self.caller)),
            "roles": self.roles(),
            "seesNodes": is_allowed(self.caller, "list", "Node", None),
            "submitsTo": self.namespace_to_submit_to(),
        });
        view
    }

    fn page(self) -> Result {
        match self.text("page") {
            "cluster" => Ok(jobs::cluster(self)),
            "queue" => Ok(jobs::queue(self)),
            "jobs" => Ok(json!({"table": results::jobs(self), "overlay": results::overlay(self)})),
            "usage" => Ok(usage::page(self)),
            "nodes" => nodes::page(self),
            "node" => nodes::node_page(self),
            "job" => job::page(self, &self.subject()?),
            "experiments" => Ok(experiment::list(self)),
            "experiment" => experiment::page(self, &self.subject()?),
            "runs" => Ok(run::list(self)),
            "run" => run::page(self, &self.identified("PipelineRun", "run")?),
            "trial" => experiment::trial_page(self, &self.subject()?),
            "pipelines" => Ok(pipelines::pipelines(self)),
            "pipeline" => pipelines::pipeline_page(self, &self.identified("Pipeline", "pipeline")?),
            "schedules" => Ok(pipelines::schedules(self)),
            "schedule" => {
                pipelines::schedule_page(self, &self.identified("RecurringRun", "schedule")?)
            }
            "lineage" => {
                let run = Subject::new("PipelineRun", self.text("namespace"), self.text("name"))?;
                run.require(self.caller, "get")?;
                lineage::page(self, &run)
            }
            "models" => Ok(models::list(self, "Model")),
            "model" => models::page(self, "Model"),
            "datasets" => Ok(models::list(self, "DataSet")),
            "dataset" => models::page(self, "DataSet"),
            "volumes" => Ok(volumes::list(self)),
            "volume" => volumes::page(self),
            "tensorboards" => Ok(tensorboards::list(self)),
            "tensorboard" => tensorboards::page(self, &self.subject()?),
            "members" => Ok(members::list(self)),
            "services" => Ok(service::list(self)),
            "service" => service::page(self, &self.subject()?),
            "notebooks" => Ok(self.notebooks()),
            "notebook" => notebook::page(self, &self.subject()?),
            "submit" | "diff" => Ok(json!({})),
            "editor" => Ok(json!({})),
            _ => Err(not_found("There is no such page. The link may be incomplete.")),
        }
    }

    fn notebooks(self) -> Value {
        let choices = self.namespace_to_submit_to().map(|own| {
            notebook_form::choices(self, self.query.get("namespace").unwrap_or(own.as_str()))
        });
        let mut page = notebook::list(self);
        page["choices"] = json!(choices);
        page
    }

    fn subject(self) -> Result<Subject> {
        let subject = Subject::from_query(self.query)?;
        subject.require(self.caller, "get")?;
        Ok(subject)
    }

    /// Returns the object that the query names by its uid, as links of Kubeflow Pipelines do, or
    /// else by its name.
    fn identified(self, kind: &str, noun: &str) -> Result<Subject> {
        self.query.get("id").map_or_else(|| self.subject(), |id| self.by_id(kind, noun, id))
    }

    /// Finds an object by its uid. A forbidden one is reported as not found, because a `Forbidden`
    /// error would reveal its name.
    pub(super) fn by_id(self, kind: &str, noun: &str, id: &str) -> Result<Subject> {
        let subject = self.find(kind, id).and_then(Subject::of_object);
        subject.ok_or_else(|| {
            not_found(format!("The {noun} {id} was deleted, or you may not see it."))
        })
    }

    fn grants(self) -> impl Iterator<Item = &'v Grant> {
        match self.caller {
            Caller::User { grants, .. } => grants.iter(),
            _ => [].iter(),
        }
    }

    fn roles(self) -> BTreeSet<String> {
        let describe = |grant: &Grant| match &grant.namespace {
            Some(namespace) => format!("{} of {namespace}", grant.role),
            None => format!("{} of the cluster", grant.role),
        };
        self.grants().map(describe).collect()
    }

    fn namespace_to_submit_to(self) -> Option<Namespace> {
        let granted = self.grants().filter_map(|grant| grant.namespace.clone());
        let mut namespaces = [self.caller.default_namespace()].into_iter().chain(granted);
        namespaces.find(|namespace| {
            self.caller.require(AccessRole::Editor, Some(namespace), "submit").is_ok()
        })
    }
}
