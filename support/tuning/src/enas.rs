//! `enas`: a controller network chooses architectures and learns from the trials' results. It is
//! retrained for each suggestion, so its state depends only on the seed and the trials.

use crate::architecture;
use crate::controller::{Controller, ControllerConfig, Example};
use crate::description::{Architecture, Description, Goal, Kind};
use crate::history::{Suggestion, Suggestions, Trial};
use crate::problem::{Place, Problem};
use crate::rng::SeededRng;
use crate::sampling::Batch;
use crate::settings::Settings;
use crate::space::{Space, Values};

/// The names of a trial's parameters.
const ARCHITECTURE_PARAMETER: &str = "architecture";
const CONFIG_PARAMETER: &str = "nn_config";
/// The time budget for the training behind one suggestion, in nanoseconds.
const TRAINING_BUDGET_NANOS: f64 = 2e8;
/// The budget must allow for at least this many examples, or the controller would learn nothing.
const MIN_EXAMPLES: f64 = 16.0;
/// The number of passes over the trials, if the budget allows. With a single pass, the controller
/// needs hundreds of trials to learn anything.
const MAX_EPOCHS: usize = 8;
/// The number of examples per training step.
const BATCH_SIZE: usize = 4;

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Enas {
    architecture: Architecture,
    /// The parameters of each kind of operation. Each combination of their values is an operation
    /// of its own.
    spaces: Vec<Space>,
    config: ControllerConfig,
    /// The learning rate per example and epoch.
    learning_rate: f32,
    /// The number of examples that fit into the time budget.
    max_examples: usize,
}

impl Enas {
    pub(crate) fn new(
        description: &Description,
        settings: &mut Settings<'_>,
        problems: &mut Vec<Problem>,
    ) -> Self {
        let architecture = description.architecture.clone().unwrap_or_default();
        let spaces = check(&architecture, problems);
        let operations = spaces.iter().map(|space| space.size().unwrap_or(u64::MAX));
        let operations = operations.fold(0, u64::saturating_add);
        let hidden = int_setting(settings, "controller_hidden_size", 64);
        let steps = int_setting(settings, "controller_train_steps", 50) as f32;
        int_setting(settings, "controller_log_every_steps", 10);
        settings.ignore("controller_log_every_steps", "the controller writes no log");

        let rate = float_setting(settings, "controller_learning_rate", 5e-5, 1.0);
        let decay = float_setting(settings, "controller_baseline_decay", 0.999, 1.0);
        let config = ControllerConfig {
            layers: architecture.layers as usize,
            operations: operations as usize,
            hidden: hidden as usize,
            temperature: optional_float_setting(settings, "controller_temperature", 5.0)
                .unwrap_or(1.0),
            bound: optional_float_setting(settings, "controller_tanh_const", 2.25),
            entropy_weight: optional_float_setting(settings, "controller_entropy_weight", 1e-5)
                .unwrap_or(0.0),
            // A target of 1 would have an infinite logit.
            skip_target: float_setting(settings, "controller_skip_target", 0.4, 1.0).min(0.999),
            skip_weight: optional_float_setting(settings, "controller_skip_weight", 0.8)
                .unwrap_or(0.0),
            decay: libm::powf(decay, steps),
        };

        let [layers, size] = [f64::from(architecture.layers), hidden as f64];
        // The time to train on one example in nanoseconds, as measured at 2 GHz.
        let time = 18.0 * size * size + 2.0 * size * operations as f64 + 7000.0;
        let time = layers * (time + layers * (5.0 * size + 700.0));
        let max_examples = TRAINING_BUDGET_NANOS / time.max(1.0);
        if max_examples < MIN_EXAMPLES {
            let text = format!(
                "enas would take {:.1} times as long for a suggestion as it may, with {layers} \
                 layers, {operations} operations and a controller_hidden_size of {hidden}: make \
                 one of them smaller",
                MIN_EXAMPLES / max_examples
            );
            problems.push(Problem::new(Place::Algorithm, text));
        }

        Self {
            architecture,
            spaces,
            config,
            learning_rate: rate * steps,
            max_examples: max_examples as usize,
        }
    }

