//! L2: finds the modules that a pickle needs, and their files or packages. Nothing is unpickled.

mod excerpt;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};

pub use self::excerpt::{ends, ends_of_stream, find};

const SHORT_BINUNICODE: u8 = 0x8c;
const MEMOIZE: u8 = 0x94;
const STACK_GLOBAL: u8 = 0x93;
const FRAME: u8 = 0x95;
const FRAME_LENGTH_BYTES: usize = 8;
const LZ4_MAGIC: [u8; 4] = [0x04, 0x22, 0x4d, 0x18];
const MAX_NAME_BYTES: usize = 255;
/// How many modules and classes of one pickle are looked for.
const MAX_NAMES: usize = 1000;
/// How many folders and Python files of one package are read.
const MAX_PACKAGE_ENTRIES: usize = 1000;
const MAX_SOURCE_BYTES: u64 = 1 << 20;

/// The packages that are installed for the modules that a pickle names. A name is never looked up
/// in the index, where anybody may have registered it.
const PACKAGES: [(&str, &str); 23] = [
    ("catboost", "catboost"),
    ("category_encoders", "category-encoders"),
    ("cloudpickle", "cloudpickle"),
    ("dill", "dill"),
    ("feature_engine", "feature-engine"),
    ("hdbscan", "hdbscan"),
    ("imblearn", "imbalanced-learn"),
    ("interpret", "interpret-core"),
    ("lightgbm", "lightgbm"),
    ("lz4", "lz4"),
    ("mlxtend", "mlxtend"),
    ("ngboost", "ngboost"),
    ("nltk", "nltk"),
    ("polars", "polars"),
    ("pyarrow", "pyarrow"),
    ("pytz", "pytz"),
    ("sklego", "scikit-lego"),
    ("skorch", "skorch"),
    ("skrub", "skrub"),
    ("statsmodels", "statsmodels"),
    ("torch", "torch"),
    ("umap", "umap-learn"),
    ("xgboost", "xgboost"),
];
/// The modules that the environment of every pickle has, each in the package of its name.
const INSTALLED: [&str; 4] = ["joblib", "numpy", "pandas", "scipy"];
/// Modules of Python and of scikit-learn that are common in pickles.
const STANDARD: [&str; 12] = [
    "__builtin__",
    "_codecs",
    "_loss",
    "_operator",
    "builtins",
    "collections",
    "copy_reg",
    "copyreg",
    "datetime",
    "functools",
    "operator",
    "sklearn",
];
/// These store functions with their code, which may import anything.
const CODE_PICKLERS: [&str; 2] = ["cloudpickle", "dill"];

/// The top-level modules that a pickle needs.
#[derive(Debug, Default)]
pub struct Modules {
    /// Those that it names, and those that the user's own import.
    pub names: BTreeSet<String>,
    /// The file or folder of each of the user's own.
    pub own: BTreeMap<String, PathBuf>,
}

impl Modules {
    /// The user's own modules are looked for in `folders`, in this order.
    pub fn of(pickle: &[u8], folders: &[&Path]) -> Self {
        let mut modules = Self::default();
        let mut pending = Vec::from_iter(named_modules(pickle));
        pending.extend(modules_named_earlier(pickle, folders));
        if pickle.starts_with(&LZ4_MAGIC) {
            // It is not decompressed, but leaves the first occurrence of most words as it is.
            pending.push("lz4".into());
            let names = PACKAGES.iter().map(|(module, _)| (*module).to_owned());
            pending
                .extend(names.filter(|name| find(pickle, format!("{name}.").as_bytes()).is_some()));
        }

        while modules.names.len() < MAX_NAMES
            && let Some(name) = pending.pop()
        {
            if !modules.names.insert(name.clone()) || is_provided(&name) {
                continue;
            }
            if let Some(path) = folders.iter().find_map(|folder| find_module(folder, &name)) {
                pending.extend(imports_below(&path));
                modules.own.insert(name, path);
            }
        }
        modules
    }

