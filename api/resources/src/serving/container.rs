//! Edits the containers of a component's pod, which are JSON values.
//!
//! Everything here accepts values of any type, because admission renders a pod before it is known
//! that the runtime's manifest is valid.

use muster_model::Quantity;
use serde_json::{Value, json};

use crate::parse::cursor::{JsonCursor, items};
use crate::pods::merge::merge;
use crate::schema::quantity;

/// What KServe requests for a container, and limits it to, unless the manifest says otherwise.
const DEFAULT_RESOURCES: [(&str, &str); 2] = [("cpu", "1"), ("memory", "2Gi")];

/// Merges a user's container over a runtime's. The user's arguments follow the runtime's.
pub(super) fn overlay(base: &mut Value, user: &Value) {
    let args = [items(&base["args"]), items(&user["args"])].concat();
    // A variable or a probe has one source, so each is replaced as a whole.
    for variable in base.get_mut("env").and_then(Value::as_array_mut).into_iter().flatten() {
        if let Some(own) = items(&user["env"]).iter().find(|own| own["name"] == variable["name"]) {
            variable.clone_from(own);
        }
    }

    for field in ["livenessProbe", "readinessProbe", "startupProbe", "ports"] {
        if !user[field].is_null() && user[field] != json!([]) {
            merge(base, &json!({field: null}));
        }
    }

    // The runtime's request must not exceed the user's limit, nor its limit undercut the user's
    // request.
    for (given, other) in [("limits", "requests"), ("requests", "limits")] {
        for (name, amount) in JsonCursor::root(&user["resources"][given]).entries() {
            let amount = amount.value();
            let old = &base["resources"][other][name];
            let conflicts = match (amount.and_then(read_quantity), read_quantity(old)) {
                (Some(amount), Some(old)) if given == "limits" => old > amount,
                (Some(amount), Some(old)) => old < amount,
                _ => false,
            };
            if conflicts || name.contains('/') {
                merge(base, &json!({"resources": {other: {name: null}}}));
            }
        }
    }

    merge(base, user);
    if !args.is_empty() {
        merge(base, &json!({"args": args}));
    }
}

fn read_quantity(value: &Value) -> Option<Quantity> {
    quantity(value).ok()
}

/// Adds KServe's default requests and limits, except where they would contradict the given ones.
pub(super) fn add_default_resources(container: &mut Value, has_limits: bool) {
    for (name, default) in DEFAULT_RESOURCES {
        let default = Value::from(default);
        let [request, limit] =
            ["requests", "limits"].map(|kind| read_quantity(&container["resources"][kind][name]));
        let amount = read_quantity(&default);
        // Without a request, the limit counts as one.
        if request.is_none() && (limit.is_none() || limit > amount) {
            merge(container, &json!({"resources": {"requests": {name: default}}}));
        }
        if has_limits && limit.is_none() && request <= amount {
            merge(container, &json!({"resources": {"limits": {name: default}}}));
        }
    }
}

/// Points the probes that name no port to the server's, as KServe does.
pub(super) fn default_probe_ports(container: &mut Value, port: u16) {
    for probe in ["livenessProbe", "readinessProbe", "startupProbe"] {
        for handler in ["httpGet", "tcpSocket", "grpc"] {
            let given = &container[probe][handler];
            if given.is_object() && (given["port"].is_null() || given["port"] == 0) {
                container[probe][handler]["port"] = port.into();
            }
        }
    }
}

/// Returns the value of the last `--name=VALUE` or `--name VALUE` in the command or the arguments.
pub(super) fn option<'c>(container: &'c Value, name: &str) -> Option<&'c str> {
    let words = items(&container["command"]).iter().chain(items(&container["args"]));
    let words: Vec<&str> = words.filter_map(Value::as_str).collect();
    words.iter().enumerate().rev().find_map(|(index, word)| match word.strip_prefix(name)? {
        "" => words.get(index + 1).copied(),
        rest => rest.strip_prefix('='),
    })
}

/// Appends arguments.
pub(super) fn append_args(container: &mut Value, more: impl IntoIterator<Item = String>) {
    let mut args = items(&container["args"]).to_vec();
    args.extend(more.into_iter().map(Value::from));
    merge(container, &json!({"args": args}));
}

