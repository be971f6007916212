//! Probes of a container.

use muster_model::{Check, Millis, PortSpec, Probe, ProbeKind, Probes};

use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::parse::syntax::{PORT_NAME, is_port_name};

const FIELDS: [(&str, ProbeKind); 3] = [
    ("startupProbe", ProbeKind::Startup),
    ("readinessProbe", ProbeKind::Readiness),
    ("livenessProbe", ProbeKind::Liveness),
];

/// The fields that select a probe's handler.
const HANDLERS: [&str; 4] = ["exec", "httpGet", "tcpSocket", "grpc"];

/// The warning for HTTPS probes.
const HTTPS_WARNING: &str = "the probe succeeds as soon as the port accepts connections";

/// Reads the probes of a container with these ports.
pub(super) fn read(
    container: &JsonCursor<'_>,
    ports: &[PortSpec],
    findings: &mut Findings,
) -> Probes {
    let mut probes = Probes::default();
    for (field, kind) in FIELDS {
        let node = container.field(field);
        let read = node.is_set().then(|| probe(&node, kind, ports, findings)).flatten();
        match kind {
            ProbeKind::Startup => probes.startup = read,
            ProbeKind::Readiness => probes.readiness = read,
            ProbeKind::Liveness => probes.liveness = read,
        }
    }
    probes
}

/// Rejects probes on an init container, which simply runs to completion.
pub(super) fn forbid(init: &JsonCursor<'_>, findings: &mut Findings) {
    for (field, _) in FIELDS {
        let node = init.field(field);
        if node.is_set() {
            findings.forbidden(node.path(), "may not be set for init containers");
        }
    }
}

/// Reads one probe. Returns `None` if its handler is invalid.
fn probe(
    node: &JsonCursor<'_>,
    kind: ProbeKind,
    ports: &[PortSpec],
    findings: &mut Findings,
) -> Option<Probe> {
    let check = check(node, ports, findings);
    // An API server treats 0 as unset.
    let mut number = |field: &str, default: i64| {
        let field = node.field(field);
        let given = field.int().unwrap_or_default();
        if given < 0 {
            findings.invalid(field.path(), given, "must be greater than or equal to 0");
        }
        u32::try_from(if given == 0 { default } else { given }).unwrap_or_default()
    };

    let seconds = |number: u32| Millis::from_secs(u64::from(number));
    let initial_delay = seconds(number("initialDelaySeconds", 0));
    let timeout = seconds(number("timeoutSeconds", 1));
    let period = seconds(number("periodSeconds", 10));
    let success_threshold = number("successThreshold", 1);
    let failure_threshold = number("failureThreshold", 3);
    if kind != ProbeKind::Readiness && success_threshold > 1 {
        let field = node.field("successThreshold");
        findings.invalid(field.path(), success_threshold, "must be 1");
    }

    let grace = node.field("terminationGracePeriodSeconds");
    let termination_grace = grace.int().and_then(|given| match u64::try_from(given) {
        _ if kind == ProbeKind::Readiness => {
            findings.invalid(grace.path(), given, "must not be set for readinessProbes");
            None
        }
        Ok(seconds @ 1..) => Some(Millis::from_secs(seconds)),
        _ => {
            findings.invalid(grace.path(), given, "must be greater than 0");
            None
        }
    });

    Some(Probe {
        check: check?,
        initial_delay,
        period,
        timeout,
        success_threshold,
        failure_threshold,
        termination_grace,
    })
}

