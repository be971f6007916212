//! Lists the packages of a Python from its files. Starting it would delay every job.

use std::collections::btree_map::Entry;
use std::path::{Path, PathBuf};
use std::{fs, io};

use muster_model::run_record::{PackageOrigin, Python};
use muster_privileges::untrusted;

const MAX_FILE_BYTES: u64 = 64 << 10;
const MAX_FOLDERS: usize = 100;
/// A longer list would not be stored.
const MAX_PACKAGES: usize = 2000;

/// The variables of a process that decide which packages its Python finds.
#[derive(Debug, Default)]
pub struct SearchPath {
    /// The folders of `PYTHONPATH`.
    pub first: Vec<PathBuf>,
    /// The prefix of `pip install --user`.
    pub user_base: Option<PathBuf>,
    /// The prefix to which the job itself installs.
    pub layer: Option<PathBuf>,
}

/// A folder from which Python imports.
struct Site {
    path: PathBuf,
    /// Sorted by name.
    entries: Vec<PathBuf>,
}

impl Site {
    fn read(path: &Path) -> io::Result<Self> {
        let mut entries: Vec<_> =
            muster_disk::entries(path)?.iter().map(fs::DirEntry::path).collect();
        entries.sort_by(|left, right| left.as_os_str().cmp(right.as_os_str()));
        Ok(Self { path: path.to_owned(), entries })
    }
}

/// Describes the installation of an interpreter. Returns `None` if it cannot be read completely, or
/// if the program is only a wrapper.
pub fn python_at(interpreter: &Path, search: &SearchPath) -> Option<Python> {
    let (mut python, sites) = find_sites(interpreter, search)?;
    for site in &sites {
        add_packages(site, search, &mut python);
    }
    (python.packages.len() <= MAX_PACKAGES).then_some(python)
}

/// Returns the folders from which the Python of a virtual environment imports, or none if it cannot
/// be read. They include those of `.pth` files and of editable installs.
pub fn imported_folders(environment: &Path) -> Vec<PathBuf> {
    let found = find_sites(&environment.join("bin/python"), &SearchPath::default());
    let Some((_, sites)) = found else { return Vec::new() };
    let files = sites.iter().flat_map(|site| &site.entries);
    let hooks: Vec<String> =
        files.filter(|file| is_import_hook(file)).filter_map(|file| read(file)).collect();
    let mapped = hooks.iter().flat_map(|hook| mapping(hook)).map(|[_, path]| PathBuf::from(path));
    sites.into_iter().map(|site| site.path).chain(mapped).collect()
}

/// Returns an installation without its packages, and the folders that may contain them.
fn find_sites(interpreter: &Path, search: &SearchPath) -> Option<(Python, Vec<Site>)> {
    let real = fs::canonicalize(interpreter).ok()?;
    let prefix = interpreter.parent()?.parent()?;
    let settings = read(&prefix.join("pyvenv.cfg"));
    let setting = |name: &str| {
        let mut pairs = settings.as_deref()?.lines().filter_map(|line| line.split_once('='));
        Some(pairs.find(|(key, _)| key.trim() == name)?.1.trim())
    };
    let base = setting("home").map(Path::new).or(real.parent())?.parent()?;

    let named = real.file_name()?.to_str()?.strip_prefix("python").filter(|it| it.contains('.'));
    let stated = setting("version").or(setting("version_info")).or(named)?;
    let minor = named.map_or_else(|| first_numbers(stated, 2), str::to_owned);
    let version = exact_version(base, &minor).unwrap_or_else(|| first_numbers(stated, 3));

    let mut prefixes = Vec::new();
    prefixes.extend(settings.is_some().then(|| prefix.to_owned()));
    if settings.is_none() || setting("include-system-site-packages") == Some("true") {
        prefixes.extend(search.user_base.clone());
        prefixes.extend([base.join("local"), base.to_owned()]);
    }

    let first = search.first.iter().filter(|folder| folder.is_dir());
    let mut sites = first.map(|folder| Site::read(folder).ok()).collect::<Option<Vec<_>>>()?;
    for prefix in prefixes {
        for folder in [
            format!("lib/python{minor}/site-packages"),
            format!("lib64/python{minor}/site-packages"),
            format!("lib/python{minor}/dist-packages"),
            "lib/python3/dist-packages".to_owned(),
        ] {
            add_site(&prefix.join(folder), &mut sites).ok()?;
        }
    }
    Some((Python { version, ..Python::default() }, sites))
}

