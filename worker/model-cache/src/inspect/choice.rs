//! Chooses one of the models in a folder, unless that would be a guess.

use std::path::{Path, PathBuf};

use crate::format::Format;

/// A file that is a model, or marks a folder as one.
#[derive(Debug, Clone)]
pub(super) struct Candidate {
    pub(super) format: Format,
    pub(super) file: PathBuf,
}

impl Candidate {
    /// The file or folder that the server loads.
    pub(super) fn path(&self) -> &Path {
        let is_folder =
            matches!(self.format, Format::Mlflow | Format::HuggingFace | Format::TensorFlow);
        match self.file.parent() {
            Some(folder) if is_folder => folder,
            _ => &self.file,
        }
    }

    fn depth(&self) -> usize {
        self.path().components().count()
    }

    fn is_named_model(&self) -> bool {
        let name = self.path().file_name().unwrap_or_default().to_string_lossy();
        name.split('.').next() == Some("model")
    }

    /// The number of its folder, and the folder that holds the other versions.
    fn version(&self) -> Option<(u64, &Path)> {
        let folder = self.file.parent()?;
        Some((folder.file_name()?.to_str()?.parse().ok()?, folder.parent()?))
    }

    /// Whether it is a part of `other`, or an earlier version of it.
    fn yields_to(&self, other: &Self) -> bool {
        if self.path() == other.path() {
            return (other.format, &other.file) < (self.format, &self.file);
        }
        let is_earlier = match (self.version(), other.version()) {
            (Some((own, parent)), Some((later, same))) => parent == same && own < later,
            _ => false,
        };
        is_earlier || self.path().starts_with(other.path())
    }
}

/// Returns the only model, or else the only one near the top that is named `model`. With a format
/// that the user has named, deeper folders do not count, as in KServe. The error has the models
/// between which the user must choose.
pub(super) fn choose(
    candidates: &[Candidate],
    is_format_named: bool,
) -> Result<&Candidate, Vec<PathBuf>> {
    // A folder may have thousands of pickles, of which none can replace another.
    let mut stronger: Vec<&Candidate> = candidates.iter().collect();
    stronger.retain(|other| other.path() != other.file || other.version().is_some());
    let mut models: Vec<&Candidate> = candidates.iter().collect();
    models.retain(|model| !stronger.iter().any(|other| model.yields_to(other)));
    if models.iter().any(|model| model.format != Format::Alibi) {
        models.retain(|model| model.format != Format::Alibi);
    }

    let top = models.iter().map(|model| model.depth()).min();
    if is_format_named {
        models.retain(|model| Some(model.depth()) == top);
    }

    let mut named = models.clone();
    named.retain(|model| Some(model.depth()) == top && model.is_named_model());
    match (&models[..], &named[..]) {
        ([only], _) | (_, [only]) => Ok(only),
        _ => Err(models.iter().map(|model| model.path().to_owned()).collect()),
    }
}
