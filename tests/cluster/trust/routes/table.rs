//! Reads `table.txt`, and expands its Kubernetes resources into requests.

use std::collections::BTreeMap;

use serde_json::Value;

use super::product::read_source;

/// The name in requests for objects that do not exist.
pub(super) const ABSENT: &str = "absent";

#[derive(Debug, Clone, Default)]
pub(super) struct Row {
    pub(super) section: String,
    /// Who is let in.
    pub(super) audience: String,
    /// The statuses that the audience may get, separated by `|`.
    pub(super) statuses: String,
    pub(super) succeeds_once: bool,
    pub(super) method: String,
    pub(super) target: String,
    pub(super) headers: BTreeMap<String, String>,
    pub(super) body: String,
}

/// Who may use a resource of the Kubernetes API.
pub(super) struct ResourceRow {
    readers: String,
    writers: String,
}

pub(super) struct Table {
    pub(super) rows: Vec<Row>,
    /// By `PLURAL[/SUBRESOURCE]`.
    pub(super) resources: BTreeMap<String, ResourceRow>,
}

impl Row {
    pub(super) fn new(method: &str, target: &str) -> Self {
        Self { method: method.into(), target: target.into(), ..Self::default() }
    }

    fn parse(section: &str, line: &str) -> Self {
        let mut words = line.split_whitespace().peekable();
        let mut next = || words.next().unwrap_or_else(|| panic!("too few columns: {line}"));
        let audience = next().to_owned();
        let statuses = next();
        let succeeds_once = statuses.ends_with('!');
        let statuses = statuses.trim_end_matches('!').to_owned();
        let request = match section {
            "grpc" | "agent" => Self::new("POST", &format!("/muster.v1.{}", next())),
            "tunnel" => Self::default(),
            _ => Self::new(next(), next()),
        };

        let mut headers = BTreeMap::new();
        while let Some(header) = words.next_if(|word| word.starts_with('@')) {
            let (name, value) = header[1..].split_once('=').expect("a header is @NAME=VALUE");
            headers.insert(name.to_owned(), value.to_owned());
        }
        let body = words.collect::<Vec<_>>().join(" ");
        Self {
            section: section.into(),
            audience,
            statuses,
            succeeds_once,
            headers,
            body,
            ..request
        }
    }

    pub(super) fn substitute(&mut self, placeholder: &str, value: &str) {
        for text in [&mut self.target, &mut self.body].into_iter().chain(self.headers.values_mut())
        {
            *text = text.replace(placeholder, value);
        }
    }

    pub(super) fn path(&self) -> &str {
        self.target.split('?').next().unwrap_or_default()
    }
}

impl Table {
    pub(super) fn read() -> Self {
        let text = read_source("tests/cluster/trust/routes/table.txt");
        let mut table = Self { rows: Vec::new(), resources: BTreeMap::new() };
        let mut section = "";
        for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            if line.starts_with('[') {
                section = line.trim_matches(['[', ']']);
            } else if section == "resources" {
                let words: Vec<&str> = line.split_whitespace().collect();
                for name in &words[2..] {
                    let row = ResourceRow { readers: words[0].into(), writers: words[1].into() };
                    table.resources.insert((*name).to_owned(), row);
                }
            } else {
                table.rows.push(Row::parse(section, line));
            }
        }
        table
    }
}

impl ResourceRow {
    /// Returns a request for each verb of `resource`, an entry of the discovery document at `root`.
    /// None of them changes anything.
    pub(super) fn requests(&self, root: &str, resource: &Value) -> Vec<Row> {
        let name = resource["name"].as_str().expect("a name");
        let (plural, subresource) = name.split_at(name.find('/').unwrap_or(name.len()));
        let is_namespaced = resource["namespaced"] == true;
        let scope = if is_namespaced { "/namespaces/team" } else { "" };
        let collection = format!("{root}{scope}/{plural}");
        let object = format!("{collection}/{ABSENT}{subresource}");
        let row = |audience: &str, statuses: &str, method: &str, target: &str| Row {
            section: "api".into(),
            audience: audience.into(),
            statuses: statuses.into(),
            body: if method.starts_with('P') { "{}".into() } else { String::new() },
            ..Row::new(method, target)
        };
        let read = |statuses, target: &str| row(&self.readers, statuses, "GET", target);
        let write = |statuses, method, target: &str| row(&self.writers, statuses, method, target);

        let mut rows = Vec::new();
        for verb in resource["verbs"].as_array().expect("a list") {
            let mut request = match verb.as_str().expect("a verb") {
                "get" if subresource == "/portforward" => read("101", &object),
                "get" => read("404", &object),
                "list" => read("200", &collection),
                "watch" => read("200", &format!("{collection}?watch=true")),
                "create" if subresource.is_empty() => write("201|400|422", "POST", &collection),
                "create" => write("400|404", "POST", &object),
                "update" => write("400|404", "PUT", &object),
                "patch" => write("404", "PATCH", &object),
                "delete" => write("404", "DELETE", &object),
                "deletecollection" => {
                    write("200", "DELETE", &format!("{collection}?labelSelector={ABSENT}"))
                }
                other => panic!("the table has no request for the verb {other} of {name}"),
            };
            if ["/exec", "/attach", "/portforward"].contains(&subresource) {
                request.target += "?command=true&stdout=true&ports=80";
                request.headers = websocket_headers();
            }
            rows.push(request);

            if verb == "list" && is_namespaced {
                let audience = if self.readers == "viewer" { "cluster-viewer" } else { "admin" };
                rows.push(row(audience, "200", "GET", &format!("{root}/{plural}")));
            }
        }
        rows
    }
}

fn websocket_headers() -> BTreeMap<String, String> {
    let headers = [
        ("connection", "upgrade"),
        ("upgrade", "websocket"),
        ("sec-websocket-version", "13"),
        ("sec-websocket-key", "AAAAAAAAAAAAAAAAAAAAAA=="),
        ("sec-websocket-protocol", "v5.channel.k8s.io,SPDY/3.1+portforward.k8s.io"),
    ];
    headers.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
}
