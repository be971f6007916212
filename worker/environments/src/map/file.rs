//! Parses the image map file. The parser reports every mistake with its position. Unknown keys are
//! mistakes too, because a rule that silently ignores a setting is worse than no rule.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use thiserror::Error;

use super::node::{Key, Position, Value, YamlNode};
use super::suggest::nearest;
use super::{Origin, Outcome, PythonTemplate, Rule, Template};
use crate::pattern::ImagePattern;
use crate::requirement::{self, Requirement};
use crate::version::PythonConstraint;

const RULE_KEYS: [&str; 9] = [
    "name",
    "image",
    "python",
    "imagePython",
    "packages",
    "gpuPackages",
    "variables",
    "check",
    "host",
];

/// An error from loading an image map.
#[derive(Debug, Error)]
pub enum Error {
    /// The file cannot be read.
    #[error("the image map {} cannot be read: {source}", path.display())]
    Read { path: PathBuf, source: std::io::Error },
    /// The file's contents are invalid.
    #[error(transparent)]
    Mistakes(#[from] Mistakes),
}

/// All mistakes in a file, in file order.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub struct Mistakes {
    pub file: String,
    /// Never empty.
    pub mistakes: Vec<Mistake>,
}

/// One mistake in a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mistake {
    pub position: Position,
    /// The path of the value, such as `rules[2].packages[0]`.
    pub path: String,
    pub problem: String,
}

impl fmt::Display for Mistakes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, mistake) in self.mistakes.iter().enumerate() {
            let line_break = if index > 0 { "\n" } else { "" };
            write!(f, "{line_break}{}:{}: ", self.file, mistake.position)?;
            if !mistake.path.is_empty() {
                write!(f, "{}: ", mistake.path)?;
            }
            f.write_str(&mistake.problem)?;
        }
        Ok(())
    }
}

pub(super) fn parse(text: &str, origin: Origin) -> Result<Vec<Rule>, Vec<Mistake>> {
    let mut reader = Reader { origin, mistakes: Vec::new(), names: BTreeMap::new() };
    let rules = match YamlNode::parse(text) {
        Ok(root) => reader.document(&root),
        Err((position, problem)) => {
            reader.report(position, "", problem);
            Vec::new()
        }
    };
    if reader.mistakes.is_empty() {
        Ok(rules)
    } else {
        reader.mistakes.sort_by_key(|mistake| mistake.position);
        Err(reader.mistakes)
    }
}

struct Reader {
    origin: Origin,
    mistakes: Vec<Mistake>,
    /// The line of each rule name.
    names: BTreeMap<String, u64>,
}

/// The entries of a rule by key. The YAML parser rejects duplicate keys.
type Fields<'a> = BTreeMap<&'a str, &'a YamlNode>;

impl Reader {
    fn report(&mut self, position: Position, path: &str, problem: impl Into<String>) {
        self.mistakes.push(Mistake { position, path: path.to_owned(), problem: problem.into() });
    }

    fn document(&mut self, root: &YamlNode) -> Vec<Rule> {
        let entries = match &root.value {
            Value::Map(entries) => entries,
            // An empty file, or only comments: no rules.
            Value::Null => return Vec::new(),
            _ => {
                let problem =
                    format!("the file must be a mapping with rules:, not {}", root.kind());
                self.report(root.position, "", problem);
                return Vec::new();
            }
        };
        let fields = self.fields(entries, "", &["rules"]);
        let Some(rules) = fields.get("rules") else {
            return Vec::new();
        };
        let mut parsed = Vec::new();
        for (index, node) in self.list(rules, "rules").iter().enumerate() {
            let path = format!("rules[{index}]");
            match &node.value {
                Value::Map(entries) => parsed.extend(self.rule(node.position, entries, &path)),
                _ => {
                    let problem = format!("a rule must be a mapping, not {}", node.kind());
                    self.report(node.position, &path, problem);
                }
            }
        }
        parsed
    }