    /// Returns the Python files of the user's own modules by their paths beside the pickle. Other
    /// files are left out, because a package such as `data` may also hold a data set, or keys.
    pub fn own_files(&self) -> BTreeMap<PathBuf, PathBuf> {
        let mut files = BTreeMap::new();
        for module in self.own.values() {
            let parent = module.parent().unwrap_or(module);
            for path in python_files(module) {
                files.insert(path.strip_prefix(parent).unwrap_or(&path).to_owned(), path);
            }
        }
        files
    }

    /// Returns the packages to install: those of the known modules, and those of `listed`, the
    /// lines of a requirements file, that the model may need. That file often describes a whole
    /// project, so all of it is taken only if the model has code that is not known.
    pub fn packages(&self, listed: &[String]) -> Vec<String> {
        let known = self.names.iter().filter_map(|name| package_of(name));
        let mut packages: Vec<String> = known.map(str::to_owned).collect();
        let is_unknown = |name: &String| CODE_PICKLERS.contains(&&**name) || !is_provided(name);
        let needs_all = self.names.is_empty() || self.names.iter().any(is_unknown);

        let needed = packages.clone();
        for line in listed {
            let name = package_name(line);
            let is_installed = INSTALLED.contains(&name.as_str());
            // A bare name would lift the bounds that an old scikit-learn needs.
            let is_bare = line.len() == name.len();
            let is_wanted = if is_installed {
                !is_bare
            } else {
                needs_all || needed.contains(&name) || name == "scikit-learn"
            };
            if is_wanted {
                packages.retain(|package| *package != name);
                packages.push(line.clone());
            }
        }
        packages
    }
}

/// Returns the normalized name of the package in a requirement.
pub fn package_name(requirement: &str) -> String {
    let is_in_name = |c: &char| c.is_ascii_alphanumeric() || "-_.".contains(*c);
    let name: String = requirement.trim().chars().take_while(is_in_name).collect();
    name.to_lowercase().replace('_', "-")
}

fn package_of(module: &str) -> Option<&'static str> {
    PACKAGES.iter().find(|(name, _)| *name == module).map(|(_, package)| *package)
}

fn is_provided(module: &str) -> bool {
    INSTALLED.contains(&module) || STANDARD.contains(&module) || package_of(module).is_some()
}

/// Looks for the instructions that name a class or a function. They cannot be read one after the
/// other, because joblib writes the bytes of arrays between them.
fn named_modules(pickle: &[u8]) -> BTreeSet<String> {
    let mut modules = BTreeSet::new();
    for (index, opcode) in pickle.iter().enumerate() {
        let module = match *opcode {
            SHORT_BINUNICODE => stack_global(&pickle[index + 1..]),
            b'c' => text_global(&pickle[index + 1..]),
            _ => None,
        };
        modules.extend(module.and_then(top_level));
        if modules.len() == MAX_NAMES {
            break;
        }
    }
    modules
}

/// A pickle only refers to a module's name if it has had that text before, as it has for the step
/// `("features", features.Scale())`. Returns the user's modules whose names occur as text, and that
/// define something that the pickle names.
fn modules_named_earlier(pickle: &[u8], folders: &[&Path]) -> Vec<String> {
    let entries = folders.iter().filter_map(|folder| fs::read_dir(folder).ok()).flatten().flatten();
    let present: BTreeSet<String> =
        entries.filter_map(|entry| top_level(entry.file_name().as_encoded_bytes())).collect();

    let mut mentioned = BTreeSet::new();
    let mut globals = BTreeSet::new();
    for (index, _) in pickle.iter().enumerate().filter(|(_, byte)| **byte == SHORT_BINUNICODE) {
        let Some((text, rest)) = memoized_text(&pickle[index + 1..]) else { continue };
        let Ok(text) = std::str::from_utf8(text) else { continue };
        if rest.first() == Some(&STACK_GLOBAL) && globals.len() < MAX_NAMES {
            globals.insert(text);
        } else if present.contains(text) {
            mentioned.insert(text);
        }
    }

    let defines_global = |line: &str| {
        let rest = line.strip_prefix("class ").or_else(|| line.strip_prefix("def "));
        let name = rest.and_then(|rest| rest.split(['(', ':']).next());
        name.is_some_and(|name| globals.contains(name.trim()))
    };
    mentioned.retain(|name| {
        let Some(path) = folders.iter().find_map(|folder| find_module(folder, name)) else {
            return false;
        };
        python_files(&path).iter().any(|file| source(file).lines().any(defines_global))
    });
    mentioned.into_iter().map(str::to_owned).collect()
}

