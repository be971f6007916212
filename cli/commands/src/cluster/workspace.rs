//! Decides which work runs in the user's folder, and which in a snapshot of it.

pub(crate) mod manifests;
pub(crate) mod results;
pub(crate) mod secrets;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use muster_client::Client;
use muster_folders::Additions;
use muster_host::paths::without_parent_steps;
use muster_model::ErrorCode;
use muster_model::annotations::Workspace;
use muster_model::run_record::LeftOut;

use super::folder;
use crate::args::Global;
use crate::exit::Failure;
use crate::output::print_message;
use crate::project::fetched;

/// What is submitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Submitter {
    /// One program of `muster run`. Only that runs in the user's folder by default.
    Program,
    /// The trials of a program or of a manifest.
    Search,
    /// The manifests of `muster run`.
    Run,
    /// The manifests of `muster run --resume`.
    Resume,
    Apply,
}

/// The options with which the user chooses a workspace.
#[derive(Debug, Clone, Args)]
pub(crate) struct WorkspaceOptions {
    /// private: run in a copy of the working directory as it is now. shared: run in the directory
    /// itself. [default: shared for one program if all nodes see the directory, otherwise
    /// private]
    #[arg(
        long,
        value_name = "WHICH",
        hide_possible_values = true,
        value_parser = PossibleValuesParser::new(Workspace::NAMES)
            .try_map(|name| name.parse::<Workspace>()),
    )]
    pub(crate) workspace: Option<Workspace>,
    /// Let a private workspace read and write this path in place.
    #[arg(long, value_name = "PATH")]
    pub(crate) share: Vec<PathBuf>,
    /// Do not record the code of a job that runs in place, or keep copies of its outputs, as with
    /// MUSTER_RECORD=0.
    #[arg(long)]
    pub(crate) no_record: bool,
}

impl WorkspaceOptions {
    pub(crate) fn request(&self, submitter: Submitter) -> Request<'_> {
        Request { submitter, workspace: self.workspace, share: &self.share, fetch: None }
    }
}

/// What a command asks for.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Request<'a> {
    pub(crate) submitter: Submitter,
    /// The user's choice, from `--workspace` or else from the annotation.
    pub(crate) workspace: Option<Workspace>,
    /// The paths of `--share`.
    pub(crate) share: &'a [PathBuf],
    /// The directory of `--fetch`, if it may be left out of the snapshot.
    pub(crate) fetch: Option<&'a Path>,
}

impl Request<'_> {
    /// Falls back on the annotation of a manifest.
    fn or_annotated(self, annotated: Option<Workspace>) -> Self {
        Self { workspace: self.workspace.or(annotated), ..self }
    }

    /// Returns the workspace that the user has asked for, or that of a search. The job records it,
    /// because nodes also give such a private job its own `/tmp`.
    pub(crate) fn chosen(self) -> Option<Workspace> {
        self.workspace.or((self.submitter == Submitter::Search).then_some(Workspace::Private))
    }
}

/// The directory of a submission, and how its work sees it.
#[derive(Debug, Clone)]
pub(crate) struct Placement<'a> {
    pub(crate) request: Request<'a>,
    pub(crate) directory: PathBuf,
    /// The folder that a snapshot has: the directory, or its repository.
    pub(crate) root: PathBuf,
    /// Whether all nodes see the directory.
    pub(crate) is_shared: bool,
    pub(crate) workspace: Workspace,
    /// The files that are not sent, because the job that resumes has written them since.
    outdated: Vec<PathBuf>,
}

impl<'a> Placement<'a> {
    /// Asks the nodes whether they see a directory, and chooses the workspace.
    pub(crate) async fn find(
        client: &Client,
        global: &Global,
        directory: &Path,
        request: Request<'a>,
    ) -> Result<Self, Failure> {
        let is_shared = folder::is_shared(client, &global.namespace, directory).await?;
        if !is_shared && let Some(path) = request.share.first() {
            return Err(Failure::usage(format!(
                "--share {}: not all nodes see {}; put the data on a volume (--volume)",
                path.display(),
                directory.display()
            )));
        }

        let is_in_place = is_shared && request.submitter == Submitter::Program;
        let default = if is_in_place { Workspace::Shared } else { Workspace::Private };
        Ok(Self {
            request,
            directory: directory.to_owned(),
            root: directory.to_owned(),
            is_shared,
            workspace: request.workspace.unwrap_or(default),
            outdated: Vec::new(),
        })
    }

    /// Whether the work may name files of this machine, such as a virtual environment.
    pub(crate) fn uses_local_files(&self) -> bool {
        self.is_shared || self.workspace == Workspace::Shared
    }

    /// Makes the snapshot one of `root`, which contains the directory.
    pub(crate) fn with_root(self, root: PathBuf) -> Self {
        Self { root, ..self }
    }

    /// Returns where the directory is in the snapshot, unless it is its root.
    pub(crate) fn subfolder(&self) -> Option<&Path> {
        self.directory.strip_prefix(&self.root).ok().filter(|it| it.file_name().is_some())
    }