/// Returns the literal value of an environment variable.
pub(super) fn variable<'c>(container: &'c Value, name: &str) -> Option<&'c str> {
    let found = items(&container["env"]).iter().rfind(|variable| variable["name"] == name)?;
    found["value"].as_str()
}

/// Sets an environment variable unless the container has it.
pub(super) fn default_variable(container: &mut Value, name: &str, value: &str) {
    if items(&container["env"]).iter().all(|variable| variable["name"] != name) {
        merge(container, &json!({"env": [{"name": name, "value": value}]}));
    }
}

/// Rewrites every string in a value.
pub(super) fn rewrite_texts(value: &mut Value, rewrite: &dyn Fn(&str) -> String) {
    match value {
        Value::String(text) => *text = rewrite(text),
        Value::Array(items) => items.iter_mut().for_each(|item| rewrite_texts(item, rewrite)),
        Value::Object(fields) => fields.values_mut().for_each(|item| rewrite_texts(item, rewrite)),
        _ => {}
    }
}

/// Replaces the Go templates that runtimes use: `{{.Name}}`, `{{.Namespace}}`, `{{.Labels.KEY}}`
/// and `{{.Annotations.KEY}}`, also with `index`. Others stay, such as a model's chat template.
pub(super) fn expand(text: &str, metadata: &Value) -> String {
    let mut expanded = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("{{")
        && let Some((expression, after)) = after.split_once("}}")
    {
        expanded.push_str(before);
        match look_up(expression, metadata) {
            Some(value) => expanded.push_str(value.as_str().unwrap_or_default()),
            None => expanded.extend(["{{", expression, "}}"]),
        }
        rest = after;
    }
    expanded + rest
}

fn look_up<'m>(expression: &str, metadata: &'m Value) -> Option<&'m Value> {
    let words: Vec<&str> = expression.split_whitespace().take(4).collect();
    let (map, key) = match words[..] {
        [".Name"] => return Some(&metadata["name"]),
        [".Namespace"] => return Some(&metadata["namespace"]),
        ["index", map, key] => (map.strip_prefix('.')?, key.trim_matches('"')),
        [path] => path.strip_prefix('.')?.split_once('.')?,
        _ => return None,
    };
    match map {
        "Labels" => Some(&metadata["labels"][key]),
        "Annotations" => Some(&metadata["annotations"][key]),
        _ => None,
    }
}

/// Returns an image with another tag, unless it has a digest.
pub(super) fn with_tag(image: &str, tag: &str) -> String {
    if image.contains('@') {
        return image.to_owned();
    }
    let untagged = image.rsplit_once(':').filter(|(_, old)| !old.contains('/'));
    format!("{}:{tag}", untagged.map_or(image, |(repository, _)| repository))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn known_templates_are_expanded_and_others_stay() {
        let metadata = json!({"name": "iris", "labels": {"a": "1"}, "annotations": {"x/y": "2"}});
        for (text, expected) in [
            ("--name={{.Name}}-{{ .Labels.a }}", "--name=iris-1"),
            ("{{index .Annotations \"x/y\"}}{{.Labels.none}}", "2"),
            ("{{ messages[0] }} {{.Name", "{{ messages[0] }} {{.Name"),
        ] {
            assert_eq!(expand(text, &metadata), expected);
        }
    }

    #[test]
    fn a_version_replaces_the_tag_and_nothing_else() {
        assert_eq!(with_tag("host:5000/a", "2"), "host:5000/a:2");
        assert_eq!(with_tag("host:5000/a:1", "2"), "host:5000/a:2");
        assert_eq!(with_tag("a@sha256:0", "2"), "a@sha256:0");
    }

    #[test]
    fn default_resources_never_contradict_the_given_ones() {
        let mut container =
            json!({"resources": {"limits": {"cpu": 0.5}, "requests": {"memory": "4Gi"}}});
        let given = container.clone();
        add_default_resources(&mut container, true);
        assert_eq!(container, given);
        let mut container = json!({"resources": {"limits": {"cpu": 4}}});
        add_default_resources(&mut container, true);
        let expected = json!({
            "requests": {"cpu": "1", "memory": "2Gi"},
            "limits": {"cpu": 4, "memory": "2Gi"},
        });
        assert_eq!(container["resources"], expected);
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn text_without_a_known_template_is_unchanged(text in "[{}. aé\"]{0,24}") {
            prop_assert_eq!(expand(&text, &json!({})), text);
        }
    }
}
