//! Extracts a compiled pipeline from the file in which it is uploaded.

use std::io::{self, Cursor, Read};

use flate2::read::GzDecoder;
use muster_kinds::MAX_BYTES;
use zip::result::ZipError;

/// How much of a tar.gz file is decompressed in search of the pipeline, including headers and
/// skipped files.
const MAX_UNPACKED_BYTES: u64 = 64 << 20;
/// The zip reader keeps the whole directory of an archive in memory.
const MAX_ZIP_ENTRIES: usize = 10_000;
/// The signature of each entry in the directory of a zip file.
const ZIP_ENTRY_SIGNATURE: &[u8] = b"PK\x01\x02";

/// Why the pipeline cannot be extracted from an archive.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the zip file cannot be read: {0}")]
    Zip(#[from] ZipError),
    #[error("the tar.gz file cannot be read: {0}")]
    Tar(#[from] io::Error),
    #[error(
        "the archive must contain pipeline.yaml or exactly one YAML file, but it has {yaml_files}"
    )]
    NoSinglePipeline { yaml_files: usize },
    #[error(
        "the archive unpacks to more than {} MiB; upload the compiled pipeline alone",
        MAX_UNPACKED_BYTES >> 20
    )]
    ArchiveTooLarge,
    #[error(
        "the archive has more than {MAX_ZIP_ENTRIES} files; upload the compiled pipeline alone"
    )]
    TooManyEntries,
    #[error("the pipeline has more than {MAX_BYTES} bytes; keep data in files that its steps read")]
    PipelineTooLarge,
}

/// Returns the text of the pipeline in a zip file, a tar.gz file or plain YAML.
///
/// # Errors
/// If an archive is damaged, exceeds a limit, or does not hold exactly one pipeline.
pub fn unpack(bytes: &[u8]) -> Result<Vec<u8>, Error> {
    let text = match bytes {
        [b'P', b'K', 3, 4, ..] => from_zip(bytes)?,
        [0x1f, 0x8b, ..] => from_tar(bytes)?,
        _ => read_bounded(bytes)?,
    };
    if text.len() > MAX_BYTES { Err(Error::PipelineTooLarge) } else { Ok(text) }
}

fn from_zip(bytes: &[u8]) -> Result<Vec<u8>, Error> {
    let signatures = bytes.windows(ZIP_ENTRY_SIGNATURE.len());
    if signatures.filter(|window| *window == ZIP_ENTRY_SIGNATURE).count() > MAX_ZIP_ENTRIES {
        return Err(Error::TooManyEntries);
    }
    let mut archive = zip::ZipArchive::new(Cursor::new(bytes))?;
    let mut names = archive.file_names().collect::<Result<Vec<_>, _>>()?;
    names.retain(|name| is_yaml(name));
    let name = match (names.iter().find(|name| is_default_name(name)), &names[..]) {
        (Some(name), _) | (None, [name]) => name.to_string(),
        (None, names) => return Err(Error::NoSinglePipeline { yaml_files: names.len() }),
    };
    Ok(read_bounded(archive.by_name(&name)?).map_err(ZipError::Io)?)
}

fn from_tar(bytes: &[u8]) -> Result<Vec<u8>, Error> {
    let mut unpacked = GzDecoder::new(bytes).take(MAX_UNPACKED_BYTES + 1);
    let found = find_in_tar(&mut unpacked);
    // To the tar reader, the limit looks like a truncated archive or like its regular end.
    if unpacked.limit() == 0 { Err(Error::ArchiveTooLarge) } else { found }
}

/// Finds `pipeline.yaml`, or else the only YAML file. Other files are skipped and never kept in
/// memory.
fn find_in_tar(stream: impl Read) -> Result<Vec<u8>, Error> {
    let mut first = Vec::new();
    let mut yaml_files = 0;
    for entry in tar::Archive::new(stream).entries()? {
        let entry = entry?;
        let name = entry.path()?.to_string_lossy().into_owned();
        if is_default_name(&name) {
            return Ok(read_bounded(entry)?);
        }
        if is_yaml(&name) {
            yaml_files += 1;
            if yaml_files == 1 {
                first = read_bounded(entry)?;
            }
        }
    }
    if yaml_files == 1 { Ok(first) } else { Err(Error::NoSinglePipeline { yaml_files }) }
}

