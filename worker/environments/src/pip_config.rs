//! Translates the machine's pip configuration for uv.
//!
//! Clusters point pip at their mirror with `PIP_INDEX_URL` or `/etc/pip.conf`, and uv reads
//! neither. This module reads the settings in pip's order, where later ones win: system files, user
//! files, `PIP_CONFIG_FILE`, then variables (pip.pypa.io, "Configuration"). It passes them to uv as
//! variables, because index URLs can contain passwords and arguments are visible in the process
//! list. Settings made for uv itself take precedence.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use crate::machine::{Machine, Variables};

/// The options of pip that say where packages come from.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct PipConfig {
    options: BTreeMap<String, String>,
}

/// The relevant pip options. In files, the `[install]` section overrides `[global]`.
const RELEVANT_OPTIONS: [&str; 14] = [
    "index-url",
    "extra-index-url",
    "no-index",
    "find-links",
    "cert",
    "client-cert",
    "trusted-host",
    "timeout",
    "default-timeout",
    "proxy",
    "constraint",
    "pre",
    "only-binary",
    "no-binary",
];

/// The system certificate bundles of the Debian and Red Hat families.
const SYSTEM_CERTIFICATES: [&str; 2] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt"];

impl PipConfig {
    /// Reads the files and variables that pip would read.
    pub(crate) fn read(machine: &Machine) -> Self {
        let mut options = BTreeMap::new();
        for file in files(machine) {
            // Most of these files do not exist.
            match muster_disk::read_optional(&file) {
                Ok(Some(bytes)) => options.extend(read_ini(&String::from_utf8_lossy(&bytes))),
                Ok(None) => {}
                Err(error) => tracing::warn!(%error, "these settings are ignored, as pip does"),
            }
        }
        for option in RELEVANT_OPTIONS {
            let variable = format!("PIP_{}", option.to_uppercase().replace('-', "_"));
            if let Some(value) = machine.text(&variable) {
                options.insert(option.to_owned(), value.to_owned());
            }
        }
        Self { options }
    }

    /// Returns whether pip is configured not to use the public index, in which case PyTorch's index
    /// must not be used either.
    pub(crate) fn has_own_index(&self) -> bool {
        self.options.contains_key("index-url") || self.flag("no-index")
    }

    /// Returns the settings as uv variables, except those that the machine already sets.
    pub(crate) fn for_uv(&self, machine: &Machine) -> Variables {
        let mut variables = Variables::new();
        let mut set = |name: &str, value: String| {
            if machine.get(name).is_none() && !value.is_empty() {
                variables.insert(OsString::from(name), value.into());
            }
        };

        let uv_has_index =
            ["UV_DEFAULT_INDEX", "UV_INDEX_URL"].iter().any(|name| machine.get(name).is_some());
        if !uv_has_index {
            set("UV_DEFAULT_INDEX", self.value("index-url"));
            let extra = self.values("extra-index-url");
            if !extra.is_empty() {
                // pip takes the best version of all indexes; uv would stop at the first that has
                // the package.
                set("UV_INDEX_STRATEGY", "unsafe-best-match".to_owned());
            }
            set("UV_INDEX", extra.join(" "));
        }

        // pip skips a missing directory, but uv fails.
        let links = self.values("find-links");
        let links: Vec<String> = links.into_iter().filter(|link| is_usable_link(link)).collect();
        set("UV_FIND_LINKS", links.join(","));

        // pip trusts these bundles and the system store. By default, uv trusts only its built-in
        // list and `SSL_CERT_FILE`.
        let certificates =
            ["REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE"].iter().find_map(|n| machine.text(n));
        let certificates = Some(self.value("cert"))
            .filter(|file| !file.is_empty())
            .or(certificates.map(str::to_owned));
        match certificates {
            Some(file) => set("SSL_CERT_FILE", file),
            None if SYSTEM_CERTIFICATES.iter().any(|file| Path::new(file).exists()) => {
                set("UV_SYSTEM_CERTS", "true".to_owned());
            }
            None => {}
        }

        set("SSL_CLIENT_CERT", self.value("client-cert"));
        set("UV_INSECURE_HOST", self.values("trusted-host").join(" "));
        let timeout = [self.value("timeout"), self.value("default-timeout")];
        let timeout = timeout.into_iter().find(|t| !t.is_empty());
        set("UV_HTTP_TIMEOUT", timeout.filter(|t| t.parse::<u32>().is_ok()).unwrap_or_default());
        for name in ["HTTPS_PROXY", "HTTP_PROXY"] {
            if machine.get(&name.to_lowercase()).is_none() {
                set(name, self.value("proxy"));
            }
        }

        set("UV_CONSTRAINT", self.values("constraint").join(" "));
        if self.flag("pre") {
            set("UV_PRERELEASE", "allow".to_owned());
        }

        variables
    }

