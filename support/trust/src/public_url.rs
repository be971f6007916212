//! The URL at which people reach a cluster.

use std::str::FromStr;

use derive_more::Display;
use http::Uri;
use thiserror::Error;

const SCHEME: &str = "https://";
const HTTPS_PORT: u16 = 443;

/// The text is not `https://HOST[:PORT]`.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{0:?} is not of the form https://HOST or https://HOST:PORT, without a path")]
pub struct PublicUrlError(String);

impl PublicUrlError {
    pub(crate) fn new(text: &str) -> Self {
        Self(text.to_owned())
    }
}

/// An `https` URL without a path, written as a browser writes an origin: in lower case, and without
/// the default port.
#[derive(Debug, Clone, PartialEq, Eq, Display)]
#[display("{text}")]
pub struct PublicUrl {
    text: String,
    host: String,
    port: u16,
}

impl PublicUrl {
    /// Returns the URL, which has no trailing slash.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns the host name or IP address, without brackets.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Returns the port, which is 443 if the URL names none.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns `HOST:PORT`, also if the port is the default one.
    pub fn host_and_port(&self) -> String {
        if self.port == HTTPS_PORT {
            format!("{}:{HTTPS_PORT}", self.authority())
        } else {
            self.authority().to_owned()
        }
    }

    /// Returns `HOST[:PORT]`, as in the `Host` header.
    pub fn authority(&self) -> &str {
        &self.text[SCHEME.len()..]
    }
}

impl FromStr for PublicUrl {
    type Err = PublicUrlError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let invalid = || PublicUrlError::new(text);
        let uri: Uri = text.to_ascii_lowercase().parse().map_err(|_| invalid())?;
        let (Some(authority), Some("https")) = (uri.authority(), uri.scheme_str()) else {
            return Err(invalid());
        };
        let host = authority.host();
        if host.is_empty() || uri.path() != "/" || text.contains(['?', '#', '@', ',', '*']) {
            return Err(invalid());
        }

        let port = match authority.port_u16() {
            Some(port) if port != 0 => port,
            None if authority.as_str() == host => HTTPS_PORT,
            _ => return Err(invalid()),
        };
        let text = if port == HTTPS_PORT {
            format!("{SCHEME}{host}")
        } else {
            format!("{SCHEME}{host}:{port}")
        };
        Ok(Self { text, host: host.trim_matches(['[', ']']).to_owned(), port })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_written_as_an_origin() {
        let url: PublicUrl = "HTTPS://Muster.Example.org:443/".parse().unwrap();
        assert_eq!(url.as_str(), "https://muster.example.org");
        assert_eq!(url.authority(), "muster.example.org");

        let url: PublicUrl = "https://[::1]:7451".parse().unwrap();
        assert_eq!((url.host(), url.port(), url.authority()), ("::1", 7451, "[::1]:7451"));
    }

    #[test]
    fn anything_but_a_host_and_a_port_is_refused() {
        for rest in ["", "a/b", "a?b", "a#b", "u@a", "a:", "a:0", "a:70000", "a:1,b", ":1", "*.a"] {
            assert!(format!("https://{rest}").parse::<PublicUrl>().is_err(), "{rest}");
        }
        for text in ["http://a", "a:7451", ""] {
            assert!(text.parse::<PublicUrl>().is_err(), "{text}");
        }
    }
}
