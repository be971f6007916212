//! Where daemons keep credentials in their data directories, and where the owner's commands find
//! them.

use std::path::{Path, PathBuf};

use crate::CA_FILE;

/// The agent's key and certificate, in its data directory.
pub const IDENTITY_FILE: &str = "trust/identity.pem";
/// The owner's key and certificate, in the directory of a certificate authority.
pub const OPERATOR_FILE: &str = "operator.pem";

/// Returns the directory of the cluster's certificate authority.
pub fn trust_directory(data: &Path) -> PathBuf {
    data.join("trust")
}

/// Returns the directory of the HTTP API's certificate authority, for a member whose gRPC API has
/// no TLS.
pub fn https_directory(data: &Path) -> PathBuf {
    data.join("https")
}

/// Returns the path of the certificate for the owner of the data directory. It exists only
/// with TLS.
pub fn operator_path(data: &Path) -> PathBuf {
    trust_directory(data).join(OPERATOR_FILE)
}

/// Returns the path of the CA certificate that signs the HTTP API's certificate.
pub fn https_authority_path(data: &Path, is_tls: bool) -> PathBuf {
    let directory = if is_tls { trust_directory(data) } else { https_directory(data) };
    directory.join(CA_FILE)
}

/// Returns the path of the token file in a data directory.
pub fn token_path(data: &Path) -> PathBuf {
    data.join("token")
}
