//! Parsing of manifests, and the errors and warnings that refer to their fields.

pub(crate) mod cursor;
pub(crate) mod document;
pub(crate) mod findings;
pub(crate) mod rfc3339;
pub(crate) mod suggest;
pub(crate) mod syntax;
