//! Who is let in at each route. The gRPC methods come from the `.proto` files, so a new one is
//! checked without being listed.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use muster_tests::{Outcome, until};
use serde_json::{Value, json};

use super::TlsInstance;

const UNAUTHENTICATED: &str = "16";
const PERMISSION_DENIED: &str = "7";

/// The methods whose request is its own proof.
const SELF_AUTHENTICATING: [&str; 4] =
    ["People/RedeemInvitation", "SignIn/BeginLogin", "SignIn/FinishLogin", "Trust/RenewExpired"];
/// The services and methods that users reach. Their handlers check the role in a namespace.
const FOR_USERS: [&str; 11] = [
    "Folders/",
    "ImageParts/",
    "Models/",
    "Muster/",
    "Notebooks/",
    "Members/ListMembers",
    "Trust/CreateToken",
    "Trust/ListTokens",
    "Trust/RemoveToken",
    "Trust/Renew",
    "Trust/WhoAmI",
];
/// One route of each HTTP API, in the namespace `team`.
const API_PATHS: [&str; 2] =
    ["/api/v1/namespaces/team/configmaps", "/apis/v2beta1/runs?namespace=team"];
const PAGE_PATH: &str = "/web/manifest?namespace=team&kind=ConfigMap&name=a";

fn grpc_methods() -> Vec<String> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../proto/proto/muster/v1");
    let mut methods = Vec::new();
    for file in fs::read_dir(directory).expect("the directory exists") {
        let text = fs::read_to_string(file.expect("an entry").path()).expect("it is text");
        let mut service = "";
        for line in text.lines() {
            let mut words = line.trim().split([' ', '(']);
            match (words.next(), words.next()) {
                (Some("service"), Some(name)) => service = name,
                (Some("rpc"), Some(name)) => methods.push(format!("{service}/{name}")),
                _ => {}
            }
        }
    }
    methods
}

impl TlsInstance {
    /// Returns the output of curl. `bearer` may be empty.
    fn curl(&self, bearer: &str, arguments: &[&str]) -> String {
        let data = self.instance.data();
        let header = if bearer.is_empty() {
            String::new()
        } else {
            format!("Authorization: Bearer {bearer}")
        };
        let headers = super::write_private(&data.join("headers"), &header);
        let mut curl = Command::new("curl");
        curl.args(["-s", "--noproxy", "*", "--cacert"]).arg(data.join("trust/ca.crt"));
        curl.arg("-H").arg(format!("@{}", headers.display())).args(arguments);
        Outcome::of(curl.output().expect("curl runs")).stdout
    }

    fn url(&self, path: &str) -> String {
        format!("https://{}{path}", self.instance.http().rsplit('/').next().expect("an address"))
    }

    fn http_status(&self, bearer: &str, path: &str) -> String {
        self.curl(bearer, &["-o", "/dev/null", "-w", "%{http_code}", &self.url(path)])
    }

    /// Calls each method, and returns the status in its headers. The requests have no body, because
    /// curl fails if the refusal arrives while it is sending one.
    fn grpc_statuses(&self, bearer: &str, methods: &[String]) -> BTreeMap<String, String> {
        let mut statuses = BTreeMap::new();
        for method in methods {
            let url = format!("{}/muster.v1.{method}", self.instance.server());
            let protocol = ["--no-alpn", "--http2-prior-knowledge"];
            let call = ["-H", "Content-Type: application/grpc", "-X", "POST"];
            let output = ["-o", "/dev/null", "-w", "%header{grpc-status}", &url];
            statuses.insert(
                method.clone(),
                self.curl(bearer, &[&protocol[..], &call, &output].concat()),
            );
        }
        statuses
    }

    fn secret(&self, arguments: &str) -> String {
        let arguments: Vec<&str> = arguments.split(' ').collect();
        self.instance.muster(&arguments).ok().stdout.trim().to_owned()
    }

    fn session(&self, token: &str) -> String {
        let body = json!({"token": token}).to_string();
        let body = super::write_private(&self.instance.data().join("sign-in"), &body);
        let body = format!("@{}", body.display());
        let request =
            ["-H", "Content-Type: application/json", "-d", &body, &self.url("/web/sign-in")];
        let reply = self.curl("", &request);
        let parsed: Value = serde_json::from_str(&reply).expect("the reply is JSON");
        parsed["session"].as_str().unwrap_or_else(|| panic!("{reply}")).to_owned()
    }
}

/// Returns a token without the fingerprint, as clients send it.
fn bearer(token: &str) -> String {
    token.rsplit_once('.').expect("a token has four parts").0.to_owned()
}

#[test]
#[ignore = "long: calls every method with each kind of credential"]
fn each_route_refuses_those_that_it_is_not_for() {
    let secure = TlsInstance::up();
    let expiring = secure.secret("token create --user late --grant admin --ttl 10s");
    let expired_session = secure.session(&expiring);
    let viewer = secure.secret("token create --user viewer --grant viewer");
    let neighbour = secure.secret("token create --user neighbour --grant admin:other");
    let removed = secure.secret("token create --user gone --grant admin");
    let removed_session = secure.session(&removed);
    let admin_session = secure.session(&secure.secret("token create --user root --grant admin"));
    let invitation = secure.secret("user invite root");
    secure.secret("user remove gone");
    until("the session has expired", || {
        (secure.http_status(&expired_session, PAGE_PATH) == "401").then_some(())
    });

    let mut methods = grpc_methods();
    methods.retain(|method| !SELF_AUTHENTICATING.contains(&method.as_str()));
    let outsiders = [
        ("nobody", String::new()),
        ("an expired token", bearer(&expiring)),
        ("an expired session", expired_session),
        ("a removed person", bearer(&removed)),
        ("a removed person's session", removed_session),
        ("an invitation", bearer(&invitation)),
    ];
    for (who, bearer) in &outsiders {
        assert_eq!(secure.http_status(bearer, PAGE_PATH), "401", "{who} at the page");
    }
    assert_ne!(secure.http_status(&admin_session, PAGE_PATH), "401");

    for (who, bearer) in outsiders.iter().chain([&("a valid session", admin_session)]) {
        for (method, status) in secure.grpc_statuses(bearer, &methods) {
            assert_eq!(status, UNAUTHENTICATED, "{who} at {method}");
        }
        for path in API_PATHS {
            assert_eq!(secure.http_status(bearer, path), "401", "{who} at {path}");
        }
    }

    methods.retain(|method| !FOR_USERS.iter().any(|prefix| method.starts_with(prefix)));
    for (token, expected) in [(viewer, "200"), (neighbour, "403")] {
        for (method, status) in secure.grpc_statuses(&bearer(&token), &methods) {
            assert_eq!(status, PERMISSION_DENIED, "{method}");
        }
        for path in API_PATHS {
            assert_eq!(secure.http_status(&bearer(&token), path), expected, "{path}");
        }
    }
}
