//! Who is let in at each route of each listener. `routes/table.txt` has the expectations.

mod client;
mod product;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use muster_tests::{
    Instance, MARKER_ENV_VAR, Role, ShellPipeline, default_timeout, free_port, until,
};
use serde_json::{Value, json};

use self::client::{Client, Listener, Protocol, Reply};
use self::table::{ABSENT, Row, Table};
use super::write_private;
use crate::gateway::gateway_url;

/// The name of each object in `objects.yaml`.
const OBJECT_NAME: &str = "vision-work";

struct Person {
    name: &'static str,
    grant: &'static str,
    audiences: &'static [&'static str],
}

/// Ordered by their rights, so that the first one in an audience has the fewest.
const PEOPLE: [Person; 6] = [
    Person { name: "neighbour", grant: "admin:other", audiences: &["user"] },
    Person { name: "viewer", grant: "viewer:team", audiences: &["user", "viewer"] },
    Person { name: "auditor", grant: "viewer", audiences: &["user", "viewer", "cluster-viewer"] },
    Person { name: "editor", grant: "editor:team", audiences: &["user", "viewer", "editor"] },
    Person {
        name: "lead",
        grant: "admin:team",
        audiences: &["user", "viewer", "editor", "team-admin"],
    },
    Person {
        name: "root",
        grant: "admin",
        audiences: &["user", "viewer", "cluster-viewer", "editor", "team-admin", "admin"],
    },
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Credential {
    /// None, or one that no route accepts.
    Invalid,
    Token,
    Session,
    /// A certificate or a join token.
    Machine,
}

struct Caller {
    name: String,
    credential: Credential,
    audiences: &'static [&'static str],
    client: Client,
}

/// A listener at which the rows of a section are served.
struct Entrance {
    listener: Listener,
    /// What people present there.
    credential: Credential,
}

/// A coordinator with TLS, and an agent that has joined it.
struct Cluster {
    // The agent stops first.
    agent: Instance,
    coordinator: Instance,
    agent_port: u16,
}

impl Cluster {
    fn start() -> Self {
        let mut coordinator = Instance::new();
        coordinator.coordinator_flags = vec![
            "--tls".into(),
            "--metrics-require-token".into(),
            "--notebook-domain=notebooks.test".into(),
            format!("--gateway-listen=127.0.0.1:{}", free_port()),
        ];
        coordinator.use_tls();
        coordinator.start(Role::Coordinator);
        coordinator.wait_until_ready();

        let mut cluster = Self { agent: Instance::new(), coordinator, agent_port: free_port() };
        let token = cluster.run("token create --role agent");
        let token = write_private(&cluster.agent.data().join("join-token"), &token);
        cluster.agent.servers = Some(cluster.coordinator.server());
        cluster.agent.flags = vec![
            format!("--join-token-file={}", token.display()),
            format!("--witness-port={}", cluster.agent_port),
            // An agent on loopback opens that port only with this flag.
            "--cut-off-after=10m".into(),
        ];
        cluster.agent.start(Role::Agent);
        until("the agent has joined", || cluster.node_name());
        cluster
    }

    fn run(&self, arguments: &str) -> String {
        let arguments: Vec<&str> = arguments.split(' ').collect();
        self.coordinator.muster(&arguments).ok().stdout.trim().to_owned()
    }

    fn client(&self, identity: Option<PathBuf>, bearer: Option<&str>) -> Client {
        Client::new(&self.coordinator.data().join("trust/ca.crt"), identity.as_deref(), bearer)
    }

    fn operator(&self) -> Client {
        self.client(Some(self.coordinator.data().join("trust/operator.pem")), None)
    }

    fn http(&self) -> Listener {
        listener("the HTTP port", &self.coordinator.http(), Protocol::Http1)
    }

    fn entrances(&self, row: &Row) -> Vec<Entrance> {
        let grpc = |name, protocol| listener(name, &self.coordinator.server(), protocol);
        let http1_on_grpc = grpc("HTTP/1.1 on the gRPC port", Protocol::Http1);
        let with_token = |listener| Entrance { listener, credential: Credential::Token };
        let with_session = |listener| Entrance { listener, credential: Credential::Session };
        match row.section.as_str() {
            "grpc" => vec![with_token(grpc("the gRPC port", Protocol::Grpc))],
            "tunnel" => vec![with_token(grpc("the gRPC port", Protocol::Tunnel))],
            "http" => vec![with_token(self.http())],
            "api" => vec![with_token(self.http()), with_token(http1_on_grpc)],
            "site" => vec![with_session(self.http()), with_session(http1_on_grpc)],
            "calls" => vec![
                with_session(self.http()),
                with_session(http1_on_grpc),
                with_token(grpc("HTTP/2 on the gRPC port", Protocol::Http2)),
            ],
            "gateway" => {
                let url = gateway_url(&self.coordinator);
                vec![with_token(listener("the gateway", &url, Protocol::Http1))]
            }
            "agent" => {
                let address = format!("127.0.0.1:{}", self.agent_port);
                let listener = listener("the agent's port", &address, Protocol::Grpc);
                let listener = Listener { host: "agent.muster.internal", ..listener };
                vec![Entrance { listener, credential: Credential::Machine }]
            }
            other => panic!("the table has an unknown section: {other}"),
        }
    }

