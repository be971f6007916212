//! Expands `-r FILE` in a list of requirements, reading the file as pip does.
//!
//! Other options are rejected, as in the list itself: only the machine's pip configuration decides
//! where packages come from.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use super::{Error, Requirement, split_list};

/// At most this much of a requirements file is read.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// The nesting limit for files that include other files.
const MAX_INCLUDE_DEPTH: u32 = 8;

impl Requirement {
    /// Parses the list in an annotation. Items are separated by commas or line breaks, but a comma
    /// before an operator continues the same requirement (`pandas>=2,<3`). `-r FILE` is replaced by
    /// the file's contents, with relative paths resolved against `directory`.
    pub fn parse_list(text: &str, directory: Option<&Path>) -> Result<Vec<Self>, Vec<Error>> {
        let mut list = List::default();
        for item in split_list(text) {
            list.add_item(&item, directory, MAX_INCLUDE_DEPTH);
        }
        if list.errors.is_empty() { Ok(list.requirements) } else { Err(list.errors) }
    }
}

#[derive(Default)]
struct List {
    requirements: Vec<Requirement>,
    errors: Vec<Error>,
}

impl List {
    fn add_item(&mut self, item: &str, directory: Option<&Path>, remaining_depth: u32) {
        match (file_of(item), Requirement::parse(item)) {
            (Some(file), _) => self.read(file, directory, remaining_depth),
            (None, Ok(requirement)) => self.requirements.push(requirement),
            (None, Err(error)) => self.errors.push(error),
        }
    }

    fn read(&mut self, file: &str, directory: Option<&Path>, remaining_depth: u32) {
        let unreadable = |reason: String| Error::Unreadable { file: file.to_owned(), reason };
        let Some(path) = resolve_path(file, directory) else {
            let reason = "its relative path cannot be resolved; use an absolute path";
            return self.errors.push(unreadable(reason.to_owned()));
        };
        let Some(remaining_depth) = remaining_depth.checked_sub(1) else {
            return self.errors.push(unreadable("-r is nested too deeply".to_owned()));
        };
        match read_text(&path) {
            Ok(text) => {
                for (line, item) in items(&text) {
                    let before = self.errors.len();
                    self.add_item(&item, path.parent(), remaining_depth);
                    for error in &mut self.errors[before..] {
                        if !matches!(error, Error::Line { .. }) {
                            let source = Box::new(error.clone());
                            *error = Error::Line { file: path.display().to_string(), line, source };
                        }
                    }
                }
            }
            Err(error) => self.errors.push(unreadable(error.to_string())),
        }
    }
}

/// The file of `-r FILE`, `-rFILE` or `--requirement FILE`.
fn file_of(item: &str) -> Option<&str> {
    let long = item.strip_prefix("--requirement").and_then(|rest| rest.strip_prefix(['=', ' ']));
    long.or_else(|| item.strip_prefix("-r")).map(str::trim).filter(|file| !file.is_empty())
}

fn resolve_path(file: &str, directory: Option<&Path>) -> Option<PathBuf> {
    let file = Path::new(file);
    if file.is_absolute() { Some(file.to_owned()) } else { Some(directory?.join(file)) }
}

fn read_text(path: &Path) -> std::io::Result<String> {
    // A pipe would block.
    if !std::fs::metadata(path)?.is_file() {
        return Err(std::io::Error::other("it is not a regular file"));
    }
    let mut bytes = Vec::new();
    File::open(path)?.take(MAX_FILE_BYTES).read_to_end(&mut bytes)?;
    crate::decode_text(bytes)
}

/// Returns a file's lines with their numbers, without comments. A trailing backslash continues
/// a line.
fn items(text: &str) -> Vec<(usize, String)> {
    let mut items = Vec::new();
    let mut continued: Option<(usize, String)> = None;
    for (index, line) in text.lines().enumerate() {
        let line = line.split_once(" #").map_or(line, |(line, _)| line).trim();
        let line = if line.starts_with('#') { "" } else { line };
        let (number, before) = continued.take().unwrap_or((index + 1, String::new()));
        match line.strip_suffix('\\') {
            Some(start) => continued = Some((number, before + start)),
            None => items.push((number, before + line)),
        }
    }
    items.extend(continued);
    items.retain(|(_, item)| !item.trim().is_empty());
    items
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_stands_for_the_packages_that_it_lists() {
        let folder = tempfile::tempdir().expect("a folder");
        let write = |name: &str, text: &str| {
            std::fs::write(folder.path().join(name), text).expect("room for a file");
        };
        write(
            "requirements.txt",
            "# ours\ntorch>=2,<3 # the newest\n\n-r more/dev.txt\nnumpy \\\n  ==2.1\n",
        );
        std::fs::create_dir(folder.path().join("more")).expect("room for a folder");
        write("more/dev.txt", "pytest ; python_version > '3.9'\r\n");
        let read = |text: &str| Requirement::parse_list(text, Some(folder.path()));
        let shown =
            |text| read(text).expect("good").iter().map(ToString::to_string).collect::<Vec<_>>();
        let listed = ["torch<3,>=2", "pytest ; python_version > '3.9'", "numpy==2.1"];
        assert_eq!(shown("-r requirements.txt"), listed);
        assert_eq!(shown("six, --requirement=more/dev.txt"), ["six", listed[1]]);

        write("bad.txt", "six\n--index-url x\n-e .\nother.txt\n-r bad.txt\n");
        let errors = read("-r bad.txt, -r none.txt, requirements.txt").expect_err("all are wrong");
        let of = |line: usize| {
            errors.iter().filter(|e| matches!(e, Error::Line { line: l, .. } if *l == line)).count()
        };
        assert_eq!((of(2) > 0, of(3) > 0, of(4) > 0), (true, true, true), "{errors:#?}");
        assert!(errors[errors.len() - 2].to_string().starts_with("none.txt cannot be read: "));
        assert!(errors[errors.len() - 1].to_string().contains("write \"-r requirements.txt\""));
        assert!(Requirement::parse_list("-r requirements.txt", None).is_err());
    }
}