    fn rule(
        &mut self,
        position: Position,
        entries: &[(Key, YamlNode)],
        path: &str,
    ) -> Option<Rule> {
        let before = self.mistakes.len();
        let fields = self.fields(entries, path, &RULE_KEYS);
        let path_of = |key: &str| format!("{path}.{key}");
        let name = fields.get("name").and_then(|n| self.name(n, &path_of("name")));
        let patterns = fields
            .get("image")
            .map(|node| self.patterns(node, &path_of("image")))
            .unwrap_or_default();
        if !fields.contains_key("name") && !fields.contains_key("image") {
            let problem = "a rule needs image: (a pattern, or a list of them) or name:";
            self.report(position, path, problem);
        }

        let variables = fields
            .get("variables")
            .map(|node| self.variables(node, &path_of("variables")))
            .unwrap_or_default();

        let host = fields.get("host").is_some_and(|node| self.boolean(node, &path_of("host")));
        let outcome = if host {
            for key in ["python", "imagePython", "packages", "gpuPackages", "check"] {
                if let Some(node) = fields.get(key) {
                    let problem =
                        "host: true means that no environment is made; remove one of the two";
                    self.report(node.position, &path_of(key), problem);
                }
            }
            Outcome::Host
        } else {
            if !["packages", "gpuPackages", "python"].iter().any(|k| fields.contains_key(k)) {
                let problem = "the rule does not say what the image becomes: write packages: (a \
                               list, [] for plain Python), python: or host: true";
                self.report(position, path, problem);
            }
            Outcome::Environment(self.template(&fields, path, &patterns))
        };

        let origin = match &self.origin {
            Origin::BuiltIn => Origin::BuiltIn,
            Origin::File { name, .. } => Origin::File { name: name.clone(), line: position.line },
        };
        (self.mistakes.len() == before).then_some(Rule {
            name,
            origin,
            patterns,
            outcome,
            variables,
        })
    }

    fn template(&mut self, fields: &Fields<'_>, path: &str, patterns: &[ImagePattern]) -> Template {
        let captured: Vec<&str> = patterns.iter().flat_map(|p| p.captured()).collect();
        let mut packages = |key: &str| {
            let node = fields.get(key)?;
            Some(self.packages(node, &format!("{path}.{key}"), &captured))
        };
        let default_packages = packages("packages");
        let gpu_packages = packages("gpuPackages");
        let [python, image_python] = ["python", "imagePython"]
            .map(|key| self.python(fields.get(key)?, &format!("{path}.{key}"), &captured));
        let check = match fields.get("check") {
            Some(node) => self.modules(node, &format!("{path}.check")),
            None => Vec::new(),
        };
        let packages = default_packages.unwrap_or_default();
        Template { python, image_python, packages, gpu_packages, check }
    }

    fn name(&mut self, node: &YamlNode, path: &str) -> Option<String> {
        let name = self.scalar(node, path)?.to_owned();
        let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "-.".contains(c);
        if name.is_empty() || !name.chars().all(is_allowed) {
            let problem = "a name is lower-case letters, digits, dashes and dots";
            self.report(node.position, path, problem);
            return None;
        }
        if name == "host" || name == "none" {
            let problem =
                format!("{name:?} has a meaning of its own as an environment; choose another name");
            self.report(node.position, path, problem);
            return None;
        }
        if let Some(line) = self.names.insert(name.clone(), node.position.line) {
            let problem = format!("the name {name:?} is already used in line {line}");
            self.report(node.position, path, problem);
        }
        Some(name)
    }

    fn patterns(&mut self, node: &YamlNode, path: &str) -> Vec<ImagePattern> {
        let mut patterns = Vec::new();
        for (item, path) in one_or_many(node, path) {
            let Some(text) = self.scalar(item, &path).map(str::to_owned) else {
                continue;
            };
            match ImagePattern::parse(&text) {
                Ok(pattern) => patterns.push(pattern),
                Err(error) => self.report(item.position, &path, error.to_string()),
            }
        }
        if patterns.is_empty() && matches!(node.value, Value::List(_) | Value::Null) {
            self.report(node.position, path, "at least one pattern is needed");
        }
        patterns
    }

    fn packages(&mut self, node: &YamlNode, path: &str, captured: &[&str]) -> Vec<Requirement> {
        let mut packages = Vec::new();
        for (index, item) in self.list(node, path).iter().enumerate() {
            let path = format!("{path}[{index}]");
            let Some(text) = self.scalar(item, &path).map(str::to_owned) else {
                continue;
            };
            match Requirement::parse_template(&text) {
                Ok(requirement) => {
                    for name in requirement.placeholders() {
                        if !captured.contains(&name) {
                            let error = requirement::Error::Placeholder {
                                name: name.to_owned(),
                                text: text.clone(),
                            };
                            self.report(item.position, &path, error.to_string());
                        }
                    }
                    packages.push(requirement);
                }
                Err(error) => self.report(item.position, &path, error.to_string()),
            }
        }
        packages
    }

