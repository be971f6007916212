//! Records the code of jobs. It is read before they are submitted, and attached to them afterwards.
//! A failure is only a warning.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_client::{Client, api};
use muster_folders::{Digest, List, Scan, repository_of, source_root};
use muster_kinds::parse_documents;
use muster_launch::git;
use muster_launch::manifest::TrainingSpec;
use muster_model::annotations::JobOptions;
use muster_model::run_record::RunRecord;
use muster_model::{ErrorCode, InvalidSwitch, ObjectMeta, parse_switch};
use tokio::task::spawn_blocking;

use super::folder;
use super::workspace::WorkspaceOptions;
use super::workspace::manifests::names_code_in;
use crate::args::Global;
use crate::cluster::objects::optional;
use crate::connect::data_dir;
use crate::exit::Failure;
use crate::files::Manifest;
use crate::output::{Spinner, print_message, printable};
use crate::target::{is_job, job_kind};

const SWITCH: &str = "MUSTER_RECORD";
/// How many names of files that were left out are sent.
const MAX_PATHS: usize = 2000;
/// Stands for what a sent folder lacks, if that has not been listed.
const UNKNOWN_PATHS: &str = "ignored files";
/// Stands for what the code lacks if it is only one directory of a repository.
pub(crate) const REST_OF_REPOSITORY: &str = "repository outside this directory";

/// The code of the jobs of one submission.
#[derive(Debug, Default)]
pub(crate) struct Recording(Vec<Project>);

#[derive(Debug, Clone)]
struct Project {
    directory: PathBuf,
    is_sent: bool,
    /// False for a sent folder whose sources must not be read.
    is_read: bool,
    /// Where the digests of scanned files are kept.
    caches: PathBuf,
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
        request.directory = training.subfolder.clone().unwrap_or_default();
        let recording = recording.read(client, global, options).await;

        for project in recording.0.iter().filter(|project| !project.is_sent) {
            let api::RecordCodeRequest { directory, left_out, .. } = &project.request;
            for path in training.command.iter().filter(|word| is_script(word)) {
                let script = Path::new(directory).join(path);
                if left_out.iter().any(|it| script == Path::new(it)) {
                    print_message(format!(
                        "warning: {path} is not recorded: it is ignored, too large, or may hold a \
                         secret"
                    ));
                }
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
            let sent = manifest.folder.as_deref().or(options.sent_folder());
            let is_empty = folder::empty().is_ok_and(|it| sent == Some(&it.digest.to_string()));
            let is_sent = sent.is_some();
            let is_job = job_kind(job).is_some();
            if is_job && !is_empty && (is_sent || names_code_in(job, &directory)) {
                let namespace = job.namespace().unwrap_or(&global.namespace);
                self.add(namespace, job.name(), &directory, is_sent);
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
            self.0.push(Project {
                directory,
                is_sent,
                is_read: false,
                caches: PathBuf::new(),
                jobs: Vec::new(),
                request,
            });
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
            let Some(root) = is_enabled.then(|| source_root(&project.directory)).flatten() else {
                if project.is_sent {
                    // The coordinator has the folder, and must know which of its paths are shared.
                    project.request.commit.clear();
                    project.request.left_out = vec![UNKNOWN_PATHS.into()];
                    projects.push(project);
                } else if is_enabled {
                    print_message("code: not recorded in a home directory or a public one");
                }
                continue;
            };
            let reading = async {
                project.is_read = true;
                project.caches = data_dir(global)?.join("folders");
                project.read(client, root).await
            };
            match Box::pin(reading).await {
                Ok(()) => projects.push(project),
                Err(failure) => warn(&failure),
            }
        }
        Self(projects)
    }

    /// Returns the directory whose code is recorded for a job of a manifest.
    pub(crate) fn directory_of(&self, job: &str) -> Option<&Path> {
        Some(&self.project_of(job).filter(|project| project.is_read)?.directory)
    }

    fn project_of(&self, job: &str) -> Option<&Project> {
        self.0.iter().find(|project| project.jobs.iter().any(|name| name == job))
    }

    /// Attaches the code to jobs that have just been created or resumed.
    pub(crate) async fn attach(&self, client: &Client, jobs: &[api::Ref]) {
        for job in jobs.iter().filter(|job| is_job(&job.kind)) {
            let Some(project) = self.project_of(&job.name).or(self.project_of("")) else {
                continue;
            };
            if let Err(failure) = Box::pin(project.attach(client, job)).await {
                warn(&failure);
            }
        }
    }
}

impl Project {
    async fn attach(&self, client: &Client, job: &api::Ref) -> Result<(), Failure> {
        let mut request = self.request.clone();
        request.namespace.clone_from(&job.namespace);
        request.job_uid.clone_from(&job.uid);
        optional(client.record_code(request).await).map(drop)
    }

