//! `darts`: the trial itself searches for the architecture. It receives the settings and operations
//! as text.

use crate::description::{Architecture, Description, Kind, Operation, Setting};
use crate::history::Suggestion;
use crate::problem::{Place, Problem};
use crate::settings::Settings;

/// All settings with their default values, formatted as Katib formats them.
const DEFAULT_SETTINGS: [(&str, &str); 14] = [
    ("num_epochs", "50"),
    ("w_lr", "0.025"),
    ("w_lr_min", "0.001"),
    ("w_momentum", "0.9"),
    ("w_weight_decay", "0.0003"),
    ("w_grad_clip", "5.0"),
    ("alpha_lr", "0.0003"),
    ("alpha_weight_decay", "0.001"),
    ("batch_size", "128"),
    ("num_workers", "4"),
    ("init_channels", "16"),
    ("print_step", "50"),
    ("num_nodes", "4"),
    ("stem_multiplier", "3"),
];

/// The parameters that every trial receives.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Darts {
    settings: String,
    operations: String,
    layers: String,
}

impl Darts {
    pub(crate) fn new(
        description: &Description,
        settings: &mut Settings<'_>,
        problems: &mut Vec<Problem>,
    ) -> Self {
        for name in ["w_lr", "w_lr_min", "alpha_lr", "w_weight_decay", "alpha_weight_decay"] {
            check_non_negative(name, settings);
        }
        for name in ["w_momentum", "w_grad_clip"] {
            check_non_negative(name, settings);
        }

        settings.integer("num_epochs", 1, "num_epochs should be greater than zero");
        settings.integer("num_workers", 0, "num_workers should be greater than or equal to zero");
        if settings.text("batch_size") != Some("None") {
            settings.integer("batch_size", 1, "batch_size should be greater than or equal to one");
        }

        for name in ["init_channels", "print_step", "num_nodes", "stem_multiplier"] {
            let message = format!("{name} should be greater than or equal to one");
            settings.integer(name, 1, &message);
        }

        // The trial's program may support additional settings.
        settings.accept_all();
        let architecture = description.architecture.clone().unwrap_or_default();
        check("darts", &architecture, problems);
        if !architecture.input_sizes.is_empty() || !architecture.output_sizes.is_empty() {
            settings.warn(Place::Graph, "inputSizes and outputSizes have no effect with darts");
        }

        let is_partly_used = |operation: &Operation| {
            let used = usize::from(operation.kind != "skip_connection");
            operation.parameters.len() > used
                || operation.parameters.iter().any(|sizes| sizes.list.is_empty())
        };

        if architecture.operations.iter().any(is_partly_used) {
            let text =
                "darts uses only the list of each operation's first parameter, as its filter sizes";
            settings.warn(Place::Operations, text);
        }

        Self {
            settings: settings_text(&description.settings),
            operations: operations_text(&architecture),
            layers: architecture.layers.to_string(),
        }
    }

    pub(crate) fn suggestion(&self) -> Suggestion {
        let texts = [
            ("algorithm-settings", &self.settings),
            ("search-space", &self.operations),
            ("num-layers", &self.layers),
        ];
        Suggestion::new(texts.map(|(name, text)| (name.to_owned(), text.clone())).into())
    }
}

fn check_non_negative<'a>(name: &'a str, settings: &mut Settings<'a>) {
    let message = format!("{name} should be greater than or equal to zero");
    settings.float(name, |value| value >= 0.0, &message);
}

/// Formats the settings as JSON with single quotes, so that it can be embedded in a JSON string.
/// Values that the user set are written as strings.
fn settings_text(given: &[Setting]) -> String {
    let text = |value: &str| if value == "None" { "null".to_owned() } else { format!("'{value}'") };
    let value = |name: &str| {
        given.iter().rev().find(|setting| setting.name == name).map(|setting| text(&setting.value))
    };
    let defaults = DEFAULT_SETTINGS
        .iter()
        .map(|(name, default)| (*name, value(name).unwrap_or((*default).to_owned())));
    let mut entries: Vec<(&str, String)> = defaults.collect();
    for setting in given {
        if entries.iter().all(|(name, _)| *name != setting.name) {
            entries.push((&setting.name, value(&setting.name).unwrap_or_default()));
        }
    }
    let entries: Vec<String> =
        entries.iter().map(|(name, value)| format!("'{name}': {value}")).collect();
    format!("{{{}}}", entries.join(", "))
}

fn operations_text(architecture: &Architecture) -> String {
    let mut names = Vec::new();
    for operation in &architecture.operations {
        if operation.kind == "skip_connection" {
            names.push("'skip_connection'".to_owned());
            continue;
        }
        let sizes = operation.parameters.first().into_iter().flat_map(|sizes| &sizes.list);
        names.extend(sizes.map(|size| format!("'{}_{size}x{size}'", operation.kind)));
    }
    format!("[{}]", names.join(", "))
}

/// Reports every problem with the operations.
pub(crate) fn check(algorithm: &str, architecture: &Architecture, problems: &mut Vec<Problem>) {
    let mut report = |text: String| problems.push(Problem::new(Place::Operations, text));
    if architecture.operations.is_empty() {
        report(format!("{algorithm} needs nasConfig with at least one operation"));
    }

    for (index, operation) in architecture.operations.iter().enumerate() {
        let location = format!("{} (number {})", operation.kind, index + 1);
        if operation.kind.is_empty() {
            report(format!("Missing operationType in Operation:\n{location}"));
        }

        if operation.parameters.is_empty()
            && (algorithm, &*operation.kind) != ("darts", "skip_connection")
        {
            report(format!("Missing ParameterConfigs in Operation:\n{location}"));
        }

        for parameter in &operation.parameters {
            let location = format!("{} of {location}", parameter.name);
            let is_list = matches!(parameter.kind, Kind::Discrete | Kind::Categorical);
            if parameter.name.is_empty() {
                report(format!("Missing Name in ParameterConfig:\n{location}"));
            }
            if is_list && parameter.list.is_empty() {
                report(format!("Missing List in ParameterConfig.feasibleSpace:\n{location}"));
            }

            if !is_list && parameter.min.is_empty() && parameter.max.is_empty() {
                report(format!(
                    "Missing Max and Min in ParameterConfig.feasibleSpace:\n{location}"
                ));
            }

            let step = parameter.step.parse::<f64>();
            if parameter.kind == Kind::Double && !step.is_ok_and(|step| step > 0.0) {
                report(format!(
                    "Step parameter should be > 0 in ParameterConfig.feasibleSpace:\n{location}"
                ));
            }
        }
    }
}
