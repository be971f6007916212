//! Keeps the generated pages of the manual equal to what their generators return. The tests of the
//! binary's crate include this file too.

use std::fs;
use std::path::{Path, PathBuf};

/// The command that rewrites every page that this crate generates.
const REGENERATE: &str = "UPDATE_DOCS=1 cargo test --lib the_page_is_up_to_date";

pub(crate) fn repository() -> PathBuf {
    let mut folders = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    folders.find(|folder| folder.join("mkdocs.yml").exists()).expect("a repository").to_owned()
}

/// Returns the start of a generated page.
pub(crate) fn header(title: &str) -> String {
    format!("# {title}\n\n<!-- Generated: {REGENERATE} -->\n\n")
}

/// Fails if the page at `path` differs from `expected`. With `UPDATE_DOCS`, rewrites it instead.
pub(crate) fn assert_up_to_date(path: &str, expected: &str) {
    let file = repository().join(path);
    let is_current = fs::read_to_string(&file).is_ok_and(|page| page == expected);
    if is_current {
        return;
    }
    assert!(std::env::var_os("UPDATE_DOCS").is_some(), "{path} is stale; run: {REGENERATE}");
    fs::write(file, expected).expect("the page is writable");
}