    /// Reads the code below `root`, unless the job has its own copy of the directory.
    async fn read(&mut self, client: &Client, root: PathBuf) -> Result<(), Failure> {
        let depth = Path::new(&self.request.directory).iter().count();
        let sent = self.directory.ancestors().nth(depth).unwrap_or(&self.directory);
        let root = if self.is_sent { sent.to_owned() } else { root };
        let directory = self.directory.clone();
        let known = Some(self.request.commit.clone()).filter(|commit| !commit.is_empty());
        let commit = spawn_blocking(move || known.or_else(|| git::commit(&directory)));

        let scanned = root.clone();
        let mut left_out = if self.is_sent {
            // The job has its code in any case.
            let paths = in_background(move || Scan::doubtful_paths(&scanned)).await;
            paths.unwrap_or_else(|_| vec![UNKNOWN_PATHS.into()])
        } else {
            let name = Digest::of(root.as_os_str().as_encoded_bytes()).digits();
            let cache = self.caches.join(format!("{name}.code"));
            let scan = Arc::new(in_background(move || Scan::read_sources(&scanned, &cache)).await?);
            let namespace = &self.request.namespace;
            self.request.code = folder::send_record(client, namespace, &scan, &root).await?;
            warn_of_secrets(&scan.redacted);
            let mut paths = scan.left_out.clone();
            if paths.len() > MAX_PATHS {
                let list = List::decode(&scan.list).map_err(|error| folder::not_sent(&error))?;
                paths = list.lacking(&paths);
            }
            // Comparisons and repetitions name these among what the record lacks.
            let secrets = scan.redacted.iter().map(|path| format!("secrets in {path}"));
            secrets.chain(paths).collect()
        };
        if repository_of(&self.directory).is_some_and(|repository| repository != root) {
            left_out.insert(0, REST_OF_REPOSITORY.into());
        }

        self.request.more_left_out = left_out.len().saturating_sub(MAX_PATHS) as u64;
        left_out.truncate(MAX_PATHS);
        // The node records the packages of an environment, and a placeholder has no content.
        left_out.retain(|path| {
            !root.join(path).join("pyvenv.cfg").exists() && !path.ends_with(".gitkeep")
        });
        let directory = self.directory.strip_prefix(&root).unwrap_or(Path::new(""));
        self.request.directory = directory.to_string_lossy().into_owned();
        self.request.left_out = left_out;
        self.request.commit = commit.await.map_err(std::io::Error::other)?.unwrap_or_default();
        Ok(())
    }
}

/// Uploads what would be recorded of a directory for a run in place, to compare it with `record`.
pub(crate) async fn send_sources(
    client: &Client,
    global: &Global,
    directory: &Path,
    record: &RunRecord,
) -> Result<api::RecordCodeRequest, Failure> {
    let Some(root) = source_root(directory) else {
        return Err(Failure::usage("a home directory or a public one is not read as a project"));
    };
    // The run may have recorded less than its repository.
    let root = if record.root() == Some(directory) { directory.to_owned() } else { root };

    let mut recording = Recording::default();
    recording.add(&global.namespace, "", directory, false);
    let mut project = recording.0.remove(0);
    project.caches = data_dir(global)?.join("folders");
    Box::pin(project.read(client, root)).await?;
    Ok(project.request)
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

/// Whether the user has turned recording off.
pub(crate) fn is_turned_off(options: &WorkspaceOptions) -> bool {
    options.no_record || matches!(switch(), Ok(Some(false)))
}

fn switch() -> Result<Option<bool>, InvalidSwitch> {
    parse_switch(SWITCH, std::env::var(SWITCH).ok().as_deref())
}

fn is_enabled(options: &WorkspaceOptions) -> bool {
    if let Err(error) = switch() {
        print_message(format!("warning: {error}"));
    }
    !is_turned_off(options)
}

fn warn(failure: &Failure) {
    print_message(format!(
        "warning: the code of this run is not recorded: {failure}; --no-record turns recording off"
    ));
}
