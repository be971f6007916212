//! The domain under which browsers on other machines reach notebooks.

use std::fmt;
use std::str::FromStr;

use muster_model::is_dns1123_subdomain;
use thiserror::Error;

/// The longest name in DNS, less a notebook's own label and its dot.
const MAX_NAME_BYTES: usize = 253 - 20;

/// A domain all of whose subdomains lead to the gateway.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NotebookDomain {
    name: String,
    port: Option<u16>,
}

/// The text is not a domain with an optional port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error(
    "write a DNS name without a scheme or a path, such as notebooks.example.org or \
     notebooks.example.org:443; an IP address or localhost cannot be used"
)]
pub struct InvalidDomain;

impl FromStr for NotebookDomain {
    type Err = InvalidDomain;

    fn from_str(text: &str) -> Result<Self, InvalidDomain> {
        let text = text.strip_prefix("*.").unwrap_or(text).to_ascii_lowercase();
        let (name, port) = match text.split_once(':') {
            Some((name, port)) => (name, Some(port.parse().map_err(|_| InvalidDomain)?)),
            None => (text.as_str(), None),
        };

        let Some((_, top_level)) = name.rsplit_once('.') else { return Err(InvalidDomain) };
        let is_valid = name.len() <= MAX_NAME_BYTES
            && is_dns1123_subdomain(name)
            && top_level.starts_with(|first: char| first.is_ascii_lowercase())
            && top_level != "localhost"
            && port != Some(0);
        if is_valid { Ok(Self { name: name.to_owned(), port }) } else { Err(InvalidDomain) }
    }
}

impl NotebookDomain {
    /// Returns the name that a certificate needs for all notebooks.
    pub fn wildcard(&self) -> String {
        self.host("*")
    }

    /// Uses `port` if the domain was given without one.
    #[must_use]
    pub fn with_default_port(self, port: Option<u16>) -> Self {
        Self { port: self.port.or(port), ..self }
    }

    pub(super) fn host(&self, label: &str) -> String {
        format!("{label}.{}", self.name)
    }
}

impl fmt::Display for NotebookDomain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.port {
            Some(port) => write!(f, "{}:{port}", self.name),
            None => f.write_str(&self.name),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn a_domain_is_a_name_with_an_optional_port() {
        let shown = |text: &str| {
            let domain: NotebookDomain = text.parse().unwrap();
            domain.with_default_port(Some(7447)).to_string()
        };
        assert_eq!(shown("*.Lab.example.org"), "lab.example.org:7447");
        assert_eq!(shown("lab.example.org:443"), "lab.example.org:443");

        let wrong = "lab https://a.org a.org/x a.org: a.org:0 a..org -a.org 10.0.0.1 a.localhost";
        for text in wrong.split(' ').chain([""]) {
            assert_eq!(text.parse::<NotebookDomain>(), Err(InvalidDomain), "{text}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn an_accepted_domain_is_the_host_of_its_urls(text in "[a-c1.:/@*é-]{1,4}\\.[a-c1:/@]{1,4}") {
            if let Ok(domain) = text.parse::<NotebookDomain>() {
                let url: http::Uri = format!("https://nb.{domain}/").parse().unwrap();
                let host = domain.host("nb");
                prop_assert_eq!(url.host(), Some(host.as_str()));
            }
        }
    }
}
