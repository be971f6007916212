//! Replaces the files of an installation, in a way that can be undone.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use muster_disk::{Durability, optional, read_text_optional, write_atomic, write_atomic_private};

enum Content {
    Text(String),
    /// A file in the same directory.
    Staged(PathBuf),
}

#[derive(Default)]
pub(super) struct Changes {
    planned: Vec<(PathBuf, Content)>,
    /// The paths that may have changed. Those that existed have a [`backup_of`].
    touched: Vec<PathBuf>,
}

fn backup_of(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".previous");
    name.into()
}

fn remove(path: &Path) -> io::Result<()> {
    optional(path, fs::remove_file(path)).map(drop)
}

impl Changes {
    pub(super) fn replace_program(&mut self, path: &Path, staged: &Path) {
        if !fs::canonicalize(path).is_ok_and(|installed| installed == staged) {
            self.planned.push((path.to_owned(), Content::Staged(staged.to_owned())));
        }
    }

    pub(super) fn write(&mut self, path: &Path, text: String) -> io::Result<()> {
        if read_text_optional(path)?.as_ref() != Some(&text) {
            self.planned.push((path.to_owned(), Content::Text(text)));
        }
        Ok(())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.planned.is_empty()
    }

    pub(super) fn apply(&mut self) -> io::Result<()> {
        for (path, content) in self.planned.drain(..) {
            fs::create_dir_all(path.parent().unwrap_or(Path::new("/")))?;
            remove(&backup_of(&path))?;
            optional(&path, fs::hard_link(&path, backup_of(&path)))?;
            self.touched.push(path.clone());

            match content {
                // An owner may have put credentials among the variables.
                Content::Text(text) if path.extension().is_some_and(|it| it == "env") => {
                    write_atomic_private(&path, text.as_bytes(), Durability::Synced)?;
                }
                Content::Text(text) => write_atomic(&path, text.as_bytes(), Durability::Synced)?,
                Content::Staged(staged) => {
                    File::open(&staged)?.sync_all()?;
                    fs::rename(staged, &path)?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn undo(self) -> io::Result<()> {
        for path in &self.touched {
            if optional(path, fs::rename(backup_of(path), path))?.is_none() {
                remove(path)?;
            }
        }
        self.commit()
    }

    pub(super) fn commit(self) -> io::Result<()> {
        self.touched.iter().try_for_each(|path| remove(&backup_of(path)))
    }
}
