//! The space of a search. Algorithms see numbers as coordinates between 0 and 1, and choices by
//! their index.

use std::collections::{BTreeMap, BTreeSet};

use crate::description::{Distribution, Kind, Parameter};
use crate::normal;
use crate::problem::{Place, Problem};
use crate::rng::SeededRng;

/// One coordinate for each axis.
pub(crate) type Point = Vec<f64>;

/// The number of standard deviations between the middle of a range and either end.
const HALF_RANGE_DEVIATIONS: f64 = 3.0;
/// 2^53. Above this, an `f64` cannot represent every integer.
const MAX_EXACT_INTEGER: f64 = 9_007_199_254_740_992.0;

/// All axes, in the order of the description.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Space {
    pub(crate) axes: Vec<Axis>,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Axis {
    pub(crate) name: String,
    pub(crate) values: Values,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Values {
    Choices(Vec<String>),
    Numbers(Numbers),
}

/// A range of numbers.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Numbers {
    min: f64,
    max: f64,
    /// The allowed values, if the range has a step.
    grid: Option<Grid>,
    is_logarithmic: bool,
    pub(crate) is_normal: bool,
    /// The value at coordinate 0. `length` is the distance to the value at coordinate 1. Both are
    /// logarithms on a logarithmic axis.
    low: f64,
    length: f64,
}

#[derive(Debug, Clone, PartialEq)]
struct Grid {
    step: f64,
    /// The number of values, at least 1.
    cells: u64,
    /// The maximum number of decimals in a value.
    decimals: usize,
}

impl Space {
    /// Builds the space from the parameters and reports every problem with them.
    pub(crate) fn new(parameters: &[Parameter], problems: &mut Vec<Problem>) -> Self {
        let mut names = BTreeSet::new();
        let mut axes = Vec::new();
        for parameter in parameters {
            let mut errors = Vec::new();
            if !names.insert(&parameter.name) {
                errors.push("there are two parameters of this name".to_owned());
            }
            if let Some(values) = Values::new(parameter, &mut errors) {
                axes.push(Axis { name: parameter.name.clone(), values });
            }
            problems.extend(errors.into_iter().map(|text| {
                let text = format!("parameter {}: {text}", parameter.name);
                Problem::new(Place::Parameter(parameter.name.clone()), text)
            }));
        }
        Self { axes }
    }

    /// Converts assignments to a point, if they lie in this space.
    pub(crate) fn read(&self, assignments: &BTreeMap<String, String>) -> Option<Point> {
        let coordinate = |axis: &Axis| axis.values.read(assignments.get(&axis.name)?);
        self.axes.iter().map(coordinate).collect()
    }

    /// Converts a point to assignments. This is the inverse of [`Self::read`].
    pub(crate) fn write(&self, point: &Point) -> BTreeMap<String, String> {
        let texts = self.axes.iter().zip(point);
        texts.map(|(axis, at)| (axis.name.clone(), axis.values.write(*at))).collect()
    }

    /// Returns a key that is equal for points that yield the same assignments.
    pub(crate) fn key(&self, point: &Point) -> Vec<u64> {
        self.axes.iter().zip(point).map(|(axis, at)| axis.values.cell(*at)).collect()
    }

    /// Returns for each axis whether it has choices instead of numbers.
    pub(crate) fn choice_axes(&self) -> Vec<bool> {
        self.axes.iter().map(|axis| matches!(axis.values, Values::Choices(_))).collect()
    }

    /// Samples a point from the prior distributions.
    pub(crate) fn draw(&self, rng: &mut SeededRng) -> Point {
        self.axes.iter().map(|axis| axis.values.draw(rng)).collect()
    }

    /// The number of points, if it is finite.
    pub(crate) fn size(&self) -> Option<u64> {
        self.axes.iter().try_fold(1, |size: u64, axis| size.checked_mul(axis.values.len()?))
    }

    /// Returns the point with the given index in a finite space. The last axis changes fastest.
    pub(crate) fn cell(&self, mut index: u64) -> Point {
        let mut point = vec![0.0; self.axes.len()];
        for (axis, at) in self.axes.iter().zip(&mut point).rev() {
            let len = axis.values.len().unwrap_or(1);
            *at = axis.values.at(index % len);
            index /= len;
        }
        point
    }
}

impl Values {
    fn new(parameter: &Parameter, errors: &mut Vec<String>) -> Option<Self> {
        match parameter.kind {
            Kind::Double | Kind::Int => Numbers::new(parameter, errors).map(Self::Numbers),
            Kind::Discrete | Kind::Categorical => {
                let mut choices: Vec<String> = Vec::new();
                for choice in &parameter.list {
                    if !choices.contains(choice) {
                        choices.push(choice.clone());
                    }
                }
                if choices.is_empty() {
                    errors.push("list is empty: name at least one value".to_owned());
                }
                (!choices.is_empty()).then_some(Self::Choices(choices))
            }
        }
    }

