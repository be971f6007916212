//! The controller of `enas` (Pham et al. 2018): a recurrent network that chooses each layer's
//! operation and its skip connections to earlier layers. It is trained on the trials' results with
//! REINFORCE.

use crate::rng::SeededRng;
use crate::weights::{Weights, add};

/// The size of the search space, and Katib's controller settings.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct ControllerConfig {
    pub(crate) layers: usize,
    pub(crate) operations: usize,
    pub(crate) hidden: usize,
    pub(crate) temperature: f32,
    /// The bound on the absolute value of the logits.
    pub(crate) bound: Option<f32>,
    pub(crate) entropy_weight: f32,
    pub(crate) skip_target: f32,
    pub(crate) skip_weight: f32,
    /// The decay factor of the baseline per result.
    pub(crate) decay: f32,
}

pub(crate) struct Controller<'p> {
    config: &'p ControllerConfig,
    /// The input for layers that have no earlier layer to connect to.
    start: Weights,
    /// The embedding of each operation.
    embedding: Weights,
    cell: Weights,
    operation: Weights,
    /// Attention weights that map an earlier layer's state and the current state to a skip
    /// connection's logit.
    earlier: Weights,
    current: Weights,
    skip: Weights,
    baseline: Option<f32>,
    /// The powers of Adam's two decay rates, for bias correction.
    beta_powers: [f32; 2],
}

/// A training example: an architecture, as the index of each choice, and its reward (higher is
/// better).
pub(crate) type Example = (Vec<usize>, f32);

/// The choices and activations of one layer.
struct Layer {
    operation: usize,
    probabilities: Vec<f32>,
    logits: Vec<f32>,
    /// One entry for each earlier layer.
    skips: Vec<Skip>,
    /// The step that chooses the operation, and the step that takes the operation as input.
    steps: [LstmStep; 2],
}

struct Skip {
    is_chosen: bool,
    logit: f32,
    hidden: Vec<f32>,
}

/// One step of the LSTM.
struct LstmStep {
    /// The input, concatenated with the previous step's output.
    input: Vec<f32>,
    /// The input, forget and output gates, followed by the candidate cell values.
    gates: Vec<f32>,
    cell: Vec<f32>,
    output: Vec<f32>,
}

/// Approximates the hyperbolic tangent to within 1e-4. The exact function would dominate the time
/// of a suggestion.
fn tanh(x: f32) -> f32 {
    let x = x.clamp(-4.97, 4.97);
    let square = x * x;
    let above = 135_135.0 + square * (17_325.0 + square * (378.0 + square));
    x * above / (135_135.0 + square * (62_370.0 + square * (3150.0 + square * 28.0)))
}

fn sigmoid(x: f32) -> f32 {
    0.5 + 0.5 * tanh(0.5 * x)
}

impl LstmStep {
    fn new(weights: &Weights, input: &[f32], last: Option<&Self>) -> Self {
        let size = input.len();
        let zeros = vec![0.0; size];
        let (cell, output) = last.map_or((&zeros, &zeros), |last| (&last.cell, &last.output));
        let input = [input, output].concat();
        let mut gates = weights.output(&input);
        let (sigmoid_gates, content) = gates.split_at_mut(3 * size);
        for gate in sigmoid_gates.iter_mut() {
            *gate = sigmoid(*gate);
        }
        for content in content.iter_mut() {
            *content = tanh(*content);
        }
        let cell = |at: usize| gates[at] * gates[3 * size + at] + gates[size + at] * cell[at];
        let cell: Vec<f32> = (0..size).map(cell).collect();
        let output = (0..size).map(|at| gates[2 * size + at] * tanh(cell[at])).collect();
        Self { input, gates, cell, output }
    }

    /// Backpropagates through this step, replacing the gradients of `output` and `cell` with those
    /// of the previous step. Returns the gradient of this step's input.
    fn backward(
        &self,
        weights: &mut Weights,
        last: Option<&Self>,
        output: &mut Vec<f32>,
        cell: &mut [f32],
    ) -> Vec<f32> {
        let size = output.len();
        let mut gradient = vec![0.0; 4 * size];
        for at in 0..size {
            let [input_gate, forget_gate, output_gate, content] =
                [0, 1, 2, 3].map(|part| self.gates[part * size + at]);
            let tanh = tanh(self.cell[at]);
            let cell_gradient = cell[at] + output[at] * output_gate * (1.0 - tanh * tanh);
            let before = last.map_or(0.0, |last| last.cell[at]);
            gradient[at] = cell_gradient * content * input_gate * (1.0 - input_gate);
            gradient[size + at] = cell_gradient * before * forget_gate * (1.0 - forget_gate);
            gradient[2 * size + at] = output[at] * tanh * output_gate * (1.0 - output_gate);
            gradient[3 * size + at] = cell_gradient * input_gate * (1.0 - content * content);
            cell[at] = cell_gradient * forget_gate;
        }
        let mut input = weights.backward(&self.input, gradient);
        *output = input.split_off(size);
        input
    }
}

