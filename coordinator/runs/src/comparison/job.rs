//! The values by which jobs are compared.

use std::collections::BTreeSet;
use std::path::PathBuf;

use muster_apiserver::Caller;
use muster_apiserver::subject::{Result, Subject, internal};
use muster_model::annotations::OBSERVE;
use muster_model::observation::Input;
use muster_model::run_record::{RunRecord, Software, SoftwareSource, THREADS_VARIABLE};
use muster_model::secrets::{variable_without_secrets, without_secrets};
use muster_model::threads::CHOSEN_THREADS_VARIABLE;
use muster_model::{
    COMMIT_VARIABLE, ContainerSpec, DIRTY_VARIABLE, EnvSource, RELATIVE_TARGET, RoleSpec,
    VolumeSource, without_query,
};
use muster_runs::parameters;
use muster_state::{Job, State};

use super::{Facts, Section};
use crate::access::{readable_code, require_access};
use crate::list::summary;
use crate::record::{self, measured_role};
use crate::settings::{Source, recent_jobs};
use crate::text::hidden;

const MAX_PATHS_SHOWN: usize = 8;
/// The name of the row, after those of the role and the container.
const IMAGE_ROW: &str = "image";

pub(super) fn facts(state: &State, caller: &Caller, subject: &Subject) -> Result<Facts> {
    let job = subject.job(state)?;
    let record = record::of_job(state, job).map_err(internal)?;
    let mut facts = Facts::new(subject);
    facts.run.name.clone_from(&record.name);
    facts.code = Some(readable_code(state, caller, job));
    facts.is_code_uncertain = record::doubt_about_code(state, job).is_some();
    facts.is_image_unused = record.has_one_environment
        && record.software.as_ref().is_some_and(|it| it.source != SoftwareSource::Image);
    facts.settings = Some(Source::of(state, caller, job));
    if state.tables().provenances.get(&job.id).is_none_or(|it| it.observed_code.is_none()) {
        facts.written_by_runs = written_by_runs(state, job);
    }

    facts.add(Section::Environment, "kind", subject.kind());
    for role in &job.gang.main_gang().roles {
        let is_measured = role.name == measured_role(job).name;
        let prefix = if is_measured { String::new() } else { format!("{}: ", role.name) };
        add_role(&mut facts, role, &prefix);
    }
    add_software(&mut facts, record.software.as_ref());
    add_inputs(&mut facts, &record);
    if require_access(caller, job).is_ok() {
        facts.inputs.extend(record.observation.into_iter().flat_map(|it| it.inputs));
    }

    if let Some(status) = state.status(job.id) {
        facts.add(Section::Results, "phase", summary(state, job).map_err(internal)?.phase);
        facts.add(Section::Results, "restarts", status.restarts);
    }
    facts.add_curves(state, job.id, "");
    Ok(facts)
}

/// Returns the paths that a job and the recent runs of its folder are known to have written there.
pub(super) fn written_by_runs(state: &State, job: &Job) -> BTreeSet<PathBuf> {
    let others = recent_jobs(state).map(|(_, other)| other).filter(|other| {
        other.key.namespace == job.key.namespace && other.submit_dir == job.submit_dir
    });
    let outputs = others.chain([job]).filter_map(|run| state.observation(run.id)?.outputs);
    let own = outputs.flatten().filter(|it| it.files.is_none() && it.writer.is_own());
    own.map(|output| output.path.into()).collect()
}

/// A manifest has to name an image, also if its node runs other programs. The names stay if any
/// run may have used its image, or a queued run would differ from the same one that has started.
pub(super) fn clear_unused_images(all: &mut [Facts]) {
    if all.iter().all(|run| run.is_image_unused) {
        for ((section, name), value) in all.iter_mut().flat_map(|run| &mut run.values) {
            if *section == Section::Environment && name.ends_with(IMAGE_ROW) {
                "none".clone_into(value);
            }
        }
    }
}

/// Adds the files that all runs have read. A record has only the first files of a data set, so one
/// that it lacks is no difference.
pub(super) fn add_common_inputs(all: &mut [Facts]) {
    let paths = Vec::from_iter(all.iter().take(1).flat_map(|run| run.inputs.keys().cloned()));
    for path in paths {
        let versions = all.iter().map(|run| run.inputs.get(&path).cloned());
        let Some(versions) = versions.collect::<Option<Vec<_>>>() else { continue };
        let has_digests = versions.iter().all(|version| version.digest.is_some());
        for (run, Input { size, modified_ns, digest }) in all.iter_mut().zip(versions) {
            let identity = match digest {
                Some(digest) if has_digests => format!("{digest:.19}"),
                _ => jiff::Timestamp::from_nanosecond(modified_ns.into())
                    .map_or_else(|_| modified_ns.to_string(), |time| format!("modified {time}")),
            };
            run.add(Section::Data, &path, format!("{size} bytes, {identity}"));
        }
    }
}