    pub(crate) fn read(&self, text: &str) -> Option<f64> {
        match self {
            Self::Choices(choices) => {
                choices.iter().position(|choice| choice == text).map(|index| index as f64)
            }
            Self::Numbers(numbers) => {
                let value: f64 = text.trim().parse().ok()?;
                let fits = (numbers.min..=numbers.max).contains(&value);
                fits.then(|| numbers.snap(numbers.coordinate(value)))
            }
        }
    }

    pub(crate) fn write(&self, at: f64) -> String {
        match self {
            Self::Choices(choices) => choices[at as usize].clone(),
            Self::Numbers(numbers) => numbers.write(at),
        }
    }

    fn cell(&self, at: f64) -> u64 {
        match self {
            Self::Choices(_) => at as u64,
            Self::Numbers(numbers) => numbers.cell(at),
        }
    }

    pub(crate) fn draw(&self, rng: &mut SeededRng) -> f64 {
        match self {
            Self::Choices(choices) => rng.below(choices.len()) as f64,
            Self::Numbers(numbers) => numbers.snap(if numbers.is_normal {
                rng.normal_in_unit(0.5, 0.5 / HALF_RANGE_DEVIATIONS)
            } else {
                rng.unit()
            }),
        }
    }

    /// Returns the coordinate at a quantile of the prior distribution.
    pub(crate) fn quantile(&self, probability: f64) -> f64 {
        match self {
            Self::Choices(choices) => (probability * choices.len() as f64).floor(),
            Self::Numbers(numbers) => numbers.snap(if numbers.is_normal {
                0.5 + normal::quantile(probability, HALF_RANGE_DEVIATIONS) * 0.5
                    / HALF_RANGE_DEVIATIONS
            } else {
                probability
            }),
        }
    }

    /// Returns a nearby value: a fifth larger or smaller, or the adjacent choice in the list.
    pub(crate) fn neighbour(&self, at: f64, is_up: bool) -> f64 {
        match self {
            Self::Choices(choices) => {
                let step = if is_up { 1 } else { choices.len() - 1 };
                ((at as usize + step) % choices.len()) as f64
            }
            Self::Numbers(numbers) => numbers.scale_by(at, if is_up { 1.2 } else { 0.8 }),
        }
    }

    pub(crate) fn is_uniform(&self) -> bool {
        !matches!(self, Self::Numbers(numbers) if numbers.is_logarithmic || numbers.is_normal)
    }

    /// The number of different values, if it is finite.
    pub(crate) fn len(&self) -> Option<u64> {
        match self {
            Self::Choices(choices) => Some(choices.len() as u64),
            Self::Numbers(numbers) => numbers.grid.as_ref().map(|grid| grid.cells),
        }
    }

    /// Returns the coordinate of the value with the given index.
    pub(crate) fn at(&self, index: u64) -> f64 {
        match self {
            Self::Choices(_) => index as f64,
            Self::Numbers(numbers) => numbers.coordinate(numbers.nth(index)),
        }
    }
}

