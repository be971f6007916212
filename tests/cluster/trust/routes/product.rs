//! Lists the product's routes from its `.proto` files and from the source of its routers.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use super::table::Row;

/// The files that match requests against literal paths, or define such paths.
const PATH_SOURCES: [&str; 11] = [
    "api/types/src/routes.rs",
    "api/types/src/routes/notebook.rs",
    "coordinator/apiserver/src/rest/serve.rs",
    "coordinator/gateway/src/request.rs",
    "coordinator/server/src/http.rs",
    "coordinator/server/src/routes.rs",
    "coordinator/web/src/browser.rs",
    "coordinator/web/src/remote.rs",
    "coordinator/web/src/routes.rs",
    "coordinator/web/src/sign_in.rs",
    "support/trust/src/discovery.rs",
];
/// The literals in those files that are only parts of paths, or names for the guard.
const NOT_ROUTES: [&str; 5] = ["//", "/gateway/request", "/index", "/openapi", "/RepositoryModel"];
const METHODS: [&str; 5] = ["GET", "POST", "PUT", "PATCH", "DELETE"];

/// A route that needs a row.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Route {
    Grpc {
        section: &'static str,
        method: String,
    },
    /// In `pattern`, `*` stands for an id, and a final slash for any path below it.
    Http {
        method: Option<String>,
        pattern: String,
    },
    View(String),
}

impl Route {
    pub(super) fn matches(&self, row: &Row) -> bool {
        match self {
            Self::Grpc { section, method } => {
                row.section == *section && row.target == format!("/muster.v1.{method}")
            }
            Self::Http { method, pattern } => {
                method.as_ref().is_none_or(|method| *method == row.method)
                    && matches_path(pattern, row.path())
            }
            Self::View(name) => row.target.split(['?', '&']).any(|part| {
                row.path() == "/web/stream" && part.strip_prefix("page=") == Some(name)
            }),
        }
    }
}

fn matches_path(pattern: &str, path: &str) -> bool {
    if pattern.len() > 1 && pattern.ends_with('/') {
        return path.contains(pattern);
    }
    let expected: Vec<&str> = pattern.split(['/', ':']).collect();
    let actual: Vec<&str> = path.split(['/', ':']).collect();
    expected.len() == actual.len()
        && expected.iter().zip(actual).all(|(expected, actual)| ["*", actual].contains(expected))
}

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Reads a file of the repository, without its unit tests.
pub(super) fn read_source(file: &str) -> String {
    let text = fs::read_to_string(repository().join(file));
    let text = text.unwrap_or_else(|error| panic!("{file}: {error}"));
    text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default().to_owned()
}

/// Returns all routes but the resources of the Kubernetes API, which the cluster lists itself.
pub(super) fn routes() -> BTreeSet<Route> {
    let lists = [
        grpc_routes("grpc", "coordinator/server/src/coordinator/listeners.rs"),
        grpc_routes("agent", "worker/agent/src/agent/witness.rs"),
        slice_patterns("coordinator/kfp-api/src/routes.rs", "async fn handle(", "/apis/v2beta1"),
        slice_patterns("coordinator/apiserver/src/rest/dispatch.rs", "fn discovery(", ""),
        literal_paths(),
        views(),
    ];
    assert!(lists.iter().all(|list| !list.is_empty()), "a router has moved: {lists:#?}");
    lists.into_iter().flatten().collect()
}

/// Returns the methods of the services that `listener` adds to its server.
fn grpc_routes(section: &'static str, listener: &str) -> Vec<Route> {
    let listener = read_source(listener);
    let mut routes = Vec::new();
    for file in fs::read_dir(repository().join("proto/proto/muster/v1")).expect("it exists") {
        let text = fs::read_to_string(file.expect("an entry").path()).expect("it is text");
        let mut service = "";
        for line in text.lines() {
            let mut words = line.trim().split([' ', '(']);
            match (words.next(), words.next()) {
                (Some("service"), Some(name)) => service = name,
                (Some("rpc"), Some(name)) if listener.contains(&format!("{service}Server::")) => {
                    routes.push(Route::Grpc { section, method: format!("{service}/{name}") });
                }
                _ => {}
            }
        }
    }
    routes
}

fn string_literals(code: &str) -> impl Iterator<Item = &str> {
    code.split('"').skip(1).step_by(2)
}

fn method_in(line: &str) -> Option<String> {
    string_literals(line).find(|literal| METHODS.contains(literal)).map(str::to_owned)
}

fn literal_paths() -> Vec<Route> {
    let mut routes = Vec::new();
    for file in PATH_SOURCES {
        for line in read_source(file).lines() {
            for path in string_literals(line) {
                if path.starts_with('/') && !path.contains('{') && !NOT_ROUTES.contains(&path) {
                    routes.push(Route::Http { method: method_in(line), pattern: path.into() });
                }
            }
        }
    }
    routes
}

/// Returns the patterns of the match arms in a function.
fn match_patterns(file: &str, signature: &str) -> Vec<String> {
    let source = read_source(file);
    let (_, function) = source.split_once(signature).expect("the function exists");
    let function = function.split("\n}\n").next().unwrap_or_default();
    let arms = function.lines().filter_map(|line| line.split_once(" =>"));
    arms.map(|(pattern, _)| pattern.trim().to_owned()).collect()
}

/// Reads match arms such as `("POST", ["runs", id], "retry")` and `["apis", name]`.
fn slice_patterns(file: &str, signature: &str, root: &str) -> Vec<Route> {
    let mut routes = Vec::new();
    for arm in match_patterns(file, signature) {
        let Some((_, rest)) = arm.split_once('[') else { continue };
        let (segments, rest) = rest.split_once(']').expect("the pattern is on one line");
        let mut path = root.to_owned();
        for segment in segments.split(", ") {
            path = format!("{path}/{}", string_literals(segment).next().unwrap_or("*"));
        }

        let verbs: Vec<&str> = string_literals(rest).filter(|verb| !verb.is_empty()).collect();
        for verb in &verbs {
            routes.push(Route::Http { method: method_in(&arm), pattern: format!("{path}:{verb}") });
        }
        if verbs.is_empty() {
            routes.push(Route::Http { method: method_in(&arm), pattern: path });
        }
    }
    routes
}

fn views() -> Vec<Route> {
    let arms = match_patterns("coordinator/web/src/pages.rs", "fn page(");
    arms.iter().flat_map(|arm| string_literals(arm)).map(|name| Route::View(name.into())).collect()
}

/// Returns the TCP ports on which a process listens.
pub(super) fn listening_ports(pid: u32) -> BTreeSet<u16> {
    let files = fs::read_dir(format!("/proc/{pid}/fd")).expect("the process runs").flatten();
    let files: Vec<PathBuf> = files.filter_map(|file| fs::read_link(file.path()).ok()).collect();
    let mut ports = BTreeSet::new();
    for table in ["/proc/net/tcp", "/proc/net/tcp6"] {
        // A kernel without IPv6 has no second table.
        for line in fs::read_to_string(table).unwrap_or_default().lines().skip(1) {
            let columns: Vec<&str> = line.split_whitespace().collect();
            let is_listening = columns[3] == "0A";
            if is_listening && files.contains(&format!("socket:[{}]", columns[9]).into()) {
                let (_, port) = columns[1].split_once(':').expect("an address");
                ports.insert(u16::from_str_radix(port, 16).expect("a port"));
            }
        }
    }
    ports
}