fn first_numbers(version: &str, count: usize) -> String {
    version.split('.').take(count).collect::<Vec<_>>().join(".")
}

/// A virtual environment only states the version with which it was created.
fn exact_version(base: &Path, minor: &str) -> Option<String> {
    let header = read(&base.join(format!("include/python{minor}/patchlevel.h")))?;
    let line = header.lines().find(|line| line.starts_with("#define PY_VERSION "))?;
    line.split('"').nth(1).map(str::to_owned)
}

fn read(file: &Path) -> Option<String> {
    String::from_utf8(untrusted::read(file, MAX_FILE_BYTES).ok()?).ok()
}

/// Adds a folder of packages, and those that its `.pth` files name.
fn add_site(path: &Path, sites: &mut Vec<Site>) -> io::Result<()> {
    if !path.is_dir() || sites.iter().any(|site| site.path == path) || sites.len() >= MAX_FOLDERS {
        return Ok(());
    }
    let site = Site::read(path)?;
    let files = site.entries.iter().filter(|file| file.extension().is_some_and(|it| it == "pth"));
    let files: Vec<PathBuf> = files.cloned().collect();
    sites.push(site);
    for file in files {
        for line in read(&file).iter().flat_map(|text| text.lines()) {
            let argument = line.split_once("addsitedir(").map(|(_, rest)| rest);
            let named = argument.and_then(|it| it.split(['"', '\'']).nth(1)).unwrap_or(line);
            add_site(&path.join(named.trim()), sites)?;
        }
    }
    Ok(())
}

fn add_packages(site: &Site, search: &SearchPath, python: &mut Python) {
    let folder = &site.path;
    for path in &site.entries {
        let Some(file) = path.file_name().and_then(|name| name.to_str()) else { continue };
        let stem = file.strip_suffix(".dist-info").or(file.strip_suffix(".egg-info"));
        let mut parts = stem.into_iter().flat_map(|stem| stem.split('-'));
        let Some((name, version)) = parts.next().zip(parts.next()) else { continue };
        // pip marks the remains of an interrupted removal with `~`.
        if name.starts_with('~') {
            continue;
        }

        // Python imports the first of several installations.
        let name = name.to_lowercase().replace(['_', '.'], "-");
        let Entry::Vacant(entry) = python.packages.entry(name.clone()) else { continue };
        entry.insert(version.to_owned());
        if let Some(folders) = editable_folders(folder, path) {
            python.editable.insert(name.clone(), folders);
        }
        if search.layer.as_ref().is_some_and(|layer| folder.starts_with(layer)) {
            python.origins.insert(name, PackageOrigin::Job);
        } else if is_direct(path) || search.first.iter().any(|first| first == folder) {
            python.origins.insert(name, PackageOrigin::Direct);
        }
    }
}

/// Returns the folders from which an editable install is imported, or `None` for another package.
fn editable_folders(site: &Path, metadata: &Path) -> Option<Vec<String>> {
    let origin: serde_json::Value = read(&metadata.join("direct_url.json"))?.parse().ok()?;
    if origin["dir_info"]["editable"] != true {
        return None;
    }

    let mut folders = Vec::new();
    let record = read(&metadata.join("RECORD")).unwrap_or_default();
    for file in record.lines().filter_map(|line| line.split(',').next()) {
        let text = || read(&site.join(file)).unwrap_or_default();
        if Path::new(file).extension().is_some_and(|it| it == "pth") {
            folders.extend(text().lines().filter(|it| it.starts_with('/')).map(str::to_owned));
        } else if is_import_hook(file.as_ref()) {
            folders.extend(mapped_folders(&text()).unwrap_or_default());
        }
    }
    folders.dedup();
    Some(folders)
}