    fn sign_in(&self, token: &str) -> Option<String> {
        let body = json!({"token": token}).to_string();
        let request = Row { body, ..Row::new("POST", "/web/sign-in") };
        let reply = self.client(None, None).send(&self.http(), &request);
        Some(serde_json::from_str::<Value>(&reply.text).ok()?["session"].as_str()?.to_owned())
    }

    fn callers(&self) -> Vec<Caller> {
        let caller = |name: &str, credential, audiences, client| Caller {
            name: name.to_owned(),
            credential,
            audiences,
            client,
        };
        let with_session = |session: &str| self.client(None, Some(session));
        // Clients do not send the last part of a token, which is the authority's fingerprint.
        let with_token = |token: &str| self.client(None, token.rsplit_once('.').map(|it| it.0));

        let (expired, expired_session) = until("a short-lived token has opened a session", || {
            let token = self.run("token create --user late --grant admin --ttl 3s --description a");
            self.sign_in(&token).map(|session| (token, session))
        });
        let removed = self.run("token create --user gone --grant admin");
        let removed_session = self.sign_in(&removed).expect("the token is valid");
        self.run("user remove gone");

        let mut valid = Vec::new();
        for Person { name, grant, audiences } in PEOPLE {
            let token = self.run(&format!("token create --user {name} --grant {grant}"));
            let session = with_session(&self.sign_in(&token).expect("the token is valid"));
            valid.push(caller(name, Credential::Token, audiences, with_token(&token)));
            let name = format!("{name}'s session");
            valid.push(caller(&name, Credential::Session, audiences, session));
        }
        let joiner = with_token(&self.run("token create --role agent"));
        valid.push(caller("a join token", Credential::Machine, &["joiner"], joiner));
        let agent = self.client(Some(self.agent.data().join("agent/trust/identity.pem")), None);
        valid.push(caller("an agent", Credential::Machine, &["agent"], agent));

        until("the session has expired", || {
            let request = Row::new("GET", "/web/manifest");
            let reply = with_session(&expired_session).send(&self.http(), &request);
            (reply.status == "401").then_some(())
        });
        let invalid = [
            ("nobody", self.client(None, None)),
            ("an expired token", with_token(&expired)),
            ("an expired session", with_session(&expired_session)),
            ("a removed person", with_token(&removed)),
            ("a removed person's session", with_session(&removed_session)),
            ("an invitation", with_token(&self.run("user invite root"))),
        ];
        let invalid = invalid.map(|(name, client)| caller(name, Credential::Invalid, &[], client));
        invalid.into_iter().chain(valid).collect()
    }

    fn node_name(&self) -> Option<String> {
        self.get("/api/v1/nodes")["items"][0]["metadata"]["name"].as_str().map(str::to_owned)
    }

    fn get(&self, path: &str) -> Value {
        let reply = self.operator().send(&self.http(), &Row::new("GET", path));
        assert_eq!(reply.status, "200", "{path}: {}", reply.text);
        serde_json::from_str(&reply.text).expect("the reply is JSON")
    }

    fn create_objects(&self) {
        let manifests = product::read_source("tests/cluster/trust/routes/objects.yaml");
        let marker = json!({"name": MARKER_ENV_VAR, "value": self.agent.data()}).to_string();
        let manifests = manifests.replace("$MARKER", &marker).replace("$SPEC", &pipeline_spec());
        let file = write_private(&self.coordinator.data().join("objects.yaml"), &manifests);
        self.coordinator.muster(&["-n", "team", "apply", "-f", &file.to_string_lossy()]).ok();
    }

