//! Finds the Python of a program, and makes it import a job's copy of an editable install.

use std::path::{Path, PathBuf};

use muster_agent_core::launch::value_of;
use muster_model::run_record::Python;

use crate::installed::{SearchPath, python_at};
use crate::mounts::Project;
use crate::program::{Program, is_python};

const PATH_VARIABLE: &str = "PYTHONPATH";

/// Adds the copy's folders of the editable installs to the search path, where they precede the
/// originals. Returns a notice about those that stay as they are.
pub(crate) fn redirect(program: &mut Program, project: &Project) -> Option<String> {
    let python = python_of(program)?;
    let mut folders: Vec<String> = Vec::new();
    folders.extend(value_of(&program.environment, PATH_VARIABLE).map(str::to_owned));
    let given = folders.len();

    let mut live = Vec::new();
    for (name, originals) in &python.editable {
        let in_copy = |folder: &String| {
            let folder = Path::new(folder);
            let inside = folder.strip_prefix(&project.copy);
            let inside = inside.or(folder.strip_prefix(&project.original)).ok()?;
            let moved: PathBuf = project.copy.join(inside).components().collect();
            moved.to_str().filter(|it| moved.is_dir() && !it.contains(':')).map(str::to_owned)
        };
        match originals.iter().map(in_copy).collect::<Option<Vec<_>>>() {
            Some(moved) if !moved.is_empty() => folders.extend(moved),
            _ => live.push(&**name),
        }
    }

    if folders.len() > given {
        program.environment.retain(|(name, _)| name != PATH_VARIABLE);
        program.environment.push((PATH_VARIABLE.to_owned(), folders.join(":")));
    }
    (!live.is_empty()).then(|| {
        format!(
            "these editable installs are imported as they are now, and not from the job's copy of \
             {}: {}",
            project.original.display(),
            live.join(", ")
        )
    })
}

/// Describes the program itself if it is Python, or else the Python that it would start.
pub(crate) fn python_of(program: &Program) -> Option<Python> {
    let variable = |name| value_of(&program.environment, name).filter(|value| !value.is_empty());
    let directory = Path::new(&program.directory);
    let folders = |name| {
        let items = variable(name).into_iter().flat_map(|list| list.split(':'));
        items.map(|item| directory.join(item))
    };

    let own = directory.join(&program.file);
    let own = is_python(&program.argv[0]).then_some(own);
    let on_path = folders("PATH").map(|folder| folder.join("python3"));
    let mut search = SearchPath {
        first: folders("PYTHONPATH").collect(),
        user_base: None,
        layer: variable("MUSTER_LAYER").map(PathBuf::from),
    };
    if variable("PYTHONNOUSERSITE").is_none() {
        let in_home = variable("HOME").map(|home| Path::new(home).join(".local"));
        search.user_base = variable("PYTHONUSERBASE").map(PathBuf::from).or(in_home);
    }
    python_at(&own.into_iter().chain(on_path).find(|file| file.is_file())?, &search)
}