    fn python(&mut self, node: &YamlNode, path: &str, captured: &[&str]) -> Option<PythonTemplate> {
        let text = self.scalar(node, path)?.to_owned();
        if let Some(name) = text.strip_prefix('{').and_then(|t| t.strip_suffix('}')) {
            if captured.contains(&name) {
                return Some(PythonTemplate::Captured(name.to_owned()));
            }
            let problem = format!("{text} does not appear in any image pattern of this rule");
            self.report(node.position, path, problem);
            return None;
        }
        let constraint = PythonConstraint::parse(&text);
        if constraint.is_none() {
            let problem = format!(
                "{text:?} is not a Python version; write for instance \"3.11\" or \">=3.9,<3.12\""
            );
            self.report(node.position, path, problem);
        }
        constraint.map(PythonTemplate::Constraint)
    }

    fn modules(&mut self, node: &YamlNode, path: &str) -> Vec<String> {
        let mut modules = Vec::new();
        for (item, path) in one_or_many(node, path) {
            let Some(text) = self.scalar(item, &path).map(str::to_owned) else {
                continue;
            };
            let is_identifier = |w: &str| {
                !w.is_empty()
                    && !w.starts_with(|c: char| c.is_ascii_digit())
                    && w.chars().all(|c| c.is_alphanumeric() || c == '_')
            };
            if text.split('.').all(is_identifier) {
                modules.push(text);
            } else {
                let problem =
                    format!("{text:?} is not a module name; write it as in an import statement");
                self.report(item.position, &path, problem);
            }
        }
        modules
    }

    fn variables(&mut self, node: &YamlNode, path: &str) -> BTreeMap<String, String> {
        let Value::Map(entries) = &node.value else {
            let problem =
                format!("variables must be a mapping of names to values, not {}", node.kind());
            self.report(node.position, path, problem);
            return BTreeMap::new();
        };
        let mut variables = BTreeMap::new();
        for (key, value) in entries {
            let path = format!("{path}.{}", key.name);
            if key.name.is_empty() || key.name.contains(['=', '\0']) {
                self.report(key.position, &path, "a variable's name holds no '='");
            }
            if let Some(text) = self.scalar(value, &path).map(str::to_owned) {
                variables.insert(key.name.clone(), text);
            }
        }
        variables
    }

    fn boolean(&mut self, node: &YamlNode, path: &str) -> bool {
        match self.scalar(node, path).map(str::to_owned).as_deref() {
            Some("true") => true,
            Some("false") | None => false,
            Some(other) => {
                self.report(node.position, path, format!("write true or false, not {other:?}"));
                false
            }
        }
    }

    fn scalar<'a>(&mut self, node: &'a YamlNode, path: &str) -> Option<&'a str> {
        if let Value::Scalar(text) = &node.value {
            return Some(text);
        }
        let problem = format!("expected a single value, not {}", node.kind());
        self.report(node.position, path, problem);
        None
    }

    fn list<'a>(&mut self, node: &'a YamlNode, path: &str) -> &'a [YamlNode] {
        match &node.value {
            Value::List(items) => items,
            Value::Null => &[],
            _ => {
                let problem = format!("expected a list, not {}", node.kind());
                self.report(node.position, path, problem);
                &[]
            }
        }
    }

    fn fields<'a>(
        &mut self,
        entries: &'a [(Key, YamlNode)],
        path: &str,
        known: &[&str],
    ) -> Fields<'a> {
        let mut fields = Fields::new();
        for (key, node) in entries {
            if known.contains(&key.name.as_str()) {
                fields.insert(&key.name, node);
                continue;
            }
            let hint = match nearest(&key.name, known.iter().copied()) {
                Some(name) => format!("did you mean {name}?"),
                None => format!("known are {}", known.join(", ")),
            };
            let dot = if path.is_empty() { "" } else { "." };
            let path = format!("{path}{dot}{}", key.name);
            self.report(key.position, &path, format!("unknown key {:?}; {hint}", key.name));
        }
        fields
    }
}

/// Returns the items of a list, or a single value as one item, each with its path.
fn one_or_many<'a>(node: &'a YamlNode, path: &str) -> Vec<(&'a YamlNode, String)> {
    match &node.value {
        Value::List(items) => items
            .iter()
            .enumerate()
            .map(|(index, item)| (item, format!("{path}[{index}]")))
            .collect(),
        _ => vec![(node, path.to_owned())],
    }
}