    /// Returns the way from the directory to a path of the snapshot.
    fn seen_from_directory(&self, path: &Path) -> PathBuf {
        let directory = self.subfolder().unwrap_or(Path::new("")).display().to_string();
        LeftOut { directory, ..LeftOut::default() }.seen_from_directory(path)
    }

    /// Tells the user that the work runs in the directory itself.
    pub(crate) fn announce_in_place(&self) {
        let directory = self.directory.display();
        crate::output::routine::print(&format!("folder: {directory}, in place"));
        if !self.is_shared {
            print_message(format!(
                "warning: not all nodes see {directory}; on the others, the job starts in an \
                 empty directory"
            ));
        }
        if !self.request.share.is_empty() {
            print_message("warning: --share has no effect without a private workspace");
        }
    }

    /// Uploads the snapshot for a private workspace, and returns its digest. `files` are added to
    /// it, and `texts` are the commands and variables of the work.
    pub(crate) async fn send(
        &self,
        client: &Client,
        global: &Global,
        files: BTreeMap<PathBuf, PathBuf>,
        texts: &[String],
    ) -> Result<String, Failure> {
        let code = ErrorCode::FOLDER_NOT_SENT;
        match self.send_snapshot(client, global, files, texts).await {
            Err(failure) if self.is_shared && failure.code() == Some(code) => {
                let advice = "With a shared workspace (--workspace shared), nothing is copied";
                Err(Failure::refused(code, format!("{failure}. {advice}")))
            }
            sent => sent,
        }
    }

    async fn send_snapshot(
        &self,
        client: &Client,
        global: &Global,
        files: BTreeMap<PathBuf, PathBuf>,
        texts: &[String],
    ) -> Result<String, Failure> {
        let Self { request, root, .. } = self;
        let mut additions = folder::additions(root)?;
        additions.start = self.subfolder().map(Path::to_owned);
        let withholding = results::withhold(client, &global.namespace, self, texts, &mut additions);
        let mut remarks = Box::pin(withholding).await?;

        let fetched = fetched::earlier(global, root, request.fetch);
        let mut without_fetched = additions.clone();
        without_fetched.withheld.extend(fetched.clone());
        let mut complete = self.with_ignored_data(without_fetched)?;
        if let Some(path) = fetched {
            if fetched::may_be_used(root, &path, &complete.0, texts)? {
                complete = self.with_ignored_data(additions)?;
            } else {
                let path = path.display();
                remarks.push(format!("without {path} (fetched earlier, and not named anywhere)"));
            }
        }

        let (mut additions, messages) = complete;
        if !self.outdated.is_empty() {
            let names: Vec<String> =
                self.outdated.iter().map(|path| path.display().to_string()).collect();
            remarks.push(format!(
                "without {} (the job keeps what it wrote there; `touch` a file to send yours)",
                folder::first_names(&names)
            ));
            let start = self.subfolder().unwrap_or(Path::new(""));
            additions.withheld.extend(self.outdated.iter().map(|path| start.join(path)));
        }
        if request.submitter == Submitter::Apply {
            remarks.extend(secrets::withhold(root, &mut additions)?);
        }

        additions.files.extend(files);
        let digest = folder::send_additions(client, global, root, additions, &remarks).await?;
        for message in messages {
            print_message(message);
        }
        Ok(digest)
    }

    /// Lets the workspace read what the project ignores, if it could in place. Also returns the
    /// messages for the user.
    fn with_ignored_data(
        &self,
        mut additions: Additions,
    ) -> Result<(Additions, Vec<String>), Failure> {
        if !self.is_shared {
            return Ok((additions, Vec::new()));
        }
        let absolute = |path: &PathBuf| without_parent_steps(&self.directory.join(path));
        let shared = Vec::from_iter(self.request.share.iter().map(absolute));
        let added = additions.add_ignored(&self.root, &shared);
        Ok((additions, added.map_err(|error| folder::not_sent(&error))?))
    }
}

/// Returns the placement of a job that resumes in its private workspace, which has its files. The
/// `outdated` files of the directory are not sent.
pub(crate) async fn place_again<'a>(
    client: &Client,
    global: &Global,
    directory: &Path,
    request: Request<'a>,
    outdated: Vec<PathBuf>,
) -> Result<Placement<'a>, Failure> {
    if request.workspace == Some(Workspace::Shared) {
        return Err(Failure::usage(
            "the job to resume has its files in a private workspace; leave out --workspace shared",
        ));
    }
    print_message("the job resumes in its private workspace");
    let request =
        Request { submitter: Submitter::Resume, workspace: Some(Workspace::Private), ..request };
    Ok(Placement { outdated, ..Placement::find(client, global, directory, request).await? })
}

/// Splits a command or a variable into the words that may be paths or the names of modules.
fn words_of(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && !"._-/".contains(c)).filter(|it| !it.is_empty())
}
