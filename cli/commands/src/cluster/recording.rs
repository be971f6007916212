//! Records the code of jobs. It is read before they are submitted, and attached to them afterwards.
//! A failure is only a warning.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_client::{Client, api};
use muster_folders::{Digest, Scan, source_root};
use muster_kinds::parse_documents;
use muster_launch::git;
use muster_launch::manifest::TrainingSpec;
use muster_model::annotations::JobOptions;
use muster_model::run_record::RunRecord;
use muster_model::{ErrorCode, parse_switch};
use tokio::task::spawn_blocking;

use super::folder;
use super::workspace::WorkspaceOptions;
use super::workspace::manifests::names_code_in;
use crate::args::Global;
use crate::connect::data_dir;
use crate::exit::Failure;
use crate::files::Manifest;
use crate::output::{Spinner, print_message, printable};
use crate::target::is_job;

const SWITCH: &str = "MUSTER_RECORD";
/// How many names of files that were left out are sent.
const MAX_PATHS: usize = 2000;
/// Stands for what a sent folder lacks, if that has not been listed.
const UNKNOWN_PATHS: &str = "ignored files";

/// The code of the jobs of one submission.
#[derive(Debug, Default)]
pub(crate) struct Recording(Vec<Project>);

#[derive(Debug)]
struct Project {
    directory: PathBuf,
    is_sent: bool,
    /// The jobs that run in it. An empty name stands for one that is chosen later.
    jobs: Vec<String>,
    request: api::RecordCodeRequest,
}

impl Recording {
    /// Reads the code of a program.
    pub(crate) async fn of_program(
        client: &Client,
        global: &Global,
        options: &WorkspaceOptions,
        training: &TrainingSpec,
    ) -> Self {
        let mut recording = Self::default();
        let directory = training.directory.as_ref();
        let request = recording.add(&global.namespace, "", directory, training.folder.is_some());
        request.commit = git::commit_in(&training.env).unwrap_or_default();
        let recording = recording.read(client, global, options).await;

        let in_place = recording.0.iter().filter(|project| !project.is_sent);
        for path in in_place.flat_map(|project| &project.request.left_out) {
            if is_script(path) && training.command.contains(path) {
                print_message(format!(
                    "warning: {path} is not recorded: it is ignored, too large, or may hold a secret"
                ));
            }
        }
        recording
    }

    /// Reads the code of those jobs of manifests that use files beside them.
    pub(crate) async fn of_manifests(
        client: &Client,
        global: &Global,
        options: &WorkspaceOptions,
        manifests: &[Manifest],
    ) -> Self {
        let mut recording = Self::default();
        for manifest in manifests {
            recording.add_manifest(global, manifest);
        }
        recording.read(client, global, options).await
    }

    fn add_manifest(&mut self, global: &Global, manifest: &Manifest) {
        // An unreadable manifest is refused when it is submitted.
        for document in parse_documents(&manifest.bytes).unwrap_or_default() {
            let job = &document.value;
            let options = JobOptions::of(job);
            let directory = manifest.directory.join(options.submit_dir.unwrap_or_default());
            let directory: PathBuf = directory.components().collect();
            let is_sent = manifest.folder.is_some() || options.sent_folder().is_some();
            let is_job = job["kind"].as_str().is_some_and(is_job);
            if is_job && (is_sent || names_code_in(job, &directory)) {
                let namespace = job["metadata"]["namespace"].as_str().unwrap_or(&global.namespace);
                let name = job["metadata"]["name"].as_str().unwrap_or_default();
                self.add(namespace, name, &directory, is_sent);
            }
        }
    }

    /// Returns the recording for a job that runs in the code of an earlier one.
    pub(crate) fn of_repetition(namespace: &str, record: &RunRecord) -> Self {
        let mut recording = Self::default();
        let request = recording.add(namespace, "", Path::new(""), true);
        request.commit = record.commit.clone().unwrap_or_default();
        request.left_out.clone_from(&record.left_out.paths);
        request.more_left_out = record.left_out.more;
        recording
    }

    fn add(
        &mut self,
        namespace: &str,
        job: &str,
        directory: &Path,
        is_sent: bool,
    ) -> &mut api::RecordCodeRequest {
        let known = self.0.iter().position(|it| {
            it.directory == directory && it.is_sent == is_sent && it.request.namespace == namespace
        });
        let index = known.unwrap_or_else(|| {
            let request =
                api::RecordCodeRequest { namespace: namespace.into(), ..Default::default() };
            let directory = directory.to_owned();
            self.0.push(Project { directory, is_sent, jobs: Vec::new(), request });
            self.0.len() - 1
        });
        self.0[index].jobs.push(job.to_owned());
        &mut self.0[index].request
    }