impl ControllerConfig {
    fn logit(&self, value: f32) -> f32 {
        let value = value / self.temperature;
        self.bound.map_or(value, |bound| bound * tanh(value))
    }

    /// Returns the derivative of a logit with respect to its raw value.
    fn logit_derivative(&self, logit: f32) -> f32 {
        self.bound.map_or(1.0, |bound| bound - logit * logit / bound) / self.temperature
    }
}

impl<'p> Controller<'p> {
    pub(crate) fn new(config: &'p ControllerConfig, rng: &mut SeededRng) -> Self {
        let mut weights = |rows, columns| Weights::new(rows, columns, rng);
        let hidden = config.hidden;
        Self {
            config,
            start: weights(1, hidden),
            embedding: weights(config.operations, hidden),
            cell: weights(2 * hidden, 4 * hidden),
            operation: weights(hidden, config.operations),
            earlier: weights(hidden, hidden),
            current: weights(hidden, hidden),
            skip: weights(hidden, 1),
            baseline: None,
            beta_powers: [1.0; 2],
        }
    }

    /// Runs the network over all layers. `choose` picks an index from the probabilities of each
    /// choice.
    fn forward(&self, mut choose: impl FnMut(&[f32]) -> usize) -> Vec<Layer> {
        let config = self.config;
        let mut layers: Vec<Layer> = Vec::with_capacity(config.layers);
        let mut earlier: Vec<Vec<f32>> = Vec::with_capacity(config.layers);
        let mut input = self.start.row(0).to_vec();
        for _ in 0..config.layers {
            let last = layers.last().map(|layer| &layer.steps[1]);
            let first = LstmStep::new(&self.cell, &input, last);
            let logits = self.operation.output(&first.output);
            let logits: Vec<f32> = logits.into_iter().map(|value| config.logit(value)).collect();
            let max_logit = logits.iter().copied().fold(f32::MIN, f32::max);
            let mut probabilities: Vec<f32> =
                logits.iter().map(|logit| libm::expf(logit - max_logit)).collect();
            let sum: f32 = probabilities.iter().sum();
            for probability in probabilities.iter_mut() {
                *probability /= sum;
            }

            let operation = choose(&probabilities);
            let second = LstmStep::new(&self.cell, self.embedding.row(operation), Some(&first));
            let current = self.current.output(&second.output);
            let skip = |earlier: &Vec<f32>| {
                let hidden = earlier.iter().zip(&current).map(|(a, b)| tanh(a + b));
                let hidden: Vec<f32> = hidden.collect();
                let logit = config.logit(self.skip.output(&hidden)[0]);
                let is_chosen = choose(&[-2.0, 2.0].map(|factor| sigmoid(factor * logit))) == 1;
                Skip { is_chosen, logit, hidden }
            };

            let skips: Vec<Skip> = earlier.iter().map(skip).collect();
            if !skips.is_empty() {
                input.fill(0.0);
                let connected = layers.iter().zip(&skips).filter(|(_, skip)| skip.is_chosen);
                connected.for_each(|(layer, _)| {
                    add(&mut input, skip_scale(&skips), &layer.steps[1].output)
                });
            }

            earlier.push(self.earlier.output(&second.output));
            layers.push(Layer { operation, probabilities, logits, skips, steps: [first, second] });
        }

        layers
    }

    /// Samples an architecture: for each layer, its operation and whether each earlier layer is
    /// connected to it.
    pub(crate) fn sample(&self, rng: &mut SeededRng) -> Vec<usize> {
        let mut architecture = Vec::new();
        self.forward(|probabilities| {
            let mut remaining = rng.unit() as f32;
            let is_selected = |probability: &f32| {
                remaining -= probability;
                remaining < 0.0
            };
            let choice =
                probabilities.iter().position(is_selected).unwrap_or(probabilities.len() - 1);
            architecture.push(choice);
            choice
        });
        architecture
    }

