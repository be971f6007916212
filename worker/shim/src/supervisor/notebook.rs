//! What the shim does only for notebooks.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use muster_model::ResourceName;
use muster_privileges::untrusted;

use super::{Phase, Supervisor};
use crate::record::ENDPOINT_DIR;
use crate::training::is_notebook;

/// The file in which Muster's server lists the variables that it has changed for its kernels.
const VARIABLES_FILE: &str = "variables.json";
const MAX_VARIABLES_BYTES: u64 = 64 << 10;

impl Supervisor {
    /// Returns the variables with which a command in a container gets the Python of the kernels.
    pub(super) fn kernel_variables(&mut self, container: usize) -> BTreeMap<String, String> {
        if !is_notebook(&self.container(container).spec.command) {
            return BTreeMap::new();
        }

        // Commands must work without the variables, because they may have to repair the notebook.
        let file = self.directory.join(ENDPOINT_DIR).join(VARIABLES_FILE);
        read_variables(&file).unwrap_or_else(|error| {
            self.control.notice(format!(
                "commands run without the Python and the variables of the kernels, because {} \
                 cannot be read: {error}; stop the notebook and start it again",
                file.display()
            ));
            BTreeMap::new()
        })
    }

    /// Reports the processes of a notebook that were killed for lack of memory. The notebook keeps
    /// running, so no exit status tells of them. Its readiness probe wakes the shim for this.
    pub(super) fn report_oom_kills(&mut self) {
        let pod = &self.launch.spec.role.pod;
        if self.phase != Phase::Running || !pod.is_notebook() {
            return;
        }
        let kills = self.launch.groups.oom_kills(pod.init_containers.len() + pod.main);
        if kills <= self.reported_oom_kills {
            return;
        }

        self.reported_oom_kills = kills;
        let cause = match pod.main_container().limits.get(&ResourceName::memory()) {
            0 => "the node ran out of memory".to_owned(),
            limit => format!("the notebook reached its memory limit of {} MiB", limit >> 20),
        };
        self.control.notice(format!(
            "a kernel or another process was killed because {cause} ({kills} since the start); the \
             others keep running"
        ));
    }
}

fn read_variables(file: &Path) -> io::Result<BTreeMap<String, String>> {
    let bytes = match untrusted::read(file, MAX_VARIABLES_BYTES) {
        // The file is missing until the server has prepared the home.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeMap::new()),
        read => read?,
    };
    // The parser's message may quote a value, which may be a secret.
    serde_json::from_slice(&bytes).map_err(|_| {
        let limit = MAX_VARIABLES_BYTES >> 10;
        io::Error::other(format!("it is damaged, or larger than {limit} KiB"))
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_a_missing_file_means_that_there_are_no_variables() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join(VARIABLES_FILE);
        assert!(read_variables(&file).unwrap().is_empty());

        fs::write(&file, r#"{"PATH": "/bin"}"#).unwrap();
        assert_eq!(read_variables(&file).unwrap()["PATH"], "/bin");

        for damaged in ["", r#"{"PATH": "/b"#, r#""secret""#] {
            fs::write(&file, damaged).unwrap();
            let error = read_variables(&file).unwrap_err();
            assert_eq!(error.to_string(), "it is damaged, or larger than 64 KiB");
        }
    }
}
