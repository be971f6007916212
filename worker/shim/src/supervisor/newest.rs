//! Replaces each `{newest:PATTERN}` in the arguments for a restart with a path.
//!
//! This happens when the generation starts. All nodes have merged their files by then, and a merge
//! keeps the modification times of files, so all replicas choose the same match.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use muster_agent_core::launch::{expand, value_of};
use muster_model::{PatternScope, RestartArguments, Template, matches_name};

use super::Supervisor;
use crate::failure::Failure;
use crate::program::ProcessContext;

/// How deep in a checkpoint's directory files are looked for.
const MAX_DEPTH: u32 = 4;

impl Supervisor {
    pub(super) fn resolve_patterns(&mut self) -> Result<(), Failure> {
        let role = &self.launch.spec.role;
        let variable = role.main_env.iter().position(|it| it.name == RestartArguments::VARIABLE);
        let Some(mut arguments) = role.restart_arguments_with_patterns() else { return Ok(()) };
        let index = self.main_index();
        let has_engine = self.launch.containers[index].engine.is_some();
        if has_engine {
            let text = "{newest:PATTERN} matches nothing: files in a container of an engine cannot \
                be seen; run the agent without --engine";
            self.control.notice(text.into());
        }
        let Some(variable) = variable else { return Ok(()) };

        let words = if has_engine {
            arguments.resolve(|_| None)
        } else {
            self.find_matches(index, &mut arguments)?
        };
        let role = &mut self.launch.spec.role;
        role.main_env[variable].value = Template::text(words.join(" "));
        let args = &mut role.pod.containers[role.pod.main].args;
        args.truncate(args.len().saturating_sub(arguments.words.len()));
        // They have been expanded already.
        args.extend(words.iter().map(|word| word.replace('$', "$$")));
        Ok(())
    }

    /// The shim of a confined job has that job's account, so it sees no more than the program.
    fn find_matches(
        &mut self,
        index: usize,
        arguments: &mut RestartArguments,
    ) -> Result<Vec<String>, Failure> {
        let program = self.resolve(index, ProcessContext { opened: None, local_rank: 0 })?;
        for word in &mut arguments.words {
            *word = expand(word, |name| value_of(&program.environment, name));
        }
        let scope = PatternScope::of(&self.launch.spec.role.pod.annotations).unwrap_or_default();
        let mut unmatched = Vec::new();
        let find = |pattern: &str| {
            let found = newest(Path::new(&program.directory), pattern, &scope);
            unmatched.extend(found.is_none().then(|| pattern.to_owned()));
            found
        };
        let words = self.namespaces.within(index, || arguments.resolve(find));
        for pattern in unmatched {
            self.control.notice(format!(
                "nothing that the job has written matches {pattern}, so that argument is left out"
            ));
        }
        words.map_err(|error| {
            Failure::transient(format!("cannot enter the mount namespace: {error}"))
        })
    }
}

/// Returns the match that the job has written last.
fn newest(directory: &Path, pattern: &str, scope: &PatternScope) -> Option<String> {
    let mut paths = vec![PathBuf::new()];
    for part in Path::new(pattern).iter().filter_map(|part| part.to_str()) {
        let matches_in = |parent: &PathBuf| {
            if !part.contains('*') {
                return vec![parent.join(part)];
            }
            let entries = fs::read_dir(directory.join(parent)).into_iter().flatten().flatten();
            let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
            names.filter(|name| matches_name(part, name)).map(|name| parent.join(name)).collect()
        };
        paths = paths.iter().flat_map(matches_in).collect();
    }

    let dated = paths.into_iter().filter_map(|path| {
        let time = last_write(&directory.join(&path), scope, MAX_DEPTH)?;
        // On a file system with coarse times, checkpoint-1000 follows checkpoint-900.
        Some((time, path.as_os_str().len(), path))
    });
    dated.max()?.2.into_os_string().into_string().ok()
}

/// Returns when the job last wrote a file at or below `path`. The time of a directory itself only
/// tells when it was copied.
fn last_write(path: &Path, scope: &PatternScope, depth: u32) -> Option<i64> {
    let metadata = fs::metadata(path).ok()?;
    if metadata.is_dir() {
        let depth = depth.checked_sub(1)?;
        let entries = fs::read_dir(path).ok()?.flatten();
        return entries.filter_map(|entry| last_write(&entry.path(), scope, depth)).max();
    }
    let time = metadata.mtime().checked_mul(1_000_000_000)?.checked_add(metadata.mtime_nsec())?;
    let is_new = u64::try_from(time / 1_000_000).is_ok_and(|millis| millis >= scope.since.0);
    (is_new && !scope.sent_times.contains(&time)).then_some(time)
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use muster_model::Timestamp;

    use super::*;

    #[test]
    fn the_newest_match_is_the_last_one_that_the_job_has_written() {
        let folder = tempfile::tempdir().unwrap();
        for (name, seconds) in [("c-900", 20), ("c-1000", 20), ("c-5000", 5), ("c-7000", 30)] {
            let directory = folder.path().join("out").join(name);
            fs::create_dir_all(&directory).unwrap();
            let file = fs::File::create(directory.join("state")).unwrap();
            file.set_modified(UNIX_EPOCH + Duration::from_secs(seconds)).unwrap();
        }
        fs::create_dir(folder.path().join("out/c-1100")).unwrap();
        let scope = PatternScope { since: Timestamp(10_000), sent_times: [30_000_000_000].into() };

        let find = |pattern| newest(folder.path(), pattern, &scope);
        assert_eq!(find("out/c-*").as_deref(), Some("out/c-1000"));
        assert_eq!(find("*/c-9*/state").as_deref(), Some("out/c-900/state"));
        assert_eq!(find("out/c-5*"), None);
    }
}