fn check(node: &JsonCursor<'_>, ports: &[PortSpec], findings: &mut Findings) -> Option<Check> {
    let mut handlers = HANDLERS.into_iter().filter(|handler| node.field(handler).is_set());
    let Some(kind) = handlers.next() else {
        findings
            .required(node.path(), "must specify a handler type: exec, httpGet, tcpSocket or grpc");
        return None;
    };

    for second in handlers {
        findings.forbidden(node.field(second).path(), "may not specify more than 1 handler type");
    }

    let handler = node.field(kind);
    if kind == "exec" {
        let command = handler.field("command").texts();
        if command.is_empty() {
            findings.required(handler.field("command").path(), "name the command");
            return None;
        }
        return Some(Check::Exec { command });
    }

    let port = port(&handler.field("port"), ports, findings);
    let host = handler.field("host").nonempty().map(str::to_owned);
    match kind {
        "httpGet" => {
            let headers = headers(&handler.field("httpHeaders"), findings);
            let scheme = handler.field("scheme");
            match scheme.nonempty().unwrap_or("HTTP") {
                "HTTP" => {}
                "HTTPS" => {
                    findings.note(scheme.path(), HTTPS_WARNING);
                    return Some(Check::Tcp { host, port: port? });
                }
                other => findings.not_supported(scheme.path(), other, &["HTTP", "HTTPS"]),
            }
            let path = handler.field("path").nonempty().unwrap_or_default().trim_start_matches('/');
            Some(Check::Http { host, port: port?, path: format!("/{path}"), headers })
        }
        "grpc" => {
            let service = handler.field("service").text().unwrap_or_default().to_owned();
            Some(Check::Grpc { port: port?, service })
        }
        _ => Some(Check::Tcp { host, port: port? }),
    }
}

/// A port by its number or by its name in the container.
fn port(node: &JsonCursor<'_>, ports: &[PortSpec], findings: &mut Findings) -> Option<u16> {
    if let Some(name) = node.text() {
        if !is_port_name(name) {
            findings.invalid(node.path(), name, PORT_NAME);
            return None;
        }
        let known = ports.iter().find(|port| port.name == name);
        if known.is_none() {
            findings.invalid(node.path(), name, "the container has no port of that name");
        }
        return known.map(|port| port.port);
    }
    match node.int() {
        Some(number) => {
            let port = u16::try_from(number).ok().filter(|port| *port > 0);
            if port.is_none() {
                findings.invalid(node.path(), number, "a port is between 1 and 65535");
            }
            port
        }
        None => {
            if !node.is_set() {
                findings.required(node.path(), "name the port");
            }
            None
        }
    }
}

fn headers(list: &JsonCursor<'_>, findings: &mut Findings) -> Vec<(String, String)> {
    let mut headers = Vec::new();
    for header in list.items() {
        let name = header.field("name");
        let value = header.field("value");
        let text = name.text().unwrap_or_default();
        let is_valid = |c: char| c.is_ascii_alphanumeric() || c == '-';
        if text.is_empty() || !text.chars().all(is_valid) {
            findings.invalid(name.path(), text, "use letters, digits or '-'");
        }
        let value_text = value.text().unwrap_or_default();
        if value_text.contains(['\r', '\n']) {
            findings.invalid(value.path(), value_text, "must be one line");
        }
        headers.push((text.to_owned(), value_text.to_owned()));
    }
    headers
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{admitted, job, warnings, with};

    #[test]
    fn what_is_not_set_has_the_defaults_of_kubernetes() {
        let manifest = with(
            job(),
            &[
                (
                    "C.readinessProbe",
                    json!({"httpGet": {"port": "pytorchjob-port", "path": "healthz"}}),
                ),
                ("C.livenessProbe", json!({"grpc": {"port": 9}, "periodSeconds": 5})),
                ("C.startupProbe", json!({"httpGet": {"port": 8, "scheme": "HTTPS"}})),
            ],
        );

        let probe = |check, period| Probe {
            check,
            initial_delay: Millis(0),
            period: Millis::from_secs(period),
            timeout: Millis::from_secs(1),
            success_threshold: 1,
            failure_threshold: 3,
            termination_grace: None,
        };

        let path = "/healthz".to_owned();
        let web = Check::Http { host: None, port: 23_456, path, headers: Vec::new() };
        let expected = Probes {
            startup: Some(probe(Check::Tcp { host: None, port: 8 }, 10)),
            readiness: Some(probe(web, 10)),
            liveness: Some(probe(Check::Grpc { port: 9, service: String::new() }, 5)),
        };

        let gang = admitted(&manifest).gang;
        let probes = gang.roles.iter().map(|role| &role.pod.main_container().probes);
        assert_eq!(probes.filter(|probes| **probes == expected).count(), 1);
        assert!(warnings(&manifest).iter().any(|warning| warning.contains(HTTPS_WARNING)));
    }
}