    /// Waits for the objects, and returns the values of the table's placeholders.
    fn placeholders(&self) -> BTreeMap<String, String> {
        let timeout = default_timeout().as_secs();
        for (kind, condition) in
            [("PyTorchJob", "Running"), ("InferenceService", "Ready"), ("Notebook", "Ready")]
        {
            let wait = format!("wait {kind}/{OBJECT_NAME} --for=condition={condition}");
            self.run(&format!("-n team {wait} --timeout {timeout}s"));
        }

        let text = |value: &Value| value.as_str().expect("a string").to_owned();
        let artifact = until("the run has written its artifact", || {
            let list = self.get("/apis/v2beta1/artifacts?namespace=team");
            list["artifacts"][0]["artifact_id"].as_str().map(str::to_owned)
        });
        let part = "Content-Disposition: form-data; name=\"uploadfile\"; filename=\"a.yaml\"";
        let upload = format!("--B\r\n{part}\r\n\r\n{}\r\n--B--\r\n", pipeline_spec());
        let mut values = BTreeMap::from([
            ("$SPEC".to_owned(), pipeline_spec()),
            ("$UPLOAD".to_owned(), upload),
            ("$NAME".to_owned(), OBJECT_NAME.to_owned()),
            ("$NODE".to_owned(), self.node_name().expect("the agent has joined")),
            ("$ARTIFACT".to_owned(), artifact),
        ]);
        for (placeholder, group, plural) in [
            ("$JOB", "kubeflow.org/v1", "pytorchjobs"),
            ("$RUN", "muster.dev/v1", "pipelineruns"),
            ("$SCHEDULE", "muster.dev/v1", "recurringruns"),
            ("$EXPERIMENT", "muster.dev/v1", "pipelineexperiments"),
            ("$PIPELINE", "pipelines.kubeflow.org/v2beta1", "pipelines"),
            ("$VERSION", "pipelines.kubeflow.org/v2beta1", "pipelineversions"),
        ] {
            let object = self.get(&format!("/apis/{group}/namespaces/team/{plural}/{OBJECT_NAME}"));
            values.insert(placeholder.to_owned(), text(&object["metadata"]["uid"]));
        }
        values
    }

    /// Returns a request for each verb of each resource that the Kubernetes API announces.
    fn resource_requests(&self, table: &Table) -> Vec<Row> {
        let mut roots = vec!["/api/v1".to_owned()];
        for group in self.get("/apis")["groups"].as_array().expect("a list") {
            for version in group["versions"].as_array().expect("a list") {
                roots.push(format!("/apis/{}", version["groupVersion"].as_str().expect("text")));
            }
        }

        let mut requests = Vec::new();
        for root in roots {
            for resource in self.get(&root)["resources"].as_array().expect("a list") {
                let name = resource["name"].as_str().expect("a name");
                match table.resources.get(name.trim_end_matches("/status")) {
                    Some(row) => requests.extend(row.requests(&root, resource)),
                    None => panic!("add a row to table.txt for {name} of {root}"),
                }
            }
        }
        requests
    }

    fn check_rows(&self, rows: &[Row], callers: &mut [Caller]) {
        let mut operator = self.operator();
        let mut failures = Vec::new();
        for row in rows {
            failures.extend(check(&self.entrances(row), row, callers, &mut operator));
        }
        assert!(failures.is_empty(), "{} failures:\n{}", failures.len(), failures.join("\n"));
    }

    /// Checks that the daemons have no listener beyond those of the table.
    fn check_ports(&mut self, table: &Table) {
        let mut known = BTreeSet::new();
        for entrance in table.rows.iter().flat_map(|row| self.entrances(row)) {
            let (_, port) = entrance.listener.address.rsplit_once(':').expect("an address");
            known.insert(port.parse::<u16>().expect("a port"));
        }

        let mut open = product::listening_ports(self.coordinator.daemon(Role::Coordinator).pid());
        open.extend(product::listening_ports(self.agent.daemon(Role::Agent).pid()));
        assert_eq!(open, known, "each listener needs a section in the table");
    }
}

fn pipeline_spec() -> String {
    let yaml = ShellPipeline::new("steps").step("write", &[], "echo text >$0").to_yaml();
    yaml.lines().next().expect("the first document is one line").to_owned()
}

fn listener(name: &'static str, url: &str, protocol: Protocol) -> Listener {
    let address = url.rsplit('/').next().expect("an address").to_owned();
    Listener { name, address, host: "127.0.0.1", protocol }
}

impl Caller {
    fn is_recognized(&self, entrance: &Entrance) -> bool {
        self.credential == entrance.credential || self.credential == Credential::Machine
    }

    fn is_admitted(&self, entrance: &Entrance, row: &Row) -> bool {
        let is_in_audience = |audience| self.audiences.contains(&audience);
        row.audience == "anybody"
            || (self.is_recognized(entrance) && row.audience.split('|').any(is_in_audience))
    }

