//! L2: the archives in which pipelines are uploaded, and the objects that they become.

mod archive;
mod versions;

pub use archive::{Error as ArchiveError, unpack};
pub use versions::{
    API_VERSION, MAX_NAME_CHARS, NewVersion, next_version_name, object_name, pipeline_manifest,
    set_if_not_empty, set_version_contents, version_object_name,
};
