//! Replaces each `{newest:PATTERN}` in the arguments for a restart with a path.
//!
//! This happens when the generation starts. All nodes have merged their files by then, and a merge
//! keeps the modification times of files, so all replicas choose the same match.

mod interrupted;

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use muster_agent_core::launch::{expand, value_of};
use muster_model::{PatternScope, RestartArguments, Template, matches_name};
use rustix::io::Errno;

use super::Supervisor;
use crate::failure::{Failure, OrFailure};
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
        let mut notices = Vec::new();
        let mut failure = None;
        let find = |pattern: &str| {
            match newest(Path::new(&program.directory), pattern, &scope) {
                Ok(Some(Choice { path, skipped })) => {
                    notices.extend(skipped.map(|skipped| {
                        format!("{skipped} seems to be incomplete, so the program gets {path}")
                    }));
                    return Some(path);
                }
                Ok(None) => notices.push(format!(
                    "nothing that the job has written matches {pattern}, so that argument is \
                     left out"
                )),
                Err(error) => failure = Some(format!("cannot search for {pattern}: {error}")),
            }
            None
        };
        let words = self.namespaces.within(index, || arguments.resolve(find));
        if let Some(failure) = failure {
            return Err(Failure::transient(failure));
        }
        for text in notices {
            self.control.notice(text);
        }
        words.or_transient("cannot enter the mount namespace")
    }
}

/// The match that a program gets.
#[derive(Debug)]
struct Choice {
    path: String,
    /// The newest match, if that is another one.
    skipped: Option<String>,
}

/// Returns the last match that the job has written completely. If there is none, the program gets
/// the last one anyway, because it might overwrite its other files if it started over.
fn newest(directory: &Path, pattern: &str, scope: &PatternScope) -> io::Result<Option<Choice>> {
    let all = matches(directory, pattern, scope)?;
    let Some(last) = all.first() else { return Ok(None) };
    let places = Vec::from_iter(all.iter().map(|path| directory.join(path)));
    for (index, path) in all.iter().enumerate() {
        if !interrupted::is_incomplete(&places[index], &places[index + 1..])? {
            let skipped = (index > 0).then(|| last.clone());
            return Ok(Some(Choice { path: path.clone(), skipped }));
        }
    }
    Ok(Some(Choice { path: last.clone(), skipped: None }))
}

/// Returns the matches that the job has written, the newest first.
fn matches(directory: &Path, pattern: &str, scope: &PatternScope) -> io::Result<Vec<String>> {
    let mut paths = vec![PathBuf::new()];
    for part in Path::new(pattern).iter().filter_map(|part| part.to_str()) {
        for parent in std::mem::take(&mut paths) {
            if !part.contains('*') {
                paths.push(parent.join(part));
                continue;
            }
            let names = names_in(&directory.join(&parent))?;
            let matching = names.iter().filter(|name| matches_name(part, name));
            paths.extend(matching.map(|name| parent.join(name)));
        }
    }

    let mut written = Vec::new();
    for path in paths {
        if let Some(time) = last_write(&directory.join(&path), scope, MAX_DEPTH)? {
            // On a file system with coarse times, checkpoint-1000 follows checkpoint-900.
            written.push((time, path.as_os_str().len(), path));
        }
    }
    written.sort();
    Ok(written.into_iter().rev().map(|(_, _, path)| path.to_string_lossy().into_owned()).collect())
}

/// Returns when the job last wrote a file at or below `path`. The time of a directory itself only
/// tells when it was copied.
fn last_write(path: &Path, scope: &PatternScope, depth: u32) -> io::Result<Option<i64>> {
    let Some(metadata) = if_accessible(fs::metadata(path))? else { return Ok(None) };
    if metadata.is_dir() {
        let Some(depth) = depth.checked_sub(1) else { return Ok(None) };
        let mut latest = None;
        for name in names_in(path)? {
            latest = latest.max(last_write(&path.join(name), scope, depth)?);
        }
        return Ok(latest);
    }
    let time = metadata.mtime().saturating_mul(1_000_000_000).saturating_add(metadata.mtime_nsec());
    let is_new = u64::try_from(time / 1_000_000).is_ok_and(|millis| millis >= scope.since.0);
    Ok((is_new && !scope.sent_times.contains(&time)).then_some(time))
}

/// Leaves out the names that cannot be an argument, because they are not UTF-8.
fn names_in(directory: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in if_accessible(fs::read_dir(directory))?.into_iter().flatten() {
        names.extend(entry?.file_name().into_string());
    }
    Ok(names)
}

/// What is missing or forbidden is no match. Any other error may hide the checkpoint, and the
/// program would then start from the beginning.
fn if_accessible<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result.as_ref().map_err(Errno::from_io_error) {
        Err(Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::ACCESS)) => Ok(None),
        _ => result.map(Some),
    }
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

        let find = |pattern| newest(folder.path(), pattern, &scope).unwrap().map(|it| it.path);
        assert_eq!(find("out/c-*").as_deref(), Some("out/c-1000"));
        assert_eq!(find("*/c-9*/state").as_deref(), Some("out/c-900/state"));
        assert_eq!(find("out/c-5*"), None);
        assert_eq!(find("out/*/state/*"), None);
        assert!(newest(folder.path(), &"n".repeat(300), &scope).is_err());
    }

    #[test]
    fn a_match_whose_save_was_interrupted_is_chosen_only_if_there_is_no_other() {
        let folder = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            let path = folder.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        let find = || newest(folder.path(), "c-*", &PatternScope::default()).unwrap().unwrap();

        write("c-1/model", "weights");
        write("c-1/state.json", "{");
        assert_eq!(find().path, "c-1");
        write("c-1/state.json", "{}");
        write("c-2/model", "weights");
        assert_eq!(find().path, "c-1");
        for unfinished in ["", "{\"step\": 2"] {
            write("c-2/state.json", unfinished);
            assert_eq!(find().skipped.as_deref(), Some("c-2"));
        }
        write("c-2/state.json", "{\"loss\": NaN}");
        assert_eq!(find().path, "c-2");
    }
}