    pub(crate) fn suggest(&self, goal: Goal, trials: &[Trial], batch: Batch) -> Suggestions {
        let Batch { seed, first, count } = batch;
        let mut controller = Controller::new(&self.config, &mut SeededRng::new(seed, u64::MAX));
        let done: Vec<&Trial> =
            trials.iter().filter(|trial| trial.outcome.value().is_some()).collect();
        // If there are too many trials, take an evenly spaced subset that includes the last one.
        let stride = done.len().div_ceil(self.max_examples).max(1);
        let chosen = done.iter().skip(done.len().saturating_sub(1) % stride).step_by(stride);
        let examples: Vec<Example> = chosen.filter_map(|trial| self.example(goal, trial)).collect();
        let epochs = (self.max_examples / examples.len().max(1)).clamp(1, MAX_EPOCHS);
        // Scale the learning rate up for fewer epochs and for the batch size.
        let learning_rate = self.learning_rate * (MAX_EPOCHS * BATCH_SIZE) as f32 / epochs as f32;
        for _ in 0..epochs {
            examples
                .chunks(BATCH_SIZE)
                .for_each(|chunk| controller.train(chunk, learning_rate.min(1.0)));
        }
        let sample =
            |number| self.suggestion(&controller.sample(&mut SeededRng::new(seed, number)));
        let trials = (first..first + count as u64).map(sample).collect();
        Suggestions { trials, is_over: false }
    }

    /// Converts a trial to a training example, if it has a result.
    fn example(&self, goal: Goal, trial: &Trial) -> Option<Example> {
        let value = trial.outcome.value()?;
        let text = trial.assignments.get(ARCHITECTURE_PARAMETER)?;
        let numbers = text.split(|c: char| !c.is_ascii_digit()).filter(|part| !part.is_empty());
        let mut numbers = numbers.map(|number| number.parse().ok());
        let ControllerConfig { layers, operations, .. } = self.config;
        let mut choices = Vec::new();
        for layer in 0..layers {
            for choice in 0..=layer {
                let end = if choice == 0 { operations } else { 2 };
                choices.push(numbers.next()?.filter(|number| *number < end)?);
            }
        }
        // The reward's square must fit into an f32.
        Some((choices, -goal.loss(value).clamp(-1e15, 1e15) as f32))
    }

    fn suggestion(&self, choices: &[usize]) -> Suggestion {
        let mut rest = choices;
        let mut layers: Vec<&[usize]> = Vec::new();
        for len in 1..=self.config.layers {
            let (layer, others) = rest.split_at(len);
            layers.push(layer);
            rest = others;
        }
        let mut operations: Vec<usize> = Vec::new();
        for layer in &layers {
            if !operations.contains(&layer[0]) {
                operations.push(layer[0]);
            }
        }
        let embedding: Vec<String> =
            operations.into_iter().map(|number| self.operation(number)).collect();
        let Architecture { layers: number, input_sizes, output_sizes, .. } = &self.architecture;
        let config = format!(
            "{{'num_layers': {number}, 'input_sizes': {input_sizes:?}, 'output_sizes': \
             {output_sizes:?}, 'embedding': {{{}}}}}",
            embedding.join(", ")
        );
        let assignments =
            [(ARCHITECTURE_PARAMETER, format!("{layers:?}")), (CONFIG_PARAMETER, config)];
        Suggestion::new(assignments.map(|(name, text)| (name.to_owned(), text)).into())
    }

