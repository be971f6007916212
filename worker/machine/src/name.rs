//! The name of a node that is not given one.

use muster_model::{NameError, NodeName};

/// Derives a node name from the host name by lowercasing it and replacing invalid characters.
///
/// # Errors
/// When the result is not a valid node name.
pub fn default_node_name() -> Result<NodeName, NameError> {
    node_name_of(&rustix::system::uname().nodename().to_string_lossy())
}

/// Like [`default_node_name`], for any host name.
///
/// # Errors
/// When the result is not a valid node name.
pub fn node_name_of(host: &str) -> Result<NodeName, NameError> {
    let host = host.to_ascii_lowercase();
    let clean: String =
        host.chars().map(|c| if c.is_ascii_alphanumeric() || c == '.' { c } else { '-' }).collect();
    NodeName::new(clean.trim_matches(['-', '.']))
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_host_name_becomes_a_node_name() {
        assert!(super::default_node_name().is_ok());
    }
}
