//! The description of a search, in the terms of a Katib experiment.

/// The search space, goal and algorithm of an experiment.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Description {
    /// The algorithm's name.
    pub algorithm: String,
    /// The algorithm's settings.
    pub settings: Vec<Setting>,
    /// Whether the objective is minimised or maximised.
    pub goal: Goal,
    /// The parameters to search.
    pub parameters: Vec<Parameter>,
    /// The search space of `darts` and `enas`, which replaces the parameters.
    pub architecture: Option<Architecture>,
    /// The maximum number of trials.
    pub max_trials: Option<u64>,
}

/// A setting of an algorithm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setting {
    /// The name of the setting.
    pub name: String,
    /// Its value, as text.
    pub value: String,
}

impl Setting {
    /// Creates a setting.
    pub fn new(name: impl Into<String>, value: impl Into<String>) -> Self {
        Self { name: name.into(), value: value.into() }
    }
}

/// Which values of the objective are better.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Goal {
    /// Lower values are better.
    #[default]
    Minimize,
    /// Higher values are better.
    Maximize,
}

impl Goal {
    /// Converts an objective value to a loss, for which lower is always better.
    pub(crate) fn loss(self, value: f64) -> f64 {
        match self {
            Self::Minimize => value,
            Self::Maximize => -value,
        }
    }
}

/// A parameter and its feasible values. Numbers are strings, as in a manifest; an empty string
/// means unset.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Parameter {
    /// The name of the parameter.
    pub name: String,
    /// The type of its values.
    pub kind: Kind,
    /// The lower bound of a numeric parameter.
    pub min: String,
    /// The upper bound of a numeric parameter.
    pub max: String,
    /// The spacing of the values, counted from `min`. Integers default to 1.
    pub step: String,
    /// The values of a discrete or categorical parameter.
    pub list: Vec<String>,
    /// The distribution of a numeric parameter.
    pub distribution: Distribution,
}

impl Parameter {
    /// Creates a numeric parameter with a range.
    pub fn number(name: &str, kind: Kind, min: &str, max: &str) -> Self {
        let [name, min, max] = [name, min, max].map(str::to_owned);
        Self { name, kind, min, max, ..Self::default() }
    }

    /// Creates a categorical parameter.
    pub fn choice(name: &str, list: &[&str]) -> Self {
        let list = list.iter().map(|&choice| choice.to_owned()).collect();
        Self { name: name.to_owned(), kind: Kind::Categorical, list, ..Self::default() }
    }
}

/// The type of a parameter.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Kind {
    /// Real numbers in a range.
    #[default]
    Double,
    /// Integers in a range.
    Int,
    /// A list of numbers. As in Katib, they are treated as unordered choices.
    Discrete,
    /// A list of strings.
    Categorical,
}

/// The prior distribution of a numeric parameter.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Distribution {
    /// Uniform over the range.
    #[default]
    Uniform,
    /// Uniform over the logarithm of the range.
    LogUniform,
    /// Normal around the middle of the range, with a sixth of the range as standard deviation.
    Normal,
    /// Like `Normal`, over the logarithm of the range.
    LogNormal,
}

/// The space of an architecture search.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Architecture {
    /// The number of layers.
    pub layers: u32,
    /// The input dimensions, such as the height, width and channels of an image.
    pub input_sizes: Vec<u32>,
    /// The output dimensions, such as the number of classes.
    pub output_sizes: Vec<u32>,
    /// The operations that a layer can use.
    pub operations: Vec<Operation>,
}

/// An operation that a layer can use.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Operation {
    /// Its name, such as `separable_convolution`.
    pub kind: String,
    /// Its parameters, of which the first is the size of the filter.
    pub parameters: Vec<Parameter>,
}