    /// Options for uv that have no variable.
    pub(crate) fn arguments_for_uv(&self) -> Vec<OsString> {
        let mut arguments: Vec<OsString> = Vec::new();
        if self.flag("no-index") {
            arguments.push("--no-index".into());
        }
        for option in ["only-binary", "no-binary"] {
            let packages = self.value(option);
            for package in packages.split([',', ' ']).filter(|package| !package.is_empty()) {
                arguments.extend([format!("--{option}").into(), package.into()]);
            }
        }
        arguments
    }

    fn value(&self, option: &str) -> String {
        self.options.get(option).cloned().unwrap_or_default()
    }

    fn values(&self, option: &str) -> Vec<String> {
        let value = self.options.get(option).map_or("", String::as_str);
        value.split_whitespace().map(str::to_owned).collect()
    }

    fn flag(&self, option: &str) -> bool {
        let value = self.value(option).to_lowercase();
        matches!(value.as_str(), "1" | "true" | "yes" | "on")
    }
}

/// Returns whether a `find-links` entry is a URL or an existing path.
fn is_usable_link(link: &str) -> bool {
    let path = link.strip_prefix("file://").unwrap_or(link);
    path.contains("://") || Path::new(path).exists()
}

/// Returns pip's configuration files, lowest priority first.
fn files(machine: &Machine) -> Vec<PathBuf> {
    let chosen = machine.get("PIP_CONFIG_FILE");
    if chosen == Some(OsStr::new("/dev/null")) {
        return Vec::new();
    }
    let mut files = Vec::new();
    let system = machine.get("XDG_CONFIG_DIRS").unwrap_or(OsStr::new("/etc/xdg"));
    // The first directory in the list has the highest priority.
    let folders: Vec<PathBuf> = std::env::split_paths(system).collect();
    files.extend(folders.iter().rev().map(|folder| folder.join("pip/pip.conf")));
    files.push(PathBuf::from("/etc/pip.conf"));
    // An existing `PIP_CONFIG_FILE` replaces the user's files.
    if !chosen.is_some_and(|file| Path::new(file).exists()) {
        files.extend(machine.home().map(|home| home.join(".pip/pip.conf")));
        files.extend(
            machine.folder("XDG_CONFIG_HOME", ".config").map(|folder| folder.join("pip/pip.conf")),
        );
    }
    files.extend(chosen.map(PathBuf::from));
    files
}

/// Parses an INI file like Python's configparser: `name = value` or `name: value`, with indented
/// continuation lines.
fn read_ini(text: &str) -> BTreeMap<String, String> {
    let mut sections: BTreeMap<String, BTreeMap<String, String>> = BTreeMap::new();
    let mut section = String::new();
    let mut last: Option<String> = None;
    for line in text.lines() {
        let trimmed = line.trim();
        if trimmed.is_empty() || trimmed.starts_with(['#', ';']) {
            continue;
        }

        if line.starts_with([' ', '\t'])
            && let Some(name) = &last
        {
            let value = sections.entry(section.clone()).or_default().entry(name.clone());
            let value = value.or_default();
            value.push(' ');
            value.push_str(trimmed);
        } else if let Some(name) = trimmed.strip_prefix('[').and_then(|t| t.strip_suffix(']')) {
            section = name.to_owned();
            last = None;
        } else if let Some((name, value)) = trimmed.split_once(['=', ':']) {
            let name = name.trim().to_lowercase().replace('_', "-");
            let options = sections.entry(section.clone()).or_default();
            options.insert(name.clone(), value.trim().to_owned());
            last = Some(name);
        }
    }

    let mut options = sections.remove("global").unwrap_or_default();
    options.extend(sections.remove("install").unwrap_or_default());
    options.retain(|name, _| RELEVANT_OPTIONS.contains(&name.as_str()));
    options
}

#[cfg(test)]
mod tests;
