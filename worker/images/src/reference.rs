//! References of images in registries, by the grammar of `distribution/reference`
//! (github.com/distribution).

use std::fmt;
use std::str::FromStr;

use muster_blobs::Digest;

use crate::error::Error;

/// The registry of references that do not name one.
const DOCKER_HUB: &str = "docker.io";

/// Registry, repository, and tag or digest. `python` is `docker.io/library/python:latest`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Reference {
    pub(crate) registry: String,
    pub(crate) repository: String,
    /// `None` only if there is a digest.
    pub(crate) tag: Option<String>,
    pub(crate) digest: Option<Digest>,
}

impl Reference {
    /// The host of the registry, with its port where one is given.
    pub fn registry(&self) -> &str {
        &self.registry
    }

    /// Returns the digest or tag to request from the registry. The digest takes precedence.
    pub(crate) fn version(&self) -> String {
        let digest = self.digest.as_ref().map(ToString::to_string);
        digest.or_else(|| self.tag.clone()).unwrap_or_default()
    }
}

impl FromStr for Reference {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let invalid =
            |problem: &str| Error::Reference { text: text.to_owned(), problem: problem.to_owned() };
        let (rest, digest) = match text.split_once('@') {
            Some((rest, digest)) => {
                (rest, Some(digest.parse::<Digest>().map_err(|error| invalid(&error.to_string()))?))
            }
            None => (text, None),
        };

        // A colon before the last slash belongs to the registry's port.
        let name_at = rest.rfind('/').map_or(0, |at| at + 1);
        let (name, tag) = match rest[name_at..].split_once(':') {
            Some((name, tag)) => (&rest[..name_at + name.len()], Some(tag)),
            None => (rest, None),
        };
        if !tag.is_none_or(is_tag) {
            return Err(invalid(
                "a tag has up to 128 letters, digits, dots, dashes and underscores",
            ));
        }

        let (registry, repository) = match name.split_once('/') {
            Some((first, rest)) if first.contains(['.', ':']) || first == "localhost" => {
                (first, rest)
            }
            _ => (DOCKER_HUB, name),
        };
        if !is_host(registry) {
            return Err(invalid("its registry is not a host name with an optional port"));
        }

        let registry = match registry {
            "index.docker.io" | "registry-1.docker.io" => DOCKER_HUB,
            other => other,
        };

        if repository.len() > 255 || !repository.split('/').all(is_path_component) {
            return Err(invalid(
                "the parts of a repository's name consist of lowercase letters and digits, \
                 separated by dots, dashes or underscores",
            ));
        }

        let official = registry == DOCKER_HUB && !repository.contains('/');
        let prefix = if official { "library/" } else { "" };
        let tag = tag.or(digest.is_none().then_some("latest"));
        Ok(Self {
            registry: registry.to_owned(),
            repository: format!("{prefix}{repository}"),
            tag: tag.map(str::to_owned),
            digest,
        })
    }
}

fn is_tag(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.' | b'-');
    (1..=128).contains(&text.len()) && !text.starts_with(['.', '-']) && text.bytes().all(is_allowed)
}

fn is_path_component(text: &str) -> bool {
    let is_word = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let is_allowed = |byte: u8| is_word(byte) || matches!(byte, b'_' | b'.' | b'-');
    let ends = [text.bytes().next(), text.bytes().last()];
    ends.iter().all(|end| end.is_some_and(is_word)) && text.bytes().all(is_allowed)
}

fn is_host(text: &str) -> bool {
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, Some(port)),
        _ => (text, None),
    };
    let inner = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-');
    let is_name = !host.is_empty() && host.bytes().all(is_allowed);
    port.is_none_or(|port| port.parse::<u16>().is_ok())
        && inner.map_or(is_name, |inner| inner.parse::<std::net::Ipv6Addr>().is_ok())
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.registry, self.repository)?;
        if let Some(tag) = &self.tag {
            write!(f, ":{tag}")?;
        }
        if let Some(digest) = &self.digest {
            write!(f, "@{digest}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::{Config, RngSeed};

    use super::*;

    #[test]
    fn references_are_read_as_engines_read_them() {
        let digest = Digest::of(b"");
        for (text, full) in [
            ("python", "docker.io/library/python:latest".to_owned()),
            ("pytorch/pytorch:2.4", "docker.io/pytorch/pytorch:2.4".to_owned()),
            ("index.docker.io/a", "docker.io/library/a:latest".to_owned()),
            ("localhost/a", "localhost/a:latest".to_owned()),
            ("r.example:5000/a/b_c:V1.0", "r.example:5000/a/b_c:V1.0".to_owned()),
            ("[::1]:5000/a", "[::1]:5000/a:latest".to_owned()),
            (&format!("r.example/a@{digest}"), format!("r.example/a@{digest}")),
            (&format!("r.example/a:1@{digest}"), format!("r.example/a:1@{digest}")),
        ] {
            assert_eq!(text.parse::<Reference>().expect(text).to_string(), full);
        }

        for text in [
            "",
            "A",
            "a:",
            "a/",
            "/a",
            "a//b",
            "a b",
            "a:b c",
            "a@sha256:0",
            "a@md5:0",
            "r.example:x/a",
            "a/../b",
            "u:p@r.example/a",
            "r.example?x/a",
        ] {
            assert!(text.parse::<Reference>().is_err(), "{text:?}");
        }
    }

    proptest! {
        #![proptest_config(Config { cases: 500, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

        #[test]
        fn what_is_read_reads_back(text in "([a-zA-Z0-9.:-]{1,9}/)?[a-z0-9._/-]{1,12}(:[a-zA-Z0-9._-]{1,5})?|\\PC{0,20}") {
            if let Ok(reference) = text.parse::<Reference>() {
                prop_assert_eq!(reference.to_string().parse::<Reference>().ok(), Some(reference));
            }
        }
    }
}
