//! Reads from a model's bytes which libraries saved it.

use std::fs::File;
use std::io::{self, BufReader};
use std::path::Path;

use muster_pickles::{Modules, ends, ends_of_stream, find, package_name};
use serde::{Deserialize, Serialize};

use super::onnx::OnnxVersions;
use super::transformers::{self, Transformers};
use crate::format::Format;
use crate::predictor::SERVER_IMPORTS;

/// The newest XGBoost that reads the binary format, which has no version that is easy to find.
const BINARY_XGBOOST: &str = "1.7.6";

const MIN_MLFLOW: [u32; 2] = [2, 19];

pub(super) const REQUIREMENTS_FILE: &str = "requirements.txt";

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Libraries {
    /// The version of the format's library, or of Python for MLflow.
    pub(crate) version: Option<String>,
    /// Further requirements.
    pub(crate) packages: Vec<String>,
    /// The address of the model that an adapter needs.
    pub(crate) base_model: Option<String>,
    pub(crate) transformers: Transformers,
    pub(crate) onnx: Option<OnnxVersions>,
}

impl Libraries {
    pub(super) fn of(format: Format, file: &Path) -> io::Result<Self> {
        let mut found = Self::default();
        match format {
            Format::Sklearn => found = Self::of_pickle(&ends(file)?, file.parent()),
            Format::Python => found.packages = SERVER_IMPORTS.map(str::to_owned).into(),
            Format::Xgboost => {
                let bytes = ends(file)?;
                let is_binary = !bytes.starts_with(b"{") && bytes.first() != Some(&0x80);
                found.version =
                    xgboost_version(&bytes).or(is_binary.then(|| BINARY_XGBOOST.into()));
                if find(&bytes, b"scikit_learn").is_some() {
                    found.packages.push(sklearn_for_xgboost(found.version.as_deref()).into());
                }
            }
            Format::TensorFlow => found.version = tensorflow_version(&ends(file)?),
            Format::PyTorch => found.version = torch_version(file),
            Format::HuggingFace => found = transformers::libraries(file)?,
            Format::Mlflow => {
                found.version = version_after(&ends(file)?, b"python_version:")
                    .map(|version| version.split('.').take(2).collect::<Vec<_>>().join("."));
                let listed = ends(&file.with_file_name("requirements.txt")).unwrap_or_default();
                found.packages = requirements(&String::from_utf8_lossy(&listed));
            }
            Format::Onnx => found.onnx = Some(OnnxVersions::read(file)?),
            // These read the files of their earlier versions.
            Format::LightGbm | Format::Alibi => {}
        }

        Ok(found)
    }

    /// `folder` may have the pickle's modules and requirements.
    pub(super) fn of_pickle(bytes: &[u8], folder: Option<&Path>) -> Self {
        let listed = folder.and_then(|folder| ends(&folder.join(REQUIREMENTS_FILE)).ok());
        let listed = requirements(&String::from_utf8_lossy(&listed.unwrap_or_default()));
        let mut packages = Modules::of(bytes, folder.as_slice()).packages(&listed);

        // The versions that saved the model take precedence over those of the file.
        let version = version_after(bytes, b"_sklearn_version");
        if version.is_some() {
            packages.retain(|package| package_name(package) != "scikit-learn");
        }
        if let Some(xgboost) = packages.iter_mut().find(|found| package_name(found) == "xgboost")
            && let Some(version) = xgboost_version(bytes)
        {
            *xgboost = format!("xgboost=={version}");
        }
        Self { version, packages, ..Self::default() }
    }
}

/// The lines of a requirements file that name a package of the index.
fn requirements(text: &str) -> Vec<String> {
    let lines = text.lines().map(|line| line.split(['#', '\\']).next().unwrap_or_default().trim());
    let is_package = |line: &&str| line.starts_with(char::is_alphanumeric) && !line.contains('/');
    let lines = lines.filter(|line| !is_outdated_mlflow(line));
    // A local version such as `+cpu` is not in the index.
    lines.filter(is_package).filter_map(|line| line.split('+').next()).map(str::to_owned).collect()
}

/// Returns the scikit-learn that XGBoost's classes need to load a model that one of them saved.
fn sklearn_for_xgboost(version: Option<&str>) -> &'static str {
    let is_before = |limit: [u32; 3]| {
        version.is_some_and(|text| text.split('.').map(|part| part.parse().unwrap_or(0)).lt(limit))
    };
    if is_before([2, 1, 4]) {
        "scikit-learn<1.6"
    } else if is_before([3, 1, 3]) {
        "scikit-learn<1.8"
    } else {
        "scikit-learn"
    }
}

/// Whether a requirement pins an MLflow that is too old for the server. Newer ones read its models.
fn is_outdated_mlflow(requirement: &str) -> bool {
    requirement.strip_prefix("mlflow==").is_some_and(|version| {
        version.split('.').map(|part| part.parse::<u32>().unwrap_or(0)).lt(MIN_MLFLOW)
    })
}

/// Returns the dotted number that comes shortly after `key`.
fn version_after(bytes: &[u8], key: &[u8]) -> Option<String> {
    let after = find(bytes, key)?;
    let mut words =
        after[..after.len().min(32)].split(|byte| !byte.is_ascii_digit() && *byte != b'.');
    words.find_map(|word| {
        let text = std::str::from_utf8(word).ok()?.trim_matches('.');
        text.contains('.').then(|| text.to_owned())
    })
}

