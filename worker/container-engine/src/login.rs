//! Credentials for private registries, in the format of `docker login`, `podman login
//! --compat-auth-file` and the Secrets of `imagePullSecrets`. Docker needs its client to send them.
//! Podman also reads its own.

use std::ffi::OsStr;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bollard::auth::DockerCredentials;
use serde::Deserialize;
use serde_json::{Map, Value, json};

/// The registry of image names without one, as it appears in credential files.
const DOCKER_HUB: &str = "index.docker.io";

/// A user by name and password, or both in `auth`: `user:password` in base64.
#[derive(Deserialize)]
struct Login {
    #[serde(default)]
    auth: String,
    #[serde(default)]
    username: String,
    #[serde(default)]
    password: String,
    /// Replaces the password, as written by `az acr login`.
    #[serde(default)]
    identitytoken: String,
}

/// The output of `docker-credential-... get`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HelperOutput {
    username: String,
    secret: String,
}

/// Returns the path of Docker's configuration file according to the agent's variables.
pub fn file(variables: &[(String, String)]) -> Option<PathBuf> {
    let variable = |name: &str| {
        let found = variables.iter().find(|(key, value)| key == name && !value.is_empty());
        found.map(|(_, value)| PathBuf::from(value))
    };
    let folder = variable("DOCKER_CONFIG").or_else(|| Some(variable("HOME")?.join(".docker")));
    folder.map(|folder| folder.join("config.json"))
}

/// Returns all credential documents for an image: the pod's, then those of the host's `file`.
/// Blocks.
pub fn all(image: &str, pod_logins: &[String], file: Option<&Path>) -> Vec<String> {
    let host_config = file.and_then(|file| std::fs::read_to_string(file).ok());
    let path = std::env::var_os("PATH").unwrap_or_default();
    let from_helper =
        host_config.as_deref().and_then(|text| run_credential_helper(text, image, &path));
    pod_logins.iter().cloned().chain(from_helper).chain(host_config).collect()
}

/// Returns the credentials in `text` for an image's registry. The most specific matching entry
/// wins.
pub fn for_image(text: &str, image: &str) -> Option<DockerCredentials> {
    let config: Map<String, Value> = serde_json::from_str(text).ok()?;
    // The legacy format has no `auths` wrapper.
    let entries = config.get("auths").map_or(Some(&config), Value::as_object)?;
    let image = full_name(image);
    let matching =
        entries.iter().filter(|(registry_key, _)| is_within(&image, normalize(registry_key)));
    let (registry_key, login) =
        matching.max_by_key(|(registry_key, _)| normalize(registry_key).len())?;
    let login = Login::deserialize(login).ok()?;
    let mut credentials = DockerCredentials {
        serveraddress: Some(registry_key.clone()),
        ..DockerCredentials::default()
    };
    if login.identitytoken.is_empty() {
        let (username, password) = user(&login)?;
        (credentials.username, credentials.password) = (Some(username), Some(password));
    } else {
        credentials.identitytoken = Some(login.identitytoken);
    }
    Some(credentials)
}

/// Runs the credential helper that `credHelpers` or `credsStore` names for an image's registry, and
/// returns its result as a credential document. `text` must be the agent user's own configuration.
/// `path` is the program search path. Blocks.
fn run_credential_helper(text: &str, image: &str, path: &OsStr) -> Option<String> {
    let config: Value = serde_json::from_str(text).ok()?;
    let image = full_name(image);
    let registry = image.split('/').next()?;
    let mut helpers = config["credHelpers"].as_object().into_iter().flatten();
    let (registry_key, helper) = match helpers
        .find(|(registry_key, _)| normalize(registry_key) == registry)
    {
        Some((registry_key, helper)) => (registry_key.as_str(), helper),
        // Docker clients store Docker Hub under this URL.
        None if registry == DOCKER_HUB => ("https://index.docker.io/v1/", &config["credsStore"]),
        None => (registry, &config["credsStore"]),
    };

    let mut program = Command::new(format!("docker-credential-{}", helper.as_str()?));
    program
        .arg("get")
        .env("PATH", path)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null());

    let mut program = program.spawn().ok()?;
    program.stdin.take()?.write_all(registry_key.as_bytes()).ok()?;
    let printed = program.wait_with_output().ok()?.stdout;
    let HelperOutput { username, secret } = serde_json::from_slice(&printed).ok()?;
    let login = match &*username {
        "<token>" => json!({"identitytoken": secret}),
        _ => json!({"username": username, "password": secret}),
    };
    Some(json!({"auths": {registry_key: login}}).to_string())
}

fn user(login: &Login) -> Option<(String, String)> {
    if login.auth.is_empty() {
        let known = !login.username.is_empty();
        return known.then(|| (login.username.clone(), login.password.clone()));
    }
    let text = String::from_utf8(STANDARD.decode(&login.auth).ok()?).ok()?;
    let (user, password) = text.split_once(':')?;
    Some((user.to_owned(), password.to_owned()))
}