fn is_yaml(name: &str) -> bool {
    let name = name.to_lowercase();
    [".yaml", ".yml", ".json"].iter().any(|end| name.ends_with(end))
}

fn is_default_name(name: &str) -> bool {
    name.rsplit('/').next() == Some("pipeline.yaml")
}

/// Reads just enough of a file to tell whether it is too large for a pipeline.
fn read_bounded(file: impl Read) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    file.take(MAX_BYTES as u64 + 1).read_to_end(&mut text)?;
    Ok(text)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use flate2::Compression;
    use flate2::write::GzEncoder;
    use muster_kinds::pipelines::Package;

    use super::*;

    const TEXT: &str =
        "# made by hand\npipelineInfo: {name: a}\n---\nplatforms: {kubernetes: {}}\n";

    fn zip(files: &[(&str, &str)]) -> Vec<u8> {
        let mut archive = zip::ZipWriter::new(Cursor::new(Vec::new()));
        for (name, text) in files {
            archive.start_file(*name, zip::write::SimpleFileOptions::default()).unwrap();
            archive.write_all(text.as_bytes()).unwrap();
        }
        archive.finish().unwrap().into_inner()
    }

    fn tar_gz(files: &[(&str, &str)]) -> Vec<u8> {
        let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::fast()));
        for (name, text) in files {
            let mut header = tar::Header::new_gnu();
            header.set_size(text.len() as u64);
            header.set_mode(0o644);
            archive.append_data(&mut header, name, text.as_bytes()).unwrap();
        }
        archive.into_inner().unwrap().finish().unwrap()
    }

    fn read(bytes: &[u8]) -> Result<Package, Box<dyn std::error::Error>> {
        Ok(Package::read(&unpack(bytes)?)?)
    }

    #[test]
    fn pipelines_are_found_in_whatever_they_come() {
        let plain = read(TEXT.as_bytes()).unwrap();
        assert_eq!(plain.pipeline["pipelineInfo"]["name"], "a");
        assert!(plain.platform.is_object());
        let other = ("b/other.yaml", "x: 1");
        assert_eq!(read(&zip(&[other, ("b/pipeline.yaml", TEXT)])).unwrap(), plain);
        assert_eq!(read(&zip(&[("readme", "x"), ("a.json", TEXT)])).unwrap(), plain);
        assert_eq!(read(&tar_gz(&[("one.yml", TEXT)])).unwrap(), plain);
        assert_eq!(read(&tar_gz(&[other, other, ("b/pipeline.yaml", TEXT)])).unwrap(), plain);
    }

    #[test]
    fn small_archives_that_unpack_to_much_are_refused() {
        let spaces = " ".repeat(4 << 20);
        let names: Vec<String> = (0..=MAX_ZIP_ENTRIES).map(|number| number.to_string()).collect();
        let empty_files: Vec<_> = names.iter().map(|name| (&**name, "")).collect();
        for (bytes, expected) in [
            (tar_gz(&[("a.yaml", &*spaces); 17]), "unpacks to more than 64 MiB"),
            (tar_gz(&[("a.txt", &*spaces); 17]), "unpacks to more than 64 MiB"),
            (tar_gz(&[("a.yaml", &spaces)]), "the pipeline has more than"),
            (zip(&[("a.yaml", &spaces)]), "the pipeline has more than"),
            (zip(&empty_files), "more than 10000 files"),
        ] {
            let message = read(&bytes).unwrap_err().to_string();
            assert!(message.contains(expected), "{message}");
        }
    }

    #[test]
    fn what_is_none_is_refused_with_a_reason() {
        for (bytes, expected) in [
            (b"".to_vec(), "no document with pipelineInfo"),
            (b"a: [".to_vec(), "not a compiled pipeline"),
            (b"kind: Workflow".to_vec(), "compile it with kfp 2"),
            (
                format!("{TEXT}---\npipelineInfo: {{}}").into_bytes(),
                "two documents for the pipeline",
            ),
            (b"PK\x03\x04".to_vec(), "zip file cannot be read"),
            (vec![0x1f, 0x8b, 1], "tar.gz file cannot be read"),
            (zip(&[("a.yaml", TEXT), ("b.yaml", TEXT)]), "it has 2"),
            (tar_gz(&[("a.yaml", TEXT), ("b.yaml", TEXT)]), "it has 2"),
        ] {
            let message = read(&bytes).unwrap_err().to_string();
            assert!(message.contains(expected), "{message}");
        }
    }
}