fn is_import_hook(file: &Path) -> bool {
    let name = file.file_name().and_then(|name| name.to_str());
    name.is_some_and(|name| name.starts_with("__editable__") && name.ends_with("_finder.py"))
}

/// Returns the packages and their paths in the import hook of setuptools, which has a line such as
/// `MAPPING = {'a': '/project/a'}`.
fn mapping(finder: &str) -> Vec<[&str; 2]> {
    let line = finder.lines().find(|line| line.starts_with("MAPPING")).unwrap_or_default();
    let quoted: Vec<&str> = line.split('\'').skip(1).step_by(2).collect();
    quoted.as_chunks().0.to_vec()
}

/// Returns the folders that replace an import hook, or `None` if a folder does not have the name of
/// its package, and so needs the hook.
fn mapped_folders(finder: &str) -> Option<Vec<String>> {
    let folder_of = |[package, path]: [&str; 2]| {
        path.strip_suffix(&format!("/{}", package.replace('.', "/"))).map(str::to_owned)
    };
    mapping(finder).into_iter().map(folder_of).collect()
}

/// Conda's packages name the folder in which they were built, although an index has them.
fn is_direct(metadata: &Path) -> bool {
    metadata.starts_with("/usr/lib")
        || metadata.join("direct_url.json").exists()
            && read(&metadata.join("INSTALLER")).is_none_or(|name| name.trim() != "conda")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_layer_hides_the_packages_below_it() {
        let root = tempfile::tempdir().unwrap();
        let below = format!("import site; site.addsitedir({:?})", root.path().join("below"));
        for (path, text) in [
            ("layer/bin/python", ""),
            ("layer/pyvenv.cfg", "home = /absent/bin\nversion_info = 3.12.4.final.0"),
            ("layer/lib/python3.12/site-packages/below.pth", &below),
            ("layer/lib/python3.12/site-packages/six-1.17.0.dist-info/METADATA", ""),
            ("below/six-1.16.0.dist-info/METADATA", ""),
            ("below/My_Tool-0.1.dist-info/direct_url.json", ""),
        ] {
            let file = root.path().join(path);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
        }

        let search = SearchPath { layer: Some(root.path().join("layer")), ..SearchPath::default() };
        let python = python_at(&root.path().join("layer/bin/python"), &search).unwrap();
        assert_eq!(python.version, "3.12.4");
        assert_eq!(python.packages["six"], "1.17.0");
        assert_eq!(python.origins["six"], PackageOrigin::Job);
        assert_eq!(python.origins["my-tool"], PackageOrigin::Direct);
    }

    #[test]
    fn editable_installs_have_the_folders_that_their_files_name() {
        let site = tempfile::tempdir().unwrap();
        let finder = "__editable___a_finder.py";
        for (file, text, expected) in [
            ("a.pth", "import os\n/p/src", &["/p/src"][..]),
            (finder, "MAPPING: dict[str, str] = {'a': '/p/a', 'b.c': '/p/b/c'}", &["/p"]),
            (finder, "MAPPING = {'a': '/p/lib'}", &[]),
        ] {
            let write = |name, text: &str| fs::write(site.path().join(name), text).unwrap();
            write("direct_url.json", r#"{"dir_info": {"editable": true}}"#);
            write("RECORD", &format!("{file},sha256=x,1"));
            write(file, text);
            assert_eq!(editable_folders(site.path(), site.path()).unwrap(), expected);
        }
    }
}
