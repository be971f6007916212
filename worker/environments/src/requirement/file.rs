//! `-r FILE` in a list of requirements: the packages that a file names, as pip reads it.
//!
//! Other options are refused as in the list itself: where packages come from is for the machine's configuration of pip to say.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use super::{Error, Requirement, split_list};

/// No list of packages is larger.
const MAX_BYTES: u64 = 1 << 20;

/// Files may name files, so many levels deep.
const LEVELS: u32 = 8;

impl Requirement {
    /// Reads a list as an annotation holds it: separated by commas or line breaks, where a comma before an operator goes on
    /// with the same package (`pandas>=2,<3`), and `-r FILE` stands for what the file lists. `directory` is where relative
    /// files are.
    pub fn parse_list(text: &str, directory: Option<&Path>) -> Result<Vec<Self>, Vec<Error>> {
        let mut list = List::default();
        for item in split_list(text) {
            list.take(&item, directory, LEVELS);
        }
        if list.bad.is_empty() { Ok(list.good) } else { Err(list.bad) }
    }
}

#[derive(Default)]
struct List {
    good: Vec<Requirement>,
    bad: Vec<Error>,
}

impl List {
    fn take(&mut self, item: &str, directory: Option<&Path>, levels: u32) {
        match (file_of(item), Requirement::parse(item)) {
            (Some(file), _) => self.read(file, directory, levels),
            (None, Ok(requirement)) => self.good.push(requirement),
            (None, Err(error)) => self.bad.push(error),
        }
    }

    fn read(&mut self, file: &str, directory: Option<&Path>, levels: u32) {
        let unread = |why: String| Error::Unread { file: file.to_owned(), why };
        let Some(path) = place(file, directory) else {
            let why = "nobody knows in which directory it is; write the whole path";
            return self.bad.push(unread(why.to_owned()));
        };
        let Some(levels) = levels.checked_sub(1) else {
            return self.bad.push(unread("too many files name each other".to_owned()));
        };
        match content(&path) {
            Ok(text) => {
                for (line, item) in items(&text) {
                    let before = self.bad.len();
                    self.take(&item, path.parent(), levels);
                    for error in &mut self.bad[before..] {
                        if !matches!(error, Error::Line { .. }) {
                            let source = Box::new(error.clone());
                            *error = Error::Line { file: path.display().to_string(), line, source };
                        }
                    }
                }
            }
            Err(error) => self.bad.push(unread(error.to_string())),
        }
    }
}

/// The file of `-r FILE`, `-rFILE` or `--requirement FILE`.
fn file_of(item: &str) -> Option<&str> {
    let long = item.strip_prefix("--requirement").and_then(|rest| rest.strip_prefix(['=', ' ']));
    long.or_else(|| item.strip_prefix("-r")).map(str::trim).filter(|file| !file.is_empty())
}

fn place(file: &str, directory: Option<&Path>) -> Option<PathBuf> {
    let file = Path::new(file);
    if file.is_absolute() { Some(file.to_owned()) } else { Some(directory?.join(file)) }
}

fn content(path: &Path) -> std::io::Result<String> {
    // A pipe would block.
    if !std::fs::metadata(path)?.is_file() {
        return Err(std::io::Error::other("it is no file"));
    }
    let mut bytes = Vec::new();
    File::open(path)?.take(MAX_BYTES).read_to_end(&mut bytes)?;
    crate::decode_text(bytes)
}

/// The lines of a file without comments, each with its number. A backslash at the end goes on with the next one.
fn items(text: &str) -> Vec<(usize, String)> {
    let mut items = Vec::new();
    let mut begun: Option<(usize, String)> = None;
    for (index, line) in text.lines().enumerate() {
        let line = line.split_once(" #").map_or(line, |(line, _)| line).trim();
        let line = if line.starts_with('#') { "" } else { line };
        let (number, before) = begun.take().unwrap_or((index + 1, String::new()));
        match line.strip_suffix('\\') {
            Some(start) => begun = Some((number, before + start)),
            None => items.push((number, before + line)),
        }
    }
    items.extend(begun);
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
        let wrong = read("-r bad.txt, -r none.txt, requirements.txt").expect_err("all are wrong");
        let of = |line: usize| {
            wrong.iter().filter(|e| matches!(e, Error::Line { line: l, .. } if *l == line)).count()
        };
        assert_eq!((of(2) > 0, of(3) > 0, of(4) > 0), (true, true, true), "{wrong:#?}");
        assert!(wrong[wrong.len() - 2].to_string().starts_with("none.txt cannot be read: "));
        assert!(wrong[wrong.len() - 1].to_string().contains("write \"-r requirements.txt\""));
        assert!(Requirement::parse_list("-r requirements.txt", None).is_err());
    }
}
