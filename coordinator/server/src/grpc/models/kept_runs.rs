//! Finds the kept runs that have mounted versions of a data set or a model.

use std::collections::BTreeMap;

use muster_controllers::model_versions::Model;
use muster_model::{ModelLocation, StorageUri};
use muster_state::{Owned, State};

const MAX_RUNS_NAMED: usize = 10;

/// Names the runs that cannot be repeated without the versions of `removed`. Blocks.
pub(super) fn warnings(state: &State, removed: &Model) -> Vec<String> {
    let tables = state.tables();
    let archived = tables.archive.iter().map(|(id, job)| (*id, &job.key));
    let jobs = archived.chain(tables.jobs.iter().map(|(id, job)| (*id, &job.key)));

    let mut users: BTreeMap<u32, Vec<String>> = BTreeMap::new();
    for (id, key) in jobs {
        let has_owner = !state.owners_of(&Owned::Job(id)).is_empty();
        if has_owner || key.namespace.as_str() != removed.key.namespace {
            continue;
        }
        // The unpacked job is dropped with this copy of the state.
        let state = state.clone();
        let Some(job) = state.job(id) else { continue };
        let run = job.key.name.with_run(job.run_number()).to_string();
        for source in job.gang.all_roles().flat_map(|role| role.pod.models()) {
            let Ok(
                StorageUri::Data { name, version, .. }
                | StorageUri::Version { model: name, version, .. },
            ) = StorageUri::parse(&source.uri)
            else {
                continue;
            };
            let (ModelLocation::DataSet { digest, .. }
            | ModelLocation::Version { folder: digest, .. }) = &source.location
            else {
                continue;
            };
            if let Some(version) = removed.spec.find(version)
                && name == removed.key.name
                && version.digest == *digest
            {
                users.entry(version.number).or_default().push(run.clone());
            }
        }
    }

    let describe = |(number, mut runs): (u32, Vec<String>)| {
        runs.dedup();
        let others = runs.drain(..runs.len().saturating_sub(MAX_RUNS_NAMED)).count();
        runs.extend((others > 0).then(|| format!("and {others} older ones")));
        let name = &removed.key.name;
        format!("without {name}@{number}, these runs cannot be repeated: {}", runs.join(", "))
    };
    users.into_iter().map(describe).collect()
}
