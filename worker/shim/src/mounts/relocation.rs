//! Runs a container on a node that cannot mount its volumes, by replacing each mount path in its
//! command and variables with the volume's own path.
//!
//! A program may also have the mount path in its code. A volume is refused if there is a sign of
//! that, or if such a program would reach the machine's files instead of getting an error.

mod mentions;

use std::fs;
use std::path::{Path, PathBuf};

use muster_model::{
    Check, ContainerSpec, Datum, EnvSource, LaunchSpec, MOUNTS_VARIABLE, PodSpec, VolumeMount,
};
use rustix::fs::{Access, access};

use self::mentions::{Syntax, is_plain};
use super::volumes::Volumes;
use crate::failure::Failure;
use crate::machine::rights::how_to_allow_mounts;
use crate::training::is_notebook;

/// Larger files are neither scripts nor settings.
const MAX_SCRIPT_BYTES: u64 = 1 << 20;

/// A mount whose content is used where it is.
#[derive(Debug)]
pub(crate) struct Relocation {
    /// The index among the init containers followed by the containers.
    container: usize,
    mount_path: String,
    location: String,
}

/// Why a volume cannot be used at another path.
#[derive(Debug, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("it is in memory")]
    InMemory,
    #[error("its files must be protected from changes")]
    Protected,
    #[error("neither the command nor a variable names the path")]
    Unnamed,
    #[error("the command or a variable has the path in a form that cannot be replaced safely")]
    Ambiguous,
    #[error("its own path has characters that a shell would interpret")]
    NeedsQuotes,
    #[error("{0} also names the path")]
    NamedIn(String),
    #[error("another volume is mounted in it")]
    Nested,
    #[error("the program could use that path of the node by mistake")]
    OnHost,
}

impl Obstacle {
    /// `reason` says why nothing can be mounted.
    pub(super) fn refusal(
        &self,
        container: &ContainerSpec,
        mount: &VolumeMount,
        volumes: &Volumes,
        reason: &str,
    ) -> Failure {
        let own_path = match volumes.location(mount) {
            Some(location) if !volumes.is_own(mount) => {
                format!("mount it at its own path {}", location.display())
            }
            _ => "use a hostPath volume at its own path".to_owned(),
        };
        Failure::permanent(format!(
            "volume {} cannot be mounted at {} in container {}: {reason}, and the volume cannot be \
             used at another path, because {self}; {own_path}, or {}",
            mount.volume,
            mount.path,
            container.name,
            how_to_allow_mounts()
        ))
    }
}

impl Relocation {
    /// Replaces a path that does not exist on the node, so that no program can have relied on it.
    /// Returns `None` if it exists, or if a shell would interpret `location`.
    pub(super) fn of_missing(container: usize, path: &str, location: &str) -> Option<Self> {
        (!Path::new(path).exists() && is_plain(location)).then(|| Self {
            container,
            mount_path: path.to_owned(),
            location: location.to_owned(),
        })
    }

    pub(super) fn plan(
        spec: &LaunchSpec,
        index: usize,
        container: &ContainerSpec,
        mount: &VolumeMount,
        volumes: &Volumes,
    ) -> Result<Self, Obstacle> {
        if volumes.protects_host(mount) {
            return Err(Obstacle::Protected);
        }
        let location = volumes.location(mount).ok_or(Obstacle::InMemory)?;
        let mount_path: PathBuf = Path::new(&mount.path).components().collect();
        let relocation = Self {
            container: index,
            mount_path: mount_path.display().to_string(),
            location: location.display().to_string(),
        };

        let mut copy = container.clone();
        let mut texts = texts_of(&mut copy);
        texts.retain(|(text, _)| relocation.is_named_in(text));
        if texts.is_empty() {
            return Err(Obstacle::Unnamed);
        }

        // Muster's own server is known to take all its paths from variables.
        if !is_notebook(&container.command) {
            for (text, syntax) in texts {
                relocation.check_text(text, syntax)?;
            }
            relocation.check_settings(spec)?;
            relocation.check_scripts(spec, container, volumes)?;
            relocation.check_mount_point(container, volumes.is_read_only(mount))?;
        }
        Ok(relocation)
    }

    /// `reason` says why nothing can be mounted.
    pub(super) fn notice(&self, mount: &VolumeMount, volumes: &Volumes, reason: &str) -> String {
        // The ranks of a gang give the same notice, so that it is shown once.
        let place = if volumes.is_own(mount) {
            "in the replica's directory".to_owned()
        } else {
            format!("at {}", self.location)
        };
        format!(
            "volume {} is {place} instead of {}, because {reason}; the path is replaced in the \
             command and the variables, but not in the program's code",
            mount.volume, mount.path
        )
    }

    fn is_named_in(&self, text: &str) -> bool {
        !mentions::find(text, &self.mount_path, Syntax::Code).is_empty()
    }

    fn check_text(&self, text: &str, syntax: Syntax) -> Result<(), Obstacle> {
        if mentions::find(text, &self.mount_path, syntax).iter().any(|found| !found.is_certain) {
            return Err(Obstacle::Ambiguous);
        }
        let is_literal = syntax == Syntax::Word && is_plain(text) && !self.location.contains('$');
        if !is_literal && !is_plain(&self.location) {
            return Err(Obstacle::NeedsQuotes);
        }
        Ok(())
    }