    /// Performs one policy gradient step on a batch of examples.
    pub(crate) fn train(&mut self, examples: &[Example], learning_rate: f32) {
        for (architecture, result) in examples {
            let mut choices = architecture.iter();
            let mut entropy = 0.0;
            let layers = self.forward(|probabilities| {
                let choice = choices.next().copied().unwrap_or_default();
                entropy -= probabilities[choice]
                    * libm::logf(probabilities[choice].max(f32::MIN_POSITIVE));
                choice
            });
            let reward = result + self.config.entropy_weight * entropy;
            let baseline = self.baseline.unwrap_or(reward);
            let baseline = baseline + (1.0 - self.config.decay) * (reward - baseline);
            self.baseline = Some(baseline);
            self.backward(&layers, reward - baseline);
        }
        self.beta_powers = [0.9 * self.beta_powers[0], 0.999 * self.beta_powers[1]];
        let learning_rate =
            learning_rate * (1.0 - self.beta_powers[1]).sqrt() / (1.0 - self.beta_powers[0]);
        let Self { start, embedding, cell, operation, earlier, current, skip, .. } = self;
        for weights in [start, embedding, cell, operation, earlier, current, skip] {
            weights.step(learning_rate);
        }
    }

    /// Accumulates the gradient of the loss for all weights.
    fn backward(&mut self, layers: &[Layer], advantage: f32) {
        let config = self.config;
        let zeros = vec![0.0; config.hidden];
        // The gradients of each layer's output through skip connections, and of its projection that
        // later layers attend to.
        let mut connected = vec![zeros.clone(); layers.len()];
        let mut projected = connected.clone();
        // The gradients of the state, carried back from the following step.
        let mut output = zeros.clone();
        let mut cell = zeros.clone();
        for (number, layer) in layers.iter().enumerate().rev() {
            let [first, second] = &layer.steps;
            let mut current_gradient = zeros.clone();
            for (skip, projected) in layer.skips.iter().zip(&mut projected) {
                let hidden_gradient = self.backward_skip(skip, advantage);
                add(projected, 1.0, &hidden_gradient);
                add(&mut current_gradient, 1.0, &hidden_gradient);
            }
            add(&mut output, 1.0, &connected[number]);
            add(&mut output, 1.0, &self.current.backward(&second.output, current_gradient));
            let earlier_gradient = std::mem::take(&mut projected[number]);
            add(&mut output, 1.0, &self.earlier.backward(&second.output, earlier_gradient));
            let input_gradient =
                second.backward(&mut self.cell, Some(first), &mut output, &mut cell);
            let mut chosen = vec![0.0; config.operations];
            chosen[layer.operation] = 1.0;
            self.embedding.record_gradient(&chosen, input_gradient);

            let choices = layer.probabilities.iter().zip(&chosen).zip(&layer.logits);
            let logit_gradient = choices.map(|((probability, is_chosen), logit)| {
                advantage * (probability - is_chosen) * config.logit_derivative(*logit)
            });
            let logit_gradient = logit_gradient.collect();
            add(&mut output, 1.0, &self.operation.backward(&first.output, logit_gradient));
            let last = number.checked_sub(1).map(|last| &layers[last]);
            let last_step = last.map(|last| &last.steps[1]);
            let input_gradient = first.backward(&mut self.cell, last_step, &mut output, &mut cell);
            match last.map(|last| &last.skips).filter(|skips| !skips.is_empty()) {
                None => self.start.record_gradient(&[1.0], input_gradient),
                Some(skips) => {
                    let connected =
                        connected.iter_mut().zip(skips).filter(|(_, skip)| skip.is_chosen);
                    connected
                        .for_each(|(output, _)| add(output, skip_scale(skips), &input_gradient));
                }
            }
        }
    }

    /// Returns the gradient of the sum of the two states that a skip connection depends on.
    fn backward_skip(&mut self, skip: &Skip, advantage: f32) -> Vec<f32> {
        let config = self.config;
        let is_chosen = f32::from(u8::from(skip.is_chosen));
        let choice_gradient = 2.0 * advantage * (sigmoid(2.0 * skip.logit) - is_chosen);
        // The Kullback-Leibler divergence between the connection probability and its target.
        let target = libm::logf(config.skip_target / (1.0 - config.skip_target));
        let share = sigmoid(skip.logit);
        let divergence_gradient =
            share * (1.0 - share) * (skip.logit - target) / (config.layers - 1) as f32;
        let logit_gradient = choice_gradient + config.skip_weight * divergence_gradient;
        let mut gradient = self
            .skip
            .backward(&skip.hidden, vec![logit_gradient * config.logit_derivative(skip.logit)]);
        let slopes = skip.hidden.iter().map(|hidden| 1.0 - hidden * hidden);
        gradient.iter_mut().zip(slopes).for_each(|(gradient, slope)| *gradient *= slope);
        gradient
    }
}

/// Returns the weight of each connected layer in the next input.
fn skip_scale(skips: &[Skip]) -> f32 {
    1.0 / (1.0 + skips.iter().filter(|skip| skip.is_chosen).count() as f32)
}