    fn is_worth_trying(&self, entrance: &Entrance) -> bool {
        match self.credential {
            Credential::Invalid => true,
            Credential::Machine => {
                matches!(entrance.listener.protocol, Protocol::Grpc | Protocol::Tunnel)
            }
            // If an admin's token or session is of the wrong kind, so is everybody's.
            _ => self.is_recognized(entrance) || self.audiences.contains(&"admin"),
        }
    }

    /// Returns the status with which this caller is refused.
    fn refusal(&self, entrance: &Entrance) -> &'static str {
        // An agent does not tell a missing certificate from a wrong one.
        let is_known = self.is_recognized(entrance) || entrance.credential == Credential::Machine;
        match (entrance.listener.protocol, is_known) {
            (Protocol::Tunnel, _) => "closed",
            (Protocol::Grpc, true) => "PermissionDenied",
            (_, true) => "403",
            (Protocol::Http1, false) => "401",
            (_, false) => "Unauthenticated",
        }
    }
}

/// Sends a request as everybody who must be refused, and then as the caller with the fewest rights
/// who must get in. Returns what went wrong.
fn check(
    entrances: &[Entrance],
    row: &Row,
    callers: &mut [Caller],
    operator: &mut Client,
) -> Vec<String> {
    let mut failures = Vec::new();
    let mut fail = |listener: &Listener, who: &str, expected: &str, reply: &Reply| {
        let Row { method, target, .. } = row;
        let text: String = reply.text.chars().take(200).collect();
        failures.push(format!(
            "{method} {target} at {}, as {who}: expected {expected}, got {} {text:?}",
            listener.name, reply.status
        ));
    };
    let names_object = format!("{row:?}").contains(OBJECT_NAME);
    let is_leak = |audiences: &[&str], reply: &Reply| {
        !audiences.contains(&"viewer") && !names_object && reply.text.contains(OBJECT_NAME)
    };

    for entrance in entrances {
        for caller in callers.iter_mut() {
            if caller.is_worth_trying(entrance) && !caller.is_admitted(entrance, row) {
                let reply = caller.client.send(&entrance.listener, row);
                let refusal = caller.refusal(entrance);
                if reply.status != refusal {
                    fail(&entrance.listener, &caller.name, refusal, &reply);
                } else if is_leak(caller.audiences, &reply) {
                    fail(&entrance.listener, &caller.name, "no name of an object", &reply);
                }
            }
        }
    }

    for entrance in entrances {
        let listener = &entrance.listener;
        let admitted = callers.iter_mut().find(|caller| caller.is_admitted(entrance, row));
        let (who, audiences, client) = match admitted {
            Some(caller) => (caller.name.as_str(), caller.audiences, &mut caller.client),
            // The operator's certificate stands in for a member's, which exists only in memory.
            None if row.audience == "member" => ("the operator", &["viewer"][..], &mut *operator),
            None => panic!("the table has an unknown audience: {}", row.audience),
        };
        let reply = client.send(listener, row);

        // A handler's 404 names the missing object, and that of a router does not.
        let is_unrouted = reply.status == "404" && !reply.text.contains(ABSENT);
        if is_unrouted || !row.statuses.split('|').any(|status| status == reply.status) {
            fail(listener, who, &row.statuses, &reply);
        } else if is_leak(audiences, &reply) {
            fail(listener, who, "no name of an object", &reply);
        }
        if row.succeeds_once {
            break;
        }
    }
    failures
}

#[test]
fn each_route_has_a_row() {
    let table = Table::read();
    let mut routes = product::routes();
    routes.retain(|route| !table.rows.iter().any(|row| route.matches(row)));
    assert!(routes.is_empty(), "add rows to tests/cluster/trust/routes/table.txt for {routes:#?}");
}

#[test]
#[ignore = "verify: starts daemons"]
fn each_route_refuses_those_that_it_is_not_for() {
    let mut table = Table::read();
    let mut cluster = Cluster::start();
    // Replicas add ports of their own.
    cluster.check_ports(&table);
    cluster.create_objects();
    let mut callers = cluster.callers();

    let mut rows = cluster.resource_requests(&table);
    rows.retain(|row| row.path().contains("/pods") || row.path().contains("/secrets"));
    for (placeholder, value) in cluster.placeholders() {
        for row in &mut table.rows {
            row.substitute(&placeholder, &value);
        }
    }
    rows.extend(table.rows);
    cluster.check_rows(&rows, &mut callers);
}

#[test]
#[ignore = "long: sends each verb of each resource as each caller"]
fn each_kubernetes_resource_refuses_those_that_it_is_not_for() {
    let cluster = Cluster::start();
    let rows = cluster.resource_requests(&Table::read());
    cluster.check_rows(&rows, &mut cluster.callers());
}
