//! Decides which work runs in the user's folder, and which in a snapshot of it.

pub(crate) mod manifests;
pub(crate) mod secrets;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use muster_client::Client;
use muster_folders::Additions;
use muster_model::ErrorCode;
use muster_model::annotations::Workspace;

use super::folder;
use crate::args::Global;
use crate::exit::Failure;
use crate::output::print_message;
use crate::project::fetched;

/// The command that submits the work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Submitter {
    Run,
    Search,
    Apply,
}

/// Returns the workspace of a job, or of each trial. `is_shared` is whether all nodes see the
/// user's folder.
///
/// Programs rely on writing to that folder under `run` and `apply`, so only `search` is private
/// where it need not be.
pub(crate) fn choose(
    submitter: Submitter,
    requested: Option<Workspace>,
    is_shared: bool,
) -> Workspace {
    match (requested, submitter) {
        (Some(workspace), _) => workspace,
        (None, Submitter::Run | Submitter::Apply) if is_shared => Workspace::Shared,
        (None, _) => Workspace::Private,
    }
}

/// The options with which the user chooses a workspace.
#[derive(Debug, Clone, Args)]
pub(crate) struct WorkspaceOptions {
    /// private: run in a copy of the working directory as it is now. shared: run in the directory
    /// itself. [default: shared if all nodes see the directory]
    #[arg(
        long,
        value_name = "WHICH",
        hide_possible_values = true,
        value_parser = PossibleValuesParser::new(Workspace::NAMES)
            .try_map(|name| name.parse::<Workspace>()),
    )]
    pub(crate) workspace: Option<Workspace>,
    /// Let a private workspace read and write this path of the working directory in place.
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

    /// Returns the workspace that the work gets whatever the nodes see, if there is one. The job
    /// records it, because nodes also give such a private job its own `/tmp`.
    pub(crate) fn chosen(self) -> Option<Workspace> {
        let on_shared_folder = choose(self.submitter, self.workspace, true);
        (on_shared_folder == choose(self.submitter, self.workspace, false))
            .then_some(on_shared_folder)
    }
}

/// The directory of a submission, and how its work sees it.
#[derive(Debug, Clone)]
pub(crate) struct Placement<'a> {
    pub(crate) request: Request<'a>,
    pub(crate) directory: PathBuf,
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

        let workspace = choose(request.submitter, request.workspace, is_shared);
        Ok(Self {
            request,
            directory: directory.to_owned(),
            is_shared,
            workspace,
            outdated: Vec::new(),
        })
    }

    /// Whether the work may name files of this machine, such as a virtual environment.
    pub(crate) fn uses_local_files(&self) -> bool {
        self.is_shared || self.workspace == Workspace::Shared
    }

    /// Whether the work runs in the directory itself, although the user has not asked for that.
    pub(crate) fn is_in_place_by_default(&self) -> bool {
        self.workspace == Workspace::Shared && self.request.workspace.is_none()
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
        let Self { request, directory, .. } = self;
        let mut additions = folder::additions(directory)?;
        let mut remarks = Vec::new();

        let fetched = fetched::earlier(global, directory, request.fetch);
        additions.withheld.extend(fetched.clone());
        let mut complete = self.with_ignored_data(additions.clone())?;
        if let Some(path) = fetched {
            if fetched::may_be_used(directory, &path, &complete.0, texts)? {
                additions.withheld.clear();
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
            additions.withheld.extend_from_slice(&self.outdated);
        }
        if request.submitter == Submitter::Apply {
            remarks.extend(secrets::withhold(directory, &mut additions)?);
        }

        additions.files.extend(files);
        let digest = folder::send_additions(client, global, directory, additions, &remarks).await?;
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
        let added = additions.add_ignored(&self.directory, self.request.share);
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
    let request = Request { workspace: Some(Workspace::Private), ..request };
    Ok(Placement { outdated, ..Placement::find(client, global, directory, request).await? })
}

/// Returns the warning for trials that run in one folder. `command` starts them in private ones.
pub(crate) fn shared_trials_warning(command: &str) -> String {
    format!(
        "warning: all trials run in the same folder, so they may overwrite each other's files and \
         report wrong results; `{command}` gives each trial a copy"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_search_is_private_on_a_shared_folder_unless_the_user_chooses() {
        for (submitter, on_shared_folder) in [
            (Submitter::Run, Workspace::Shared),
            (Submitter::Apply, Workspace::Shared),
            (Submitter::Search, Workspace::Private),
        ] {
            assert_eq!(choose(submitter, None, true), on_shared_folder);
            assert_eq!(choose(submitter, None, false), Workspace::Private);
            for requested in [Workspace::Private, Workspace::Shared] {
                assert_eq!(choose(submitter, Some(requested), true), requested);
                assert_eq!(choose(submitter, Some(requested), false), requested);
            }
        }
    }
}