    /// Describes the operation with the given number, in the format of `nn_config`.
    fn operation(&self, number: usize) -> String {
        let mut rest = number as u64;
        let mut operations = self.architecture.operations.iter().zip(&self.spaces);
        let (operation, space) = operations
            .find(|(_, space)| {
                let size = space.size().unwrap_or(u64::MAX);
                let is_match = rest < size;
                rest -= if is_match { 0 } else { size };
                is_match
            })
            .expect("the number is below the sum of all sizes");

        let point = space.cell(rest);
        let parameters = space.axes.iter().zip(&operation.parameters).zip(point);
        let parameters = parameters.map(|((axis, parameter), at)| {
            let value = axis.values.write(at);
            let value = match &axis.values {
                Values::Choices(_) => quoted(&value),
                Values::Numbers(_) if parameter.kind == Kind::Double && !value.contains('.') => {
                    format!("{value}.0")
                }
                Values::Numbers(_) => value,
            };
            format!("{}: {value}", quoted(&axis.name))
        });

        let parameters: Vec<String> = parameters.collect();
        format!(
            "'{number}': {{'opt_id': {number}, 'opt_type': {}, 'opt_params': {{{}}}}}",
            quoted(&operation.kind),
            parameters.join(", ")
        )
    }
}

/// Reports every problem with the search space. Returns the parameter space of each kind of
/// operation.
fn check(architecture: &Architecture, problems: &mut Vec<Problem>) -> Vec<Space> {
    let mut missing = |what: &str, advice: &str| {
        let text = format!("Missing {what} in GraphConfig:\n{advice}");
        problems.push(Problem::new(Place::Graph, text));
    };
    if architecture.input_sizes.is_empty() || architecture.input_sizes.contains(&0) {
        missing("InputSizes", "name the sizes of an input, each above 0, such as 32, 32 and 3");
    }
    if architecture.output_sizes.is_empty() || architecture.output_sizes.contains(&0) {
        missing("OutputSizes", "name the sizes of the output, each above 0, such as 10");
    }
    if architecture.layers == 0 {
        missing("NumLayers", "it must be above 0");
    }
    let before = problems.len();
    architecture::check("enas", architecture, problems);
    let mut spaces = Vec::new();
    if problems.len() == before {
        for operation in &architecture.operations {
            let mut space_problems = Vec::new();
            spaces.push(Space::new(&operation.parameters, &mut space_problems));
            problems.extend(space_problems.into_iter().map(|problem| {
                let text = format!("{} of operation {}", problem.text, operation.kind);
                Problem::new(Place::Operations, text)
            }));
        }
    }
    spaces
}

/// Formats a JSON string with single quotes, which the trial replaces with double quotes.
fn quoted(text: &str) -> String {
    let escaped = text.chars().map(|character| match character {
        '\'' | '"' | '\\' | '\0'..='\x1f' => format!("\\u{:04x}", u32::from(character)),
        _ => character.to_string(),
    });
    format!("'{}'", escaped.collect::<String>())
}

/// Reads a float setting in `(0, max]`.
fn float_setting<'a>(settings: &mut Settings<'a>, name: &'a str, default: f32, max: f32) -> f32 {
    let Some(text) = settings.text(name) else { return default };
    let reason = match text.trim().parse::<f64>() {
        Ok(value) if value > 0.0 && value <= f64::from(max) && value.is_finite() => {
            // Products of several settings must fit into an f32.
            return value.clamp(1e-9, 1e9) as f32;
        }
        Ok(value) => format!("{name}: {value:?} with float type must be in range (0, {max}]"),
        Err(_) => format!("{name} must be float type, not '{text}'"),
    };
    settings.reject(name, &format!("Algorithm Setting {reason}")).unwrap_or(default)
}

/// Reads a positive float setting that may be `None`.
fn optional_float_setting<'a>(
    settings: &mut Settings<'a>,
    name: &'a str,
    default: f32,
) -> Option<f32> {
    if settings.text(name) == Some("None") {
        return None;
    }
    Some(float_setting(settings, name, default, f32::INFINITY))
}

/// Reads a positive integer setting.
fn int_setting<'a>(settings: &mut Settings<'a>, name: &'a str, default: u64) -> u64 {
    let Some(text) = settings.text(name) else { return default };
    let reason = match text.trim().parse::<i64>() {
        Ok(value) if value >= 1 => return value.unsigned_abs(),
        Ok(value) => format!("{name}: {value} with int type must be in range [1, inf)"),
        Err(_) => format!("{name} must be int type, not '{text}'"),
    };
    settings.reject(name, &format!("Algorithm Setting {reason}")).unwrap_or(default)
}
