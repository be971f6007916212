//! Reports the Python, the packages and the number of threads that the main container has.

use std::path::{Path, PathBuf};

use muster_agent_core::launch::value_of;
use muster_model::Rank;
use muster_model::run_record::{Python, Software, SoftwareSource, THREADS_VARIABLE};

use super::Supervisor;
use crate::installed::{SearchPath, python_at};
use crate::program::{Program, is_python};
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
        })
    }
}

/// Describes the program itself if it is Python, or else the Python that it would start.
fn python_of(program: &Program) -> Option<Python> {
    let variable = |name| value_of(&program.environment, name).filter(|value| !value.is_empty());
    let directory = Path::new(&program.directory);
    let folders = |name| {
        let items = variable(name).into_iter().flat_map(|list| list.split(':'));
        items.map(|item| directory.join(item))
    };

    let own = directory.join(&program.file);
    let own = is_python(&program.argv[0]).then_some(own);
    let on_path = folders("PATH").map(|folder| folder.join("python3"));
    let mut search = SearchPath {
        first: folders("PYTHONPATH").collect(),
        user_base: None,
        layer: variable("MUSTER_LAYER").map(PathBuf::from),
    };
    if variable("PYTHONNOUSERSITE").is_none() {
        let in_home = variable("HOME").map(|home| Path::new(home).join(".local"));
        search.user_base = variable("PYTHONUSERBASE").map(PathBuf::from).or(in_home);
    }
    python_at(&own.into_iter().chain(on_path).find(|file| file.is_file())?, &search)
}