fn add_role(facts: &mut Facts, role: &RoleSpec, prefix: &str) {
    facts.add(Section::Environment, format!("{prefix}replicas"), role.replicas);
    facts.add(Section::Environment, format!("{prefix}processes"), role.processes.max(1));
    facts.add(Section::Environment, format!("{prefix}uses GPUs"), role.uses_gpus());

    let pod = &role.pod;
    if !pod.options().is_observed() {
        facts.add(Section::Environment, format!("{prefix}{OBSERVE}"), false);
    }
    for container in pod.containers.iter().chain(&pod.init_containers) {
        if container.name == pod.main_container().name {
            add_container(facts, container, prefix);
        } else {
            add_container(facts, container, &format!("{prefix}{}: ", container.name));
        }
        for mount in &container.mounts {
            let volume = pod.volumes.iter().find(|volume| volume.name == mount.volume);
            let source = match volume.map(|volume| &volume.source) {
                Some(VolumeSource::HostPath { path, .. }) => path.clone(),
                Some(VolumeSource::Claim { name, of_job: false, .. }) => format!("claim {name}"),
                _ => continue,
            };
            facts.add(Section::Data, format!("{prefix}{}", mount.path), source);
        }
    }
}

fn add_container(facts: &mut Facts, container: &ContainerSpec, prefix: &str) {
    let words = without_secrets(container.command.iter().chain(&container.args), hidden);
    let quote = |word: &String| {
        let is_plain = !word.is_empty() && !word.contains(char::is_whitespace);
        if is_plain { word.clone() } else { format!("'{word}'") }
    };
    let line = words.iter().map(quote).collect::<Vec<_>>().join(" ");
    facts.add(Section::Command, format!("{prefix}command"), line);
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    for (name, value) in parameters::of_command(&words) {
        facts.add(Section::Parameters, format!("{prefix}{name}"), value);
    }
    facts.add(Section::Environment, format!("{prefix}{IMAGE_ROW}"), &container.image);

    for variable in &container.env {
        let name = variable.name.as_str();
        let value = match &variable.source {
            EnvSource::Value(value) => variable_without_secrets(name, value, hidden),
            EnvSource::Field(value) => value.clone(),
            EnvSource::Key { source, key, .. } => format!("{key} of {}", source.name),
            EnvSource::Capacity { resource, .. } => format!("the node's {resource}"),
        };
        // The record replaces the commit and the threads, if it has them.
        match name {
            DIRTY_VARIABLE | CHOSEN_THREADS_VARIABLE => {}
            COMMIT_VARIABLE => facts.add(Section::Code, "commit", value),
            THREADS_VARIABLE => facts.add(Section::Environment, "threads", value),
            _ => facts.add(Section::Variables, format!("{prefix}{name}"), value),
        }
    }
}

fn add_software(facts: &mut Facts, software: Option<&Software>) {
    if let Some(threads) = software.and_then(|software| software.threads) {
        facts.add(Section::Environment, "threads", threads);
    }
    let Some(python) = software.and_then(|software| software.python.as_ref()) else {
        facts.unknown.push(Section::Packages);
        return facts.notes.push(format!("the packages of {} were not recorded", facts.run.name));
    };
    facts.add(Section::Packages, "Python", &python.version);
    for (name, version) in &python.packages {
        facts.add(Section::Packages, name, version);
    }
}

fn add_inputs(facts: &mut Facts, record: &RunRecord) {
    if let Some(commit) = &record.commit {
        facts.add(Section::Code, "commit", commit);
    }
    for (target, address) in &record.mounts {
        let target = target.replace(RELATIVE_TARGET, "/");
        match address {
            Some(address) => facts.add(Section::Data, target, without_query(address)),
            None => {
                let name = &record.name;
                facts.notes.push(format!("the job that {name} mounted at {target} was deleted"));
            }
        }
    }

    for (target, version) in &record.versions {
        let address = record.mounts.get(target).cloned().flatten();
        let target = target.replace(RELATIVE_TARGET, "/");
        facts.versions.insert(target, (address, version.digest.clone()));
    }

    // The names of files and of secrets are no more public than the code.
    if facts.code == Some(muster_model::run_record::Code::Forbidden) {
        return;
    }
    facts.notes.extend(record.unrecorded.iter().map(|input| format!("not recorded: {input}")));
    facts.left_out.clone_from(&record.left_out);
    let options = muster_model::annotations::JobOptions::of(&record.manifest);
    facts.directory = options.submit_dir.map(str::to_owned);
    if let Some(paths) = record.left_out.describe(MAX_PATHS_SHOWN) {
        facts.notes.push(format!("not recorded: {paths}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_in_a_command_are_hidden() {
        let command = ["--hf-token", "a", "API_KEY=b fit --lr 1", "db://c:d@e"].map(String::from);
        let script = format!("API_KEY={} fit --lr 1", hidden("b"));
        let url = format!("db://c:{}@e", hidden("d"));
        let expected = ["--hf-token".to_owned(), hidden("a"), script, url];
        assert!(!hidden("sesame").contains("sesame") && hidden("a") != hidden("b"));
        assert_eq!(without_secrets(command.iter(), hidden), expected);
    }
}
