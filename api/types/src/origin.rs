//! How a job was submitted, so that messages about it can use the terms that its owner typed.

/// The variable with the commit that a program runs.
pub const COMMIT_VARIABLE: &str = "MUSTER_GIT_COMMIT";
/// The variable that says whether tracked files differ from that commit.
pub const DIRTY_VARIABLE: &str = "MUSTER_GIT_DIRTY";

/// How a job was submitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum JobOrigin {
    /// As a manifest. Messages name its fields and annotations.
    #[default]
    Manifest,
    /// With `muster run -- PROGRAM`. Messages name its flags, because the owner has never seen the
    /// manifest.
    CommandLine,
}

impl JobOrigin {
    /// The value of the annotation [`crate::annotations::ORIGIN`] for [`Self::CommandLine`].
    pub const COMMAND_LINE: &str = "command-line";

    /// Chooses between the wording for a manifest and that for a command line.
    pub fn choose<T>(self, for_manifest: T, for_command_line: T) -> T {
        match self {
            Self::Manifest => for_manifest,
            Self::CommandLine => for_command_line,
        }
    }

    /// A phrase such as ` in container trainer`, with a leading space. Empty for a command line,
    /// which names no container.
    pub fn container_phrase(self, preposition: &str, name: &str) -> String {
        self.choose(format!(" {preposition} container {name}"), String::new())
    }
}