/// Reads protocol 4: the module, then the name or a reference to it, and then the instruction.
fn stack_global(bytes: &[u8]) -> Option<&[u8]> {
    let (module, mut rest) = memoized_text(bytes)?;
    if let [FRAME, frame @ ..] = rest {
        rest = frame.get(FRAME_LENGTH_BYTES..)?;
    }
    let rest = match rest {
        [SHORT_BINUNICODE, name @ ..] => memoized_text(name)?.1,
        [b'h', _, rest @ ..] | [b'j', _, _, _, _, rest @ ..] => rest,
        _ => return None,
    };
    (rest.first() == Some(&STACK_GLOBAL)).then_some(module)
}

fn memoized_text(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first()?;
    let (text, rest) = rest.split_at_checked(usize::from(*length))?;
    Some((text, rest.strip_prefix(&[MEMOIZE])?))
}

/// Reads older protocols: the module and the name in lines, and an instruction that memoizes them.
fn text_global(bytes: &[u8]) -> Option<&[u8]> {
    let (module, rest) = name_in_line(bytes)?;
    let (_, rest) = name_in_line(rest)?;
    matches!(rest, [b'p' | b'q' | b'r', ..]).then_some(module)
}

fn name_in_line(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let length = bytes.iter().take(MAX_NAME_BYTES).position(|byte| !is_in_name(*byte))?;
    let (name, rest) = bytes.split_at(length);
    if name.is_empty() { None } else { Some((name, rest.strip_prefix(b"\n")?)) }
}

fn is_in_name(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || byte == b'.'
}

fn top_level(module: &[u8]) -> Option<String> {
    let first = module.split(|byte| *byte == b'.').next()?;
    let is_name = !first.is_empty() && first.iter().copied().all(is_in_name);
    is_name.then(|| String::from_utf8_lossy(first).into_owned())
}

fn find_module(folder: &Path, name: &str) -> Option<PathBuf> {
    let package = folder.join(name);
    let file = package.with_extension("py");
    if file.is_file() && !package.join("__init__.py").is_file() {
        return Some(file);
    }
    (!python_files(&package).is_empty()).then_some(package)
}

/// Returns a Python file, or those below a folder, except for hidden ones and virtual environments.
fn python_files(path: &Path) -> Vec<PathBuf> {
    let is_python = |path: &Path| path.extension().is_some_and(|ending| ending == "py");
    let may_hold_code = |entry: &fs::DirEntry| {
        let is_folder = entry.file_type().is_ok_and(|kind| kind.is_dir());
        let is_hidden = entry.file_name().as_encoded_bytes().starts_with(b".");
        !is_hidden && (is_folder || is_python(&entry.path()))
    };

    let mut files = Vec::new();
    let mut pending = VecDeque::from([path.to_owned()]);
    for _ in 0..MAX_PACKAGE_ENTRIES {
        let Some(path) = pending.pop_front() else { break };
        if is_python(&path) && path.is_file() {
            files.push(path);
        } else if !path.join("pyvenv.cfg").exists()
            && let Ok(entries) = fs::read_dir(&path)
        {
            let entries = entries.flatten().filter(may_hold_code);
            pending.extend(entries.map(|entry| entry.path()).collect::<BTreeSet<_>>());
        }
    }
    files
}