    async fn read(self, client: &Client, global: &Global, options: &WorkspaceOptions) -> Self {
        if options.no_record && self.0.iter().any(|project| project.is_sent) {
            print_message(
                "warning: despite --no-record, the cluster keeps the folder that is sent",
            );
        }
        let is_enabled = is_enabled(options);

        let mut projects = Vec::new();
        for mut project in self.0 {
            if !is_enabled || source_root(&project.directory).is_none() {
                if project.is_sent {
                    // The coordinator has the folder, and must know which of its paths are shared.
                    project.request.commit.clear();
                    project.request.left_out = vec![UNKNOWN_PATHS.into()];
                    projects.push(project);
                } else if is_enabled {
                    print_message("code: not recorded in a home directory or a public one");
                }
                continue;
            }
            match Box::pin(project.read(client, global)).await {
                Ok(()) => projects.push(project),
                Err(failure) => warn(&failure),
            }
        }
        Self(projects)
    }

    /// Attaches the code to jobs that have just been created or resumed.
    pub(crate) async fn attach(&self, client: &Client, jobs: &[api::Ref]) {
        for job in jobs.iter().filter(|job| is_job(&job.kind)) {
            let with = |name: &str| self.0.iter().find(|it| it.jobs.iter().any(|it| it == name));
            let Some(project) = with(&job.name).or(with("")) else { continue };
            let request = api::RecordCodeRequest {
                namespace: job.namespace.clone(),
                job_uid: job.uid.clone(),
                ..project.request.clone()
            };
            match client.record_code(request).await {
                Err(error) if !error.is_unimplemented() && !error.is_not_found() => {
                    warn(&error.into());
                }
                _ => {}
            }
        }
    }
}

impl Project {
    async fn read(&mut self, client: &Client, global: &Global) -> Result<(), Failure> {
        let root = self.directory.clone();
        let known = Some(self.request.commit.clone()).filter(|commit| !commit.is_empty());
        let commit = spawn_blocking(move || known.or_else(|| git::commit(&root)));

        let root = self.directory.clone();
        let mut left_out = if self.is_sent {
            // The job has its code in any case.
            let paths = in_background(move || Scan::doubtful_paths(&root)).await;
            paths.unwrap_or_else(|_| vec![UNKNOWN_PATHS.into()])
        } else {
            let name = Digest::of(root.as_os_str().as_encoded_bytes()).digits();
            let cache = data_dir(global)?.join("folders").join(format!("{name}.code"));
            let scan = Arc::new(in_background(move || Scan::read_sources(&root, &cache)).await?);
            let namespace = &self.request.namespace;
            self.request.code =
                folder::send_record(client, namespace, &scan, &self.directory).await?;
            warn_of_secrets(&scan.redacted);
            // Comparisons and repetitions name these among what the record lacks.
            let secrets = scan.redacted.iter().map(|path| format!("secrets in {path}"));
            secrets.chain(scan.left_out.iter().cloned()).collect()
        };

        self.request.more_left_out = left_out.len().saturating_sub(MAX_PATHS) as u64;
        left_out.truncate(MAX_PATHS);
        // The node records the packages of an environment.
        left_out.retain(|path| !self.directory.join(path).join("pyvenv.cfg").exists());
        self.request.left_out = left_out;
        self.request.commit = commit.await.map_err(std::io::Error::other)?.unwrap_or_default();
        Ok(())
    }
}

fn warn_of_secrets(files: &[String]) {
    if !files.is_empty() {
        print_message(format!(
            "warning: what seems to be a secret is left out of the record of {}; export it, and \
             use --secret NAME",
            printable(&folder::first_names(files))
        ));
    }
}

async fn in_background<T: Send + 'static>(
    scan: impl FnOnce() -> Result<T, muster_folders::Error> + Send + 'static,
) -> Result<T, Failure> {
    let scanned = Spinner::show_during("recording the code", spawn_blocking(scan)).await;
    let scanned = scanned.map_err(std::io::Error::other)?;
    scanned.map_err(|error| Failure::refused(ErrorCode::FOLDER_NOT_SENT, error.to_string()))
}

/// Whether a word of a command names a script of the project.
pub(crate) fn is_script(word: &str) -> bool {
    let path = Path::new(word);
    path.is_relative() && path.extension().is_some_and(|it| it == "py" || it == "sh")
}

fn is_enabled(options: &WorkspaceOptions) -> bool {
    let switch = parse_switch(SWITCH, std::env::var(SWITCH).ok().as_deref());
    let switch = switch.unwrap_or_else(|error| {
        print_message(format!("warning: {error}"));
        None
    });
    !options.no_record && switch != Some(false)
}

fn warn(failure: &Failure) {
    print_message(format!(
        "warning: the code of this run is not recorded: {failure}; --no-record turns recording off"
    ));
}
