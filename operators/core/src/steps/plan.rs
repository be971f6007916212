//! The plans of the gangs of a job that has steps.

use std::ops::Range;
use std::sync::Arc;

use muster_kinds::steps::{Activity, StepState, Until, Workflow};
use muster_kinds::{Admitted, KubernetesJob};
use muster_model::Rank;
use serde_json::Value;

use crate::ledger::Ledger;
use crate::plan::{InvalidJob, Plan};
use crate::pod::Pod;

/// A workflow with a plan for each of its gangs.
#[derive(Debug)]
pub(crate) struct StepPlans {
    pub(super) workflow: Workflow,
    /// All are `Ok`. An [`crate::Observation`] refers to a plan in this form.
    pub(super) plans: Vec<Result<Plan, InvalidJob>>,
}

impl StepPlans {
    /// `whole` is the plan of the job as one gang.
    pub(crate) fn new(
        whole: &Plan,
        admitted: &Admitted,
        workflow: Workflow,
    ) -> Result<Self, InvalidJob> {
        let mut plans = Vec::new();
        for (index, step) in workflow.gangs.iter().enumerate() {
            let is_main = index == workflow.main;
            let expanded = KubernetesJob {
                admitted: Admitted { gang: step.gang.clone(), ..admitted.clone() },
                templates: step.templates.clone(),
            };
            let has_sidecar = is_main && whole.has_sidecar;
            let runtime = whole.runtime.clone();
            let mut plan =
                Plan::of_gang(&whole.job, expanded, runtime, &whole.settings, has_sidecar)?;

            // The job's own plan has them.
            plan.warnings.clear();
            if !is_main {
                plan.group_name = format!("{}-{}", whole.job.name, step.name());
                plan.leader_host = whole.host(Rank(0));
                plan.needs_all_containers = true;
            }
            plans.push(Ok(plan));
        }
        Ok(Self { workflow, plans })
    }

    pub(super) fn indexes(&self) -> Range<usize> {
        0..self.plans.len()
    }

    pub(super) fn name(&self, gang: usize) -> &str {
        self.workflow.gangs[gang].name()
    }

    pub(super) fn plan(&self, gang: usize) -> Option<&Plan> {
        self.plans.get(gang)?.as_ref().ok()
    }

    /// Returns the pods of each gang. Those of no gang are left from an earlier size of the
    /// trainer.
    pub(super) fn pods_by_gang(&self, pods: &[Arc<Pod>]) -> Vec<Vec<Arc<Pod>>> {
        let mut by_gang = vec![Vec::new(); self.plans.len()];
        for pod in pods {
            let has_pod =
                |gang: &usize| self.plan(*gang).and_then(|plan| plan.rank_of(pod)).is_some();
            let owner = self.indexes().find(has_pod).unwrap_or(self.workflow.main);
            by_gang[owner].push(Arc::clone(pod));
        }
        by_gang
    }

    /// Whether a gang waits for the training, directly or through others.
    pub(super) fn follows_training(&self, gang: usize) -> bool {
        let Workflow { steps, gangs, main, .. } = &self.workflow;
        let first = gangs[gang].steps[0];
        gang != *main && gangs[*main].steps.iter().any(|own| steps.comes_after(first, *own))
    }

    /// Whether the job waits for a gang that only runs beside the training, and may never end.
    pub(super) fn is_awaited_companion(&self, gang: usize) -> bool {
        let Workflow { steps, gangs, main, .. } = &self.workflow;
        let first = gangs[gang].steps[0];
        let mut dependencies = steps.steps.iter().flat_map(|step| &step.depends_on);
        gang != *main
            && steps.success.needs_all
            && steps.success.targets.contains(&first)
            && !self.awaits_end_of_training(gang)
            && !dependencies.any(|known| known.step == first && known.until == Until::Complete)
    }

    pub(super) fn awaits_end_of_training(&self, gang: usize) -> bool {
        let Workflow { steps, gangs, main, .. } = &self.workflow;
        let training = &gangs[*main].steps;
        let is_late =
            |step: usize| training.iter().any(|own| step == *own || steps.comes_after(step, *own));
        let mut dependencies = steps.steps[gangs[gang].steps[0]].depends_on.iter();
        gang != *main
            && dependencies.any(|known| known.until == Until::Complete && is_late(known.step))
    }

    pub(super) fn jobs_status(&self, states: &[StepState], activity: Activity) -> Value {
        self.workflow.steps.jobs_status(&self.workflow.step_states(states), activity)
    }
}

impl Plan {
    /// Returns the plan and the ledger for the actions that follow [`crate::Action::EnterStep`],
    /// or the job's own if `step` is `None`. `ledger` is the job's.
    pub fn of_step<'a>(
        &'a self,
        step: Option<usize>,
        ledger: &'a Ledger,
    ) -> Option<(&'a Self, &'a Ledger)> {
        let Some(gang) = step else { return Some((self, ledger)) };
        let steps = self.steps.as_deref()?;
        Some((steps.plan(gang)?, ledger.step(steps.name(gang))?))
    }
}