/// Returns the beginning of a file. Python reports one that cannot be read, if it is imported.
fn source(path: &Path) -> String {
    let mut bytes = Vec::new();
    let _ = File::open(path).and_then(|file| file.take(MAX_SOURCE_BYTES).read_to_end(&mut bytes));
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Returns the top-level modules in the `import` statements of a module or a package.
fn imports_below(path: &Path) -> Vec<String> {
    let mut modules = Vec::new();
    for file in python_files(path) {
        for line in source(&file).lines() {
            let names = match line.trim_start().split_once(' ') {
                Some(("import", list)) => list.split(',').collect(),
                Some(("from", rest)) => vec![rest],
                _ => continue,
            };
            let names = names.into_iter().filter_map(|name| name.split_whitespace().next());
            modules.extend(names.filter_map(|name| top_level(name.as_bytes())));
        }
    }
    modules
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use proptest::prelude::*;

    use super::*;

    fn modules(names: &[&str]) -> Modules {
        Modules { names: names.iter().map(|name| (*name).into()).collect(), own: BTreeMap::new() }
    }

    #[test]
    fn the_modules_of_every_protocol_are_found_with_those_that_they_import() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("shop")).unwrap();
        for (name, text) in [
            ("features.py", "import os, shop.prices as p\ndef double(): import pyarrow\n"),
            ("shop/prices.py", "def rate():\n    from polars import col\n"),
            ("unused.py", ""),
        ] {
            fs::write(folder.path().join(name), text).unwrap();
        }

        for protocol in 0..=5 {
            let script = format!(
                "import features, fractions, pickle, sys; sys.stdout.buffer.write(pickle.dumps(\
                 ['unused', 'double', features.double, fractions.Fraction], {protocol}))"
            );
            let mut python = Command::new("python3");
            let pickle = python.args(["-c", &script]).current_dir(&folder).output().unwrap().stdout;

            let found = Modules::of(&pickle, &[folder.path()]);
            assert_eq!(Vec::from_iter(found.own.keys()), ["features", "shop"], "{protocol}");
            assert!(found.names.contains("fractions"), "{found:?}");
            assert_eq!(found.packages(&[]), ["polars"]);
        }
    }

    #[test]
    fn a_module_is_found_when_a_step_has_its_name() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("features.py"), "class Scale: pass").unwrap();
        fs::write(folder.path().join("train.py"), "def main(): pass").unwrap();
        let script = "import features, pickle, sys; sys.stdout.buffer.write(pickle.dumps(\
                      ['train', ('features', features.Scale())], 4))";
        let mut python = Command::new("python3");
        let pickle = python.args(["-c", script]).current_dir(&folder).output().unwrap().stdout;

        let found = Modules::of(&pickle, &[folder.path()]);
        assert_eq!(Vec::from_iter(found.own.keys()), ["features"]);
    }

    #[test]
    fn the_number_of_modules_is_limited() {
        let pickle: Vec<String> = (0..5 * MAX_NAMES).map(|n| format!("cm{n}\nf\nq\0")).collect();
        assert_eq!(Modules::of(pickle.concat().as_bytes(), &[]).names.len(), MAX_NAMES);
    }

    #[test]
    fn a_requirements_file_is_taken_whole_only_for_unknown_code() {
        let listed = ["torch", "numpy", "pandas==2.2.0", "PyArrow<20"].map(str::to_owned);
        let known = modules(&["sklearn", "numpy", "pyarrow"]);
        assert_eq!(known.packages(&[]), ["pyarrow"]);
        assert_eq!(known.packages(&listed), ["pandas==2.2.0", "PyArrow<20"]);
        let unknown = modules(&["sklearn", "shop"]);
        assert_eq!(unknown.packages(&listed), ["torch", "pandas==2.2.0", "PyArrow<20"]);
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn a_module_is_found_between_any_bytes_and_a_cut_pickle_does_not_panic(
            name in "[a-z_]{1,12}",
            before: Vec<u8>,
            after: Vec<u8>,
            is_text: bool,
        ) {
            let module = format!("{name}.inner");
            let global = if is_text {
                format!("c{module}\nf\nq").into_bytes()
            } else {
                let start = [SHORT_BINUNICODE, module.len() as u8];
                [&start, module.as_bytes(), b"\x94\x8c\x01f\x94\x93"].concat()
            };
            let pickle = [before, global, after].concat();
            prop_assert!(Modules::of(&pickle, &[]).names.contains(&name));
            for length in 0..pickle.len() {
                prop_assert!(Modules::of(&pickle[..length], &[]).own.is_empty());
            }
        }

        #[test]
        fn no_bytes_name_a_module_outside_the_folder(name in r"[./a]{0,6}", rest: Vec<u8>) {
            let start = [&[SHORT_BINUNICODE, name.len() as u8], name.as_bytes(), b"\x94h\0\x93"];
            for module in named_modules(&[start.concat(), rest].concat()) {
                prop_assert!(!module.is_empty() && !module.contains(['/', '.']));
            }
        }
    }
}
