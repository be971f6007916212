//! Logins at private registries, as `docker login` and `podman login --compat-auth-file` note them on a node and as Secrets of
//! `imagePullSecrets` hold them. Docker has its clients send them; Podman also reads its own.

use std::ffi::OsStr;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bollard::auth::DockerCredentials;
use serde::Deserialize;
use serde_json::{Map, Value, json};

/// Where images come from that name no registry, as it is noted.
const HUB: &str = "index.docker.io";

/// A user by name and password, or both in `auth`: `user:password` in base64.
#[derive(Deserialize)]
struct Login {
    #[serde(default)]
    auth: String,
    #[serde(default)]
    username: String,
    #[serde(default)]
    password: String,
    /// In place of a password, as `az acr login` notes it.
    #[serde(default)]
    identitytoken: String,
}

/// What `docker-credential-... get` prints.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Kept {
    username: String,
    secret: String,
}

/// The file, in whose place the agent's variables say it is.
pub fn file(variables: &[(String, String)]) -> Option<PathBuf> {
    let variable = |name: &str| {
        let found = variables.iter().find(|(have, value)| have == name && !value.is_empty());
        found.map(|(_, value)| PathBuf::from(value))
    };
    let folder = variable("DOCKER_CONFIG").or_else(|| Some(variable("HOME")?.join(".docker")));
    folder.map(|folder| folder.join("config.json"))
}

/// All texts with logins for an image: what its pod brings along, then what this machine has noted in `file`. Blocks.
pub fn all(image: &str, of_pod: &[String], file: Option<&Path>) -> Vec<String> {
    let own = file.and_then(|file| std::fs::read_to_string(file).ok());
    let path = std::env::var_os("PATH").unwrap_or_default();
    let kept = own.as_deref().and_then(|text| kept(text, image, &path));
    of_pod.iter().cloned().chain(kept).chain(own).collect()
}

/// What the registry of an image wants to be told, if it was noted in this text. Of several notes for parts of a registry
/// the one that says most counts.
pub fn for_image(text: &str, image: &str) -> Option<DockerCredentials> {
    let noted: Map<String, Value> = serde_json::from_str(text).ok()?;
    // The old format has nothing around the registries.
    let all = noted.get("auths").map_or(Some(&noted), Value::as_object)?;
    let image = full_name(image);
    let fits = all.iter().filter(|(place, _)| is_within(&image, bare(place)));
    let (place, login) = fits.max_by_key(|(place, _)| bare(place).len())?;
    let login = Login::deserialize(login).ok()?;
    let mut told =
        DockerCredentials { serveraddress: Some(place.clone()), ..DockerCredentials::default() };
    if login.identitytoken.is_empty() {
        let (username, password) = user(&login)?;
        (told.username, told.password) = (Some(username), Some(password));
    } else {
        told.identitytoken = Some(login.identitytoken);
    }
    Some(told)
}

/// The login at an image's registry that a program of this machine keeps, if `credHelpers` or `credsStore` name one, noted
/// as the others are. Only for the text of the agent's own user. `path` is where programs are. Blocks.
fn kept(text: &str, image: &str, path: &OsStr) -> Option<String> {
    let noted: Value = serde_json::from_str(text).ok()?;
    let image = full_name(image);
    let registry = image.split('/').next()?;
    let mut helpers = noted["credHelpers"].as_object().into_iter().flatten();
    let (place, helper) = match helpers.find(|(place, _)| bare(place) == registry) {
        Some((place, helper)) => (place.as_str(), helper),
        // Clients of Docker note its own registry so.
        None if registry == HUB => ("https://index.docker.io/v1/", &noted["credsStore"]),
        None => (registry, &noted["credsStore"]),
    };
    let mut program = Command::new(format!("docker-credential-{}", helper.as_str()?));
    program
        .arg("get")
        .env("PATH", path)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    let mut program = program.spawn().ok()?;
    program.stdin.take()?.write_all(place.as_bytes()).ok()?;
    let printed = program.wait_with_output().ok()?.stdout;
    let Kept { username, secret } = serde_json::from_slice(&printed).ok()?;
    let login = match &*username {
        "<token>" => json!({"identitytoken": secret}),
        _ => json!({"username": username, "password": secret}),
    };
    Some(json!({"auths": {place: login}}).to_string())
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

/// The name of an image with its registry in front.
fn full_name(image: &str) -> String {
    match image.split_once('/') {
        Some(("docker.io", rest)) => format!("{HUB}/{rest}"),
        Some((first, _)) if first.contains(['.', ':']) || first == "localhost" => image.to_owned(),
        _ => format!("{HUB}/{image}"),
    }
}

/// A noted place without what says how it is reached: `https://index.docker.io/v1/` is `index.docker.io`.
fn bare(place: &str) -> &str {
    let place = place.split_once("://").map_or(place, |(_, rest)| rest).trim_end_matches('/');
    let place = ["/v1", "/v2"].iter().find_map(|end| place.strip_suffix(end)).unwrap_or(place);
    if place == "docker.io" { HUB } else { place }
}

/// Whether an image is in a registry, or in a part of it. As for the kubelet, `*` stands for one word of a host's name.
fn is_within(image: &str, place: &str) -> bool {
    let (host, path) = place.split_once('/').unwrap_or((place, ""));
    let Some((registry, rest)) = image.split_once('/') else { return false };
    let (wanted, found): (Vec<_>, Vec<_>) =
        (host.split('.').collect(), registry.split('.').collect());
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
        let told = |text: &Value, image: &str| {
            let found = for_image(&text.to_string(), image)?;
            Some(format!("{}={}", found.username?, found.password?))
        };
        for text in [serde_json::json!({"auths": auths}), auths] {
            let told = |image| told(&text, image);
            assert_eq!(told("pytorch/pytorch:2").as_deref(), Some("hub=a:b"));
            assert_eq!(told("busybox").as_deref(), Some("hub=a:b"));
            assert_eq!(told("docker.io/library/a").as_deref(), Some("hub=a:b"));
            assert_eq!(told("r.example:5000/x/y@sha256:0").as_deref(), Some("own=c"));
            assert_eq!(told("r.example:5000/team/y").as_deref(), Some("team=d"));
            assert_eq!(told("r.example:5000/teams/y").as_deref(), Some("own=c"));
            assert_eq!(told("kept.example/x"), None);
            assert_eq!(told("a.wild.example/x").as_deref(), Some("any=e"));
            assert_eq!(told("a.b.wild.example/x"), None);
            assert_eq!(told("other.example/x"), None);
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
        let told = |image: &str| for_image(&kept(&text, image, &path)?, image);
        let own = told("r.example/a").unwrap();
        assert_eq!(own.username.as_deref(), Some("me"));
        assert_eq!(own.password.as_deref(), Some("r.example"));
        let hub = told("busybox").unwrap();
        assert_eq!(hub.identitytoken.as_deref(), Some("https://index.docker.io/v1/"));
        assert_eq!(kept("{}", "busybox", &path), None);
    }
}