    /// Looks for the path in the parts of a job in which it is not replaced.
    fn check_settings(&self, spec: &LaunchSpec) -> Result<(), Obstacle> {
        for content in &spec.contents {
            for (key, datum) in &content.entries {
                if matches!(datum, Datum::Text(text) if self.is_named_in(text)) {
                    return Err(Obstacle::NamedIn(format!("{key} of {}", content.source.name)));
                }
            }
        }

        let role = &spec.role;
        let event_files = role.pod.options().event_files();
        let settings =
            serde_json::json!([spec.metrics, role.env, role.main_env, role.files, event_files]);
        if self.is_named_in(&settings.to_string()) {
            return Err(Obstacle::NamedIn("another setting of the job".to_owned()));
        }
        Ok(())
    }

    /// Looks for the path in the files that the command names.
    fn check_scripts(
        &self,
        spec: &LaunchSpec,
        container: &ContainerSpec,
        volumes: &Volumes,
    ) -> Result<(), Obstacle> {
        let directory: PathBuf = spec.submit_dir.iter().chain(&container.working_dir).collect();
        let arguments = container.command.iter().chain(&container.args);
        let is_separator = |c: char| c.is_whitespace() || "=;'\"".contains(c);
        for word in arguments.flat_map(|argument| argument.split(is_separator)) {
            let path = directory.join(word);
            let in_volume = container.mounts.iter().find_map(|mount| {
                let inside = path.strip_prefix(&mount.path).ok()?;
                Some(volumes.location(mount)?.join(inside).components().collect())
            });
            let file: PathBuf = in_volume.unwrap_or(path);

            // Most words name no text file. What cannot be read here, the program cannot read.
            if file
                .metadata()
                .is_ok_and(|file| file.is_file() && (1..=MAX_SCRIPT_BYTES).contains(&file.len()))
                && fs::read_to_string(&file).is_ok_and(|text| self.is_named_in(&text))
            {
                return Err(Obstacle::NamedIn(word.to_owned()));
            }
        }
        Ok(())
    }

    /// Checks that a program that uses the mount path itself gets an error.
    fn check_mount_point(
        &self,
        container: &ContainerSpec,
        is_read_only: bool,
    ) -> Result<(), Obstacle> {
        let path = Path::new(&self.mount_path);
        let mut others = container.mounts.iter().map(|mount| Path::new(&mount.path));
        if others.any(|other| other != path && other.starts_with(path)) {
            return Err(Obstacle::Nested);
        }

        let existing = path.ancestors().find(|ancestor| ancestor.exists()).unwrap_or(path);
        if existing == path || (!is_read_only && access(existing, Access::WRITE_OK).is_ok()) {
            return Err(Obstacle::OnHost);
        }
        Ok(())
    }
}

/// Replaces the mount paths in the containers that have the mounts.
pub(crate) fn relocate(pod: &mut PodSpec, relocations: &[Relocation]) {
    for (index, container) in pod.init_containers.iter_mut().chain(&mut pod.containers).enumerate()
    {
        let own = relocations.iter().filter(|relocation| relocation.container == index);
        let paths: Vec<_> = own.map(|own| (&*own.mount_path, &*own.location)).collect();
        for (text, syntax) in texts_of(container) {
            *text = mentions::replace(text, &paths, syntax);
        }

        let mount_paths = container.mounts.iter_mut().map(|mount| &mut mount.path);
        for path in mount_paths.chain(&mut container.message_path) {
            *path = mentions::replace(path, &paths, Syntax::Word);
        }
    }
}

/// Returns the texts through which a container's programs are given paths.
fn texts_of(container: &mut ContainerSpec) -> Vec<(&mut String, Syntax)> {
    let mut texts = Vec::new();
    let mut syntax = Syntax::Word;
    for word in container.command.iter_mut().chain(&mut container.args) {
        // As in `python -c` and `sh -ec`.
        if word.starts_with('-') && !word.starts_with("--") && word.contains('c') {
            syntax = Syntax::Code;
        }
        texts.push((word, syntax));
    }
    texts.extend(container.working_dir.as_mut().map(|path| (path, Syntax::Word)));

    // The list of mounts does not show that the program takes the path from there.
    for variable in container.env.iter_mut().filter(|it| it.name != MOUNTS_VARIABLE) {
        if let EnvSource::Value(value) = &mut variable.source {
            let is_list = variable.name.ends_with("PATH") && value.starts_with(['/', '.', '$']);
            texts.push((value, if is_list { Syntax::SearchPath } else { Syntax::Code }));
        }
    }

    let probes = &mut container.probes;
    for probe in probes.startup.iter_mut().chain(&mut probes.readiness).chain(&mut probes.liveness)
    {
        if let Check::Exec { command } = &mut probe.check {
            texts.extend(command.iter_mut().map(|word| (word, Syntax::Code)));
        }
    }
    texts
}