impl Numbers {
    fn new(parameter: &Parameter, errors: &mut Vec<String>) -> Option<Self> {
        let is_integer = parameter.kind == Kind::Int;
        let before = errors.len();
        let mut read = |name: &str, text: &str| {
            let value = text.trim().parse().ok().filter(|value: &f64| value.is_finite());
            let fits = value
                .is_some_and(|v| !is_integer || (v.fract() == 0.0 && v.abs() < MAX_EXACT_INTEGER));
            if !fits {
                let wanted = if is_integer { "a whole number" } else { "a number" };
                errors.push(format!("{name} must be {wanted}, not {text:?}"));
            }
            value.unwrap_or_default()
        };

        let min = read("min", &parameter.min);
        let max = read("max", &parameter.max);
        let step = match parameter.step.trim() {
            "" => is_integer.then_some(1.0),
            text => match text.parse() {
                // Katib accepts fractional steps for integers too.
                Ok(step) if step > 0.0 && f64::is_finite(step) => {
                    Some(if is_integer { step.ceil() } else { step })
                }
                _ => {
                    errors.push(format!("step must be a number above 0, not {text:?}"));
                    None
                }
            },
        };

        let is_logarithmic =
            matches!(parameter.distribution, Distribution::LogUniform | Distribution::LogNormal);
        if errors.len() == before && min > max {
            errors.push(format!("min {min} is above max {max}"));
        }
        if errors.len() == before && is_logarithmic && min <= 0.0 {
            errors.push(format!("min must be above 0 for a logarithmic distribution, not {min}"));
        }
        if errors.len() > before {
            return None;
        }

        let grid = step.map(|step| Grid {
            step,
            // Rounding errors must not drop the last value.
            cells: ((max - min) / step + 1e-9).floor().min(MAX_EXACT_INTEGER) as u64 + 1,
            decimals: decimals(min).max(decimals(step)),
        });

        let mut numbers = Self {
            min,
            max,
            grid,
            is_logarithmic,
            is_normal: matches!(
                parameter.distribution,
                Distribution::Normal | Distribution::LogNormal
            ),
            low: 0.0,
            length: 0.0,
        };

        // Each grid value covers half a step on both sides, so that the end values are as likely as
        // the rest.
        let half = numbers.grid.as_ref().map_or(0.0, |grid| 0.5 * grid.step);
        if let Some(grid) = &numbers.grid {
            numbers.max = numbers.nth(grid.cells - 1);
        }

        let low = if is_logarithmic { (min - half).max(0.5 * min) } else { min - half };
        let low = if half == 0.0 { min } else { low };
        numbers.low = numbers.scale(low);
        numbers.length = numbers.scale(numbers.max + half) - numbers.low;
        Some(numbers)
    }

    fn scale(&self, value: f64) -> f64 {
        if self.is_logarithmic { libm::log(value) } else { value }
    }

    fn coordinate(&self, value: f64) -> f64 {
        if self.length > 0.0 { (self.scale(value) - self.low) / self.length } else { 0.5 }
    }

    fn value(&self, at: f64) -> f64 {
        let scaled = self.low + at * self.length;
        let value = if self.is_logarithmic { libm::exp(scaled) } else { scaled };
        value.clamp(self.min, self.max)
    }

    /// Returns the index of the nearest grid value.
    fn index(&self, grid: &Grid, at: f64) -> u64 {
        (((self.value(at) - self.min) / grid.step).round() as u64).min(grid.cells - 1)
    }

    fn nth(&self, index: u64) -> f64 {
        let Some(grid) = &self.grid else { return self.min };
        let value = self.min + index as f64 * grid.step;
        // Round through text, so that 0.1 + 2 · 0.1 is exactly 0.3.
        let text = format!("{value:.*}", grid.decimals);
        text.parse().unwrap_or(value)
    }

    /// Returns the coordinate of the nearest allowed value.
    pub(crate) fn snap(&self, at: f64) -> f64 {
        match &self.grid {
            Some(grid) => {
                let value = self.min + self.index(grid, at) as f64 * grid.step;
                self.coordinate(value.min(self.max))
            }
            None => at.clamp(0.0, 1.0),
        }
    }

    /// Returns the interval of coordinates that snap to the same grid value, or `None` without a
    /// grid.
    pub(crate) fn edges(&self, at: f64) -> Option<[f64; 2]> {
        let half = 0.5 * self.grid.as_ref()?.step;
        let value = self.value(at);
        let edge = |value: f64| {
            if self.is_logarithmic && value <= 0.0 {
                0.0
            } else {
                self.coordinate(value).clamp(0.0, 1.0)
            }
        };
        Some([edge(value - half), edge(value + half)])
    }

    fn cell(&self, at: f64) -> u64 {
        match &self.grid {
            Some(grid) => self.index(grid, at),
            // Quantise so that a point keeps its key after a round trip through text.
            None => (at * (1_u64 << 40) as f64).round() as u64,
        }
    }

    fn write(&self, at: f64) -> String {
        match &self.grid {
            Some(grid) => self.nth(self.index(grid, at)).to_string(),
            None => self.value(at).to_string(),
        }
    }

    /// Multiplies the value by `factor`, moving by at least one grid step.
    fn scale_by(&self, at: f64, factor: f64) -> f64 {
        let value = (self.value(at) * factor).clamp(self.min, self.max);
        let moved = self.snap(self.coordinate(value));
        match &self.grid {
            Some(grid) if self.index(grid, moved) == self.index(grid, at) => {
                let index = self.index(grid, at);
                let next = if factor > 1.0 { index + 1 } else { index.saturating_sub(1) };
                self.coordinate(self.nth(next.min(grid.cells - 1)))
            }
            _ => moved,
        }
    }
}

/// Returns the number of decimals in the shortest representation of a number.
fn decimals(value: f64) -> usize {
    value.to_string().split_once('.').map_or(0, |(_, decimals)| decimals.len())
}
