//! Lists the sources of the Python packages that the shim installs in replicas.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

const PACKAGES: [&str; 3] = ["muster", "_muster_hooks", "muster_notebook"];

fn main() -> io::Result<()> {
    let output = PathBuf::from(env::var_os("OUT_DIR").ok_or(io::ErrorKind::NotFound)?);
    for name in PACKAGES {
        let package = format!("../../python/{name}");
        // For a folder, Cargo also notices new and deleted files.
        println!("cargo::rerun-if-changed={package}");

        let mut files = sources(Path::new(&package), "")?;
        files.sort();
        let entries = files.iter().map(|file| {
            let path = format!(r#"concat!(env!("CARGO_MANIFEST_DIR"), "/{package}/{file}")"#);
            format!("({file:?}, include_str!({path}))")
        });
        let list = Vec::from_iter(entries).join(",\n");
        fs::write(output.join(format!("{name}.rs")), format!("&[{list}]"))?;
    }
    Ok(())
}

/// Returns the paths of the Python files in and below a folder, each after `prefix`.
fn sources(folder: &Path, prefix: &str) -> io::Result<Vec<String>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        // Editors and tools keep hidden files there.
        if name.starts_with('.') {
            continue;
        }
        if path.is_dir() {
            files.extend(sources(&path, &format!("{prefix}{name}/"))?);
        } else if path.extension().is_some_and(|extension| extension == "py") {
            files.push(format!("{prefix}{name}"));
        }
    }
    Ok(files)
}