/// Reads `"version": [major, minor, patch]` in JSON or in UBJSON.
fn xgboost_version(bytes: &[u8]) -> Option<String> {
    let numbers: Vec<u8> = match find(bytes, b"version[#L\0\0\0\0\0\0\0\x03") {
        Some([b'i', major, b'i', minor, b'i', patch, ..]) => vec![*major, *minor, *patch],
        _ => {
            let after = find(bytes, b"\"version\":")?;
            serde_json::Deserializer::from_slice(after).into_iter::<Vec<u8>>().next()?.ok()?
        }
    };
    let [major, minor, patch] = numbers[..] else { return None };
    Some(format!("{major}.{minor}.{patch}"))
}

/// Reads `meta_graphs[0].meta_info_def.tensorflow_version` of a SavedModel.
fn tensorflow_version(bytes: &[u8]) -> Option<String> {
    let text = [2, 1, 5].into_iter().try_fold(bytes, protobuf_field)?;
    version_after(&[b":".as_slice(), text].concat(), b":")
}

/// Returns the first length-delimited field with this number, as far as `message` has it.
pub(super) fn protobuf_field(mut message: &[u8], number: u64) -> Option<&[u8]> {
    loop {
        let tag = varint(&mut message)?;
        let value = varint(&mut message)?;
        match tag & 7 {
            0 => {}
            2 => {
                let length = usize::try_from(value).ok()?.min(message.len());
                let (field, rest) = message.split_at(length);
                if tag >> 3 == number {
                    return Some(field);
                }
                message = rest;
            }
            _ => return None,
        }
    }
}

pub(super) fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let length = bytes.iter().take(9).position(|byte| byte & 0x80 == 0)? + 1;
    let (digits, rest) = bytes.split_at(length);
    *bytes = rest;
    Some(digits.iter().rev().fold(0, |value, digit| (value << 7) | u64::from(digit & 0x7f)))
}

/// Only the archives of `torch.export` name a version.
fn torch_version(file: &Path) -> Option<String> {
    let mut archive = zip::ZipArchive::new(BufReader::new(File::open(file).ok()?)).ok()?;
    let is_program = |name: &str| {
        name.ends_with("models/model.json") || name.ends_with("serialized_exported_program.json")
    };
    let name = archive.file_names().flatten().find(|name| is_program(name))?.into_owned();
    let program = ends_of_stream(archive.by_name(&name).ok()?);
    version_after(&program, b"\"torch_version\"")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn of_pickle(bytes: &[u8]) -> Libraries {
        Libraries::of_pickle(bytes, None)
    }

    #[test]
    fn a_requirements_file_does_not_replace_the_version_that_saved_a_pickle() {
        let folder = tempfile::tempdir().unwrap();
        let listed = "scikit_learn==1.1\nshop==2 \\\n  --hash=sha256:0\npywin32; os_name == 'nt'\n";
        std::fs::write(folder.path().join(REQUIREMENTS_FILE), listed).unwrap();
        let found =
            Libraries::of_pickle(b"cshop\nM\nq _sklearn_version 1.3.2", Some(folder.path()));
        assert_eq!(found.packages, ["shop==2", "pywin32; os_name == 'nt'"]);
    }

    #[test]
    fn versions_are_read_from_each_format() {
        for pickle in [
            b"\x8c\x10_sklearn_version\x94\x8c\x051.3.2\x94ub".as_slice(),
            b"__sklearn_versionq1X\x05\0\0\x001.3.2q2ub",
        ] {
            assert_eq!(of_pickle(pickle).version.as_deref(), Some("1.3.2"));
        }
        let pickled = b"cxgboost.sklearn\nM\nq version[#L\0\0\0\0\0\0\0\x03i\x02i\x01i\x04}";
        assert_eq!(of_pickle(pickled).packages, ["xgboost==2.1.4"]);
        assert_eq!(xgboost_version(br#"{"version": [3, 0, 1]}"#).as_deref(), Some("3.0.1"));
        let saved_model = b"\x08\x01\x12\x7f\x0a\x0b\x22\x01s\x2a\x062.13.0";
        assert_eq!(tensorflow_version(saved_model).as_deref(), Some("2.13.0"));
        let listed = "mlflow==2.9\nmlflow==2.19.0\n-f x\ntorch==2.1.0+cpu # local\n./wheel.whl\n";
        assert_eq!(requirements(listed), ["mlflow==2.19.0", "torch==2.1.0"]);
    }

    #[test]
    fn xgboosts_classes_get_a_scikit_learn_that_they_work_with() {
        assert_eq!(sklearn_for_xgboost(Some("1.7.6")), "scikit-learn<1.6");
        assert_eq!(sklearn_for_xgboost(Some("3.0.10")), "scikit-learn<1.8");
        assert_eq!(sklearn_for_xgboost(Some("3.2.0")), "scikit-learn");
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn any_bytes_give_a_dotted_number_or_nothing(rest in any::<Vec<u8>>()) {
            let bytes = [b"_sklearn_version\"version\":".as_slice(), &rest].concat();
            let pickled = of_pickle(&bytes).version;
            let versions = [pickled, xgboost_version(&bytes), tensorflow_version(&rest)];
            for version in versions.into_iter().flatten() {
                prop_assert!(version.chars().all(|c| c.is_ascii_digit() || c == '.'));
            }
        }
    }
}
