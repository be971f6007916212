//! Reports the Python, the packages and the number of threads that the main container has.

use muster_agent_core::launch::value_of;
use muster_model::Rank;
use muster_model::run_record::{Software, SoftwareSource, THREADS_VARIABLE};

use super::Supervisor;
use crate::imports::python_of;
use crate::protocol::Report;

impl Supervisor {
    pub(super) fn report_software(&mut self) {
        if let Some(software) = self.inspect_software() {
            self.control.report_change(Report::Software(Box::new(software)));
        }
    }

    /// Adds what the job has installed. The host's packages are not read again, because their user
    /// may have changed them for the next run.
    pub(super) fn finish_software(&mut self) -> Option<Software> {
        if self.control.software()?.source != SoftwareSource::Host
            && let Some(software) = self.inspect_software().filter(|it| it.python.is_some())
        {
            self.control.report_change(Report::Software(Box::new(software)));
        }
        self.control.software().cloned()
    }

    fn inspect_software(&self) -> Option<Software> {
        let spec = &self.launch.spec;
        let index = self.main_index();
        let plan = &self.launch.containers[index];
        let is_measured = spec.id.rank == Rank(0) || spec.metrics.is_some();
        if !is_measured || spec.role.pod.is_service() {
            return None;
        }

        let program = self.main_program.as_ref()?;
        let variable = |name| value_of(&program.environment, name);
        let source = match (&plan.image, variable("MUSTER_LAYER")) {
            (Some(_), _) => SoftwareSource::Image,
            (None, Some(_)) => SoftwareSource::Built,
            (None, None) => SoftwareSource::Host,
        };
        Some(Software {
            source,
            python: self.namespaces.within(index, || python_of(program)).ok()?,
            threads: variable(THREADS_VARIABLE).and_then(|text| text.parse().ok()),
            settings: self.control.software().and_then(|reported| reported.settings.clone()),
        })
    }
}
