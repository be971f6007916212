//! NCCL's configuration files, in which a site describes its network.

use std::fs;
use std::path::Path;

use muster_agent_core::launch::value_of;

use crate::monitor::Bind;

const SYSTEM_FILE: &str = "/etc/nccl.conf";

/// Returns the files that exist. `variables` are the agent's.
fn files(variables: &[(String, String)]) -> Vec<&str> {
    let mut files = Vec::from_iter(value_of(variables, "NCCL_CONF_FILE"));
    files.push(SYSTEM_FILE);
    files.dedup();
    files.retain(|file| Path::new(file).is_absolute() && Path::new(file).is_file());
    files
}

/// Whether one of the files sets `name`. A variable of that name would override it.
pub fn sets(variables: &[(String, String)], name: &str) -> bool {
    // NCCL takes everything before the first `=` as the name, including spaces.
    let has_setting =
        |text: String| text.lines().any(|line| line.split_once('=').unzip().0 == Some(name));
    files(variables).into_iter().filter_map(|file| fs::read_to_string(file).ok()).any(has_setting)
}

/// Returns the mounts that show the files to a container with an image.
pub(crate) fn binds(variables: &[(String, String)]) -> Vec<Bind> {
    let bind = |file: &str| Bind { source: file.into(), target: file.into(), read_only: true };
    files(variables).into_iter().map(bind).collect()
}
