//! Reads which ONNX Runtime a model needs.

use std::fs::File;
use std::io::{self, BufReader, Read as _};
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::libraries::{protobuf_field, varint};

/// The image of the built-in server for ONNX models.
pub const ONNX_IMAGE: &str = "muster.dev/servers/onnx";
/// The version of CUDA that the usual release of ONNX Runtime needs.
const USUAL_CUDA: u32 = 13;
/// The newest versions that a release loads, each with a later release that loads more. The first
/// row is for 1.26, the last one for CUDA 12. The second is for 1.23, which is the tested one.
const LIMITS: [(OnnxVersions, &str); 2] =
    [(OnnxVersions { ir: 13, opset: 26 }, "1.27"), (OnnxVersions { ir: 11, opset: 23 }, "1.25")];

/// The tags of `ModelProto.ir_version` and `opset_import`, and of `OperatorSetIdProto.version`.
const IR_VERSION_TAG: u64 = 1 << 3;
const OPSET_IMPORT_TAG: u64 = (8 << 3) | 2;
const OPSET_VERSION_TAG: u8 = 2 << 3;
const OPSET_DOMAIN_FIELD: u64 = 1;
/// A tag and a length fit into this, with a whole import of the standard operators.
const FIELD_HEAD_BYTES: u64 = 32;
/// Only metadata and functions repeat, and they follow the imports.
const MAX_FIELDS: usize = 1000;

/// The versions of the file format and of the standard operators that a model declares.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OnnxVersions {
    ir: u64,
    opset: u64,
}

impl OnnxVersions {
    /// Reads them from a model. The runtime itself says what is wrong with a file that is none.
    pub(super) fn read(model: &Path) -> io::Result<Self> {
        let mut file = BufReader::new(File::open(model)?);
        let mut versions = Self::default();
        for _ in 0..MAX_FIELDS {
            let mut head = Vec::new();
            file.by_ref().take(FIELD_HEAD_BYTES).read_to_end(&mut head)?;
            let mut rest = &head[..];
            let Some((tag, value)) = varint(&mut rest).zip(varint(&mut rest)) else { break };
            // A message has less than 2 GiB.
            let length = match (tag & 7, u32::try_from(value)) {
                (0, _) => 0,
                (2, Ok(length)) => length,
                _ => break,
            };

            if tag == IR_VERSION_TAG {
                versions.ir = value;
            } else if tag == OPSET_IMPORT_TAG
                && let Some(opset) = rest.get(..length as usize).and_then(standard_opset)
            {
                versions.opset = opset;
            }
            // The imports follow the graph, which holds the weights.
            let read_ahead = i64::try_from(rest.len()).map_err(io::Error::other)?;
            file.seek_relative(i64::from(length) - read_ahead)?;
        }
        Ok(versions)
    }

    /// Returns the requirement that keeps a model from getting a runtime that suits this version of
    /// CUDA, but cannot load it. If no release does both, the model runs on the CPU.
    pub(crate) fn requirement(self, cuda: u32) -> Option<String> {
        let (_, release) =
            LIMITS.iter().find(|(limit, _)| self.ir > limit.ir || self.opset > limit.opset)?;
        (cuda < USUAL_CUDA).then(|| format!("onnxruntime-gpu[cuda,cudnn]>={release}"))
    }
}

/// Returns the version of an import, if it is that of the standard operators.
fn standard_opset(import: &[u8]) -> Option<u64> {
    let mut version = match protobuf_field(import, OPSET_DOMAIN_FIELD) {
        None => import,
        // The domain follows its tag and its length.
        Some(domain @ (b"" | b"ai.onnx")) => import.get(2 + domain.len()..)?,
        Some(_) => return None,
    };
    version = version.strip_prefix(&[OPSET_VERSION_TAG])?;
    varint(&mut version)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8]) -> OnnxVersions {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, bytes).unwrap();
        OnnxVersions::read(file.path()).unwrap()
    }

    #[test]
    fn the_version_of_the_standard_operators_is_found_behind_the_graph() {
        let graph = [b"\x3a\x80\x80\x01".as_slice(), &vec![0x42; 1 << 14]].concat();
        for (imports, opset) in [
            (b"\x42\x04\x0a\x00\x10\x1a".as_slice(), 26),
            (b"\x42\x0b\x0a\x07ai.onnx\x10\x1b", 27),
            (b"\x42\x02\x10\x11\x42\x07\x0a\x03own\x10\x63", 17),
        ] {
            let model = [b"\x08\x0a", &graph[..], imports].concat();
            assert_eq!(read(&model), OnnxVersions { ir: 10, opset });
        }
        for other in [b"".as_slice(), b"truncated", &graph[..100]] {
            assert_eq!(read(other), OnnxVersions::default());
        }
    }

    #[test]
    fn an_older_driver_gets_a_runtime_that_loads_the_model() {
        for (ir, opset, cuda, release) in [
            (11, 23, 12, None),
            (12, 17, 12, Some("1.25")),
            (13, 26, 12, Some("1.25")),
            (14, 17, 12, Some("1.27")),
            (10, 27, 12, Some("1.27")),
            (14, 27, 13, None),
        ] {
            let expected = release.map(|it| format!("onnxruntime-gpu[cuda,cudnn]>={it}"));
            assert_eq!(OnnxVersions { ir, opset }.requirement(cuda), expected, "{ir} {opset}");
        }
    }
}
