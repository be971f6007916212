//! Chooses one of the models in a folder, unless that would be a guess.

use std::path::{Path, PathBuf};

use super::without_compression;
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

    /// Its name without the ending.
    fn stem(&self) -> &str {
        let name = self.path().file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let name = without_compression(name);
        name.rsplit_once('.').map_or(name, |(stem, _)| stem)
    }

    fn is_named_model(&self) -> bool {
        self.stem() == "model"
    }

    /// Whether it is like `other` and in a deeper folder, as earlier checkpoints are. A pickle near
    /// the top may be a scaler, so it must also have the same name.
    fn is_deeper_than_similar(&self, other: &Self) -> bool {
        self.depth() > other.depth()
            && self.format == other.format
            && (self.format != Format::Sklearn || self.stem() == other.stem())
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
    } else if let Some(first) = models.iter().copied().find(|model| Some(model.depth()) == top) {
        models.retain(|model| !model.is_deeper_than_similar(first));
    }

    let mut named = models.clone();
    named.retain(|model| Some(model.depth()) == top && model.is_named_model());
    match (&models[..], &named[..]) {
        ([only], _) | (_, [only]) => Ok(only),
        _ => Err(models.iter().map(|model| model.path().to_owned()).collect()),
    }
}