/// Returns the name of an image including its registry.
fn full_name(image: &str) -> String {
    match image.split_once('/') {
        Some(("docker.io", rest)) => format!("{DOCKER_HUB}/{rest}"),
        Some((first, _)) if first.contains(['.', ':']) || first == "localhost" => image.to_owned(),
        _ => format!("{DOCKER_HUB}/{image}"),
    }
}

/// Strips the scheme and API version from a registry key: `https://index.docker.io/v1/` becomes
/// `index.docker.io`.
fn normalize(registry_key: &str) -> &str {
    let registry_key =
        registry_key.split_once("://").map_or(registry_key, |(_, rest)| rest).trim_end_matches('/');
    let registry_key = ["/v1", "/v2"]
        .iter()
        .find_map(|end| registry_key.strip_suffix(end))
        .unwrap_or(registry_key);
    if registry_key == "docker.io" { DOCKER_HUB } else { registry_key }
}

/// Whether an image is in a registry, or below a path of it. As in the kubelet, `*` matches one
/// label of a host name.
fn is_within(image: &str, registry_key: &str) -> bool {
    let (host, path) = registry_key.split_once('/').unwrap_or((registry_key, ""));
    let Some((registry, rest)) = image.split_once('/') else { return false };
    let wanted: Vec<_> = host.split('.').collect();
    let found: Vec<_> = registry.split('.').collect();
    let mut words = wanted.iter().zip(&found);
    let is_host = wanted.len() == found.len()
        && words.all(|(wanted, found)| *wanted == "*" || wanted == found);
    is_host
        && (path.is_empty() || rest.strip_prefix(path).is_some_and(|rest| rest.starts_with('/')))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn each_registry_is_told_its_own() {
        let auths = serde_json::json!({
            "https://index.docker.io/v1/": {"auth": STANDARD.encode("hub:a:b")},
            "r.example:5000": {"auth": STANDARD.encode("own:c")},
            "r.example:5000/team": {"username": "team", "password": "d"},
            "kept.example": {},
            "*.wild.example": {"username": "any", "password": "e"},
        });

        let credentials = |text: &Value, image: &str| {
            let found = for_image(&text.to_string(), image)?;
            Some(format!("{}={}", found.username?, found.password?))
        };
        for text in [serde_json::json!({"auths": auths}), auths] {
            let credentials = |image| credentials(&text, image);
            assert_eq!(credentials("pytorch/pytorch:2").as_deref(), Some("hub=a:b"));
            assert_eq!(credentials("busybox").as_deref(), Some("hub=a:b"));
            assert_eq!(credentials("docker.io/library/a").as_deref(), Some("hub=a:b"));
            assert_eq!(credentials("r.example:5000/x/y@sha256:0").as_deref(), Some("own=c"));
            assert_eq!(credentials("r.example:5000/team/y").as_deref(), Some("team=d"));
            assert_eq!(credentials("r.example:5000/teams/y").as_deref(), Some("own=c"));
            assert_eq!(credentials("kept.example/x"), None);
            assert_eq!(credentials("a.wild.example/x").as_deref(), Some("any=e"));
            assert_eq!(credentials("a.b.wild.example/x"), None);
            assert_eq!(credentials("other.example/x"), None);
        }

        assert!(for_image("no JSON", "a").is_none());
        let token = r#"{"auths": {"r.example": {"auth": "", "identitytoken": "t"}}}"#;
        let token = for_image(token, "r.example/a").expect("it is noted");
        assert_eq!((token.identitytoken.as_deref(), token.password), (Some("t"), None));
    }

    #[test]
    fn a_program_may_keep_the_login() {
        let folder = tempfile::tempdir().unwrap();
        for (name, user) in [("all", "<token>"), ("one", "me")] {
            let file = folder.path().join(format!("docker-credential-{name}"));
            let answer = json!({"ServerURL": "", "Username": user, "Secret": "of "}).to_string();
            let (start, end) = answer.split_once("of ").unwrap();
            let text =
                format!("#!/bin/sh\nread -r at\nprintf '%s%s%s' '{start}' \"$at\" '{end}'\n");
            fs::write(&file, text).unwrap();
            fs::set_permissions(&file, fs::Permissions::from_mode(0o755)).unwrap();
        }
        let text = json!({"credsStore": "all", "credHelpers": {"r.example": "one"}}).to_string();
        let path = std::env::join_paths([folder.path(), "/usr/bin".as_ref(), "/bin".as_ref()]);
        let path = path.unwrap();
        let credentials =
            |image: &str| for_image(&run_credential_helper(&text, image, &path)?, image);
        let own = credentials("r.example/a").unwrap();
        assert_eq!(own.username.as_deref(), Some("me"));
        assert_eq!(own.password.as_deref(), Some("r.example"));
        let hub = credentials("busybox").unwrap();
        assert_eq!(hub.identitytoken.as_deref(), Some("https://index.docker.io/v1/"));
        assert_eq!(run_credential_helper("{}", "busybox", &path), None);
    }
}
