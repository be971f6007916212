//! The types of annotation values, and the spellings that each accepts.

use std::fmt;
use std::str::FromStr;

use derive_more::Display;
use thiserror::Error;

use super::registry::{KEYS, LIGHTHOUSE};
use crate::array_indexes::ArrayIndexes;
use crate::duration::{BareNumber, parse_duration};
use crate::early_signal::{EarlySignal, EarlySignalError};
use crate::finding::FindingKind;
use crate::names::is_dns1123_subdomain;
use crate::time::Millis;

const TRUE_SPELLINGS: [&str; 6] = ["true", "yes", "on", "1", "y", "t"];
const FALSE_SPELLINGS: [&str; 6] = ["false", "no", "off", "0", "n", "f"];

/// The values that a key takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValueType {
    /// `true` or `false`.
    Flag,
    /// One of these words.
    Choice(&'static [&'static str]),
    /// A positive whole number of this unit.
    Count(&'static str),
    /// A positive whole number, or the name of a step's input that holds one.
    CountOrInput,
    /// A positive time with a unit.
    Duration,
    /// An [`EnvironmentChoice`].
    Environment,
    /// A comma-separated list of [`FindingKind`]s.
    Findings,
    /// A flag, or a list of Python modules.
    FlagOrModules,
    /// `send`, or the digest of a folder that was sent.
    Folder,
    /// A number of GPUs, or a fraction of one.
    Gpus,
    /// [`ArrayIndexes`].
    Indexes,
    /// A comma-separated list of these things.
    List(&'static str),
    /// A DNS subdomain.
    Name,
    /// An absolute path.
    Path,
    /// An [`EarlySignal`].
    Signal,
    /// Any text.
    Text,
}

/// Why a value cannot be used. The message says what to write instead.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ValueError {
    /// The value is not of the key's type.
    #[error("use {0}")]
    Expected(ValueType),
    /// The value is not a signal with an optional time.
    #[error(transparent)]
    Signal(#[from] EarlySignalError),
    /// A name in a list is not that of a finding.
    #[error("use one or more of {}", FindingKind::ALL.map(FindingKind::as_str).join(", "))]
    UnknownFinding,
    /// A setting of a lighthouse is given without the lighthouse's name.
    #[error("name the lighthouse in {LIGHTHOUSE}")]
    MissingLighthouse,
    /// The key starts like a setting of a lighthouse, but there is no such setting.
    #[error("use one of {}", lighthouse_keys())]
    UnknownLighthouseSetting,
}

fn lighthouse_keys() -> String {
    let names = KEYS.iter().map(|key| key.name).filter(|name| name.starts_with(LIGHTHOUSE));
    names.collect::<Vec<_>>().join(", ")
}

impl ValueType {
    /// The canonical spelling of a value. Keywords may be in any case, and blanks around a value
    /// are ignored.
    ///
    /// # Errors
    /// The value is not of this type.
    pub fn canonical(self, value: &str) -> Result<&str, ValueError> {
        let text = value.trim();
        let text_if = |is_valid: bool| is_valid.then_some(text);
        let spelling = match self {
            Self::Flag => flag(text),
            Self::Choice(words) => keyword(text, words),
            Self::Count(_) => text_if(count(text).is_some()),
            Self::CountOrInput => text_if(count(text).is_some() || is_identifier(text)),
            Self::Duration => text_if(duration(text).is_some()),
            Self::Environment => keyword(text, &["host", "none"]).or(Some(text)),
            Self::Findings => {
                FindingKind::parse_list(text).ok_or(ValueError::UnknownFinding)?;
                Some(text)
            }
            Self::FlagOrModules => flag(text).or_else(|| text_if(is_module_list(text))),
            Self::Folder => keyword(text, &["send"]).or(text_if(text.starts_with("sha256:"))),
            Self::Gpus => {
                text_if(text.parse::<u32>().is_ok() || crate::parse_gpu_share(text).is_some())
            }
            Self::Indexes => text_if(text.parse::<ArrayIndexes>().is_ok()),
            Self::Name => text_if(is_dns1123_subdomain(text)),
            // A directory's name may end with a blank.
            Self::Path => Some(value.trim_start()).filter(|path| path.starts_with('/')),
            Self::Signal => Some(text.parse::<EarlySignal>().map(|_| text)?),
            Self::List(_) | Self::Text => Some(value),
        };
        spelling.ok_or(ValueError::Expected(self))
    }

    /// The keywords that a mistyped value may have been meant to be.
    pub fn keywords(self) -> &'static [&'static str] {
        match self {
            Self::Flag | Self::FlagOrModules => &["true", "false"],
            Self::Choice(words) => words,
            Self::Folder => &["send"],
            _ => &[],
        }
    }
}

/// A noun phrase that describes the values.
impl fmt::Display for ValueType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Flag => f.write_str("true or false"),
            Self::Choice([others @ .., last]) if !others.is_empty() => {
                write!(f, "{} or {last}", others.join(", "))
            }
            Self::Choice(words) => f.write_str(&words.concat()),
            Self::Count(unit) => write!(f, "a whole number of {unit}, at least 1"),
            Self::CountOrInput => {
                f.write_str("a whole number, at least 1, or the name of an input")
            }
            Self::Duration => f.write_str("a time with a unit, such as 90s, 1h30m or 2d"),
            Self::Environment => f.write_str("host, none or the name of a rule"),
            Self::Findings => f.write_str("names of findings, separated by commas"),
            Self::FlagOrModules => {
                f.write_str("true, false or Python modules, separated by commas")
            }
            Self::Folder => f.write_str("send"),
            Self::Gpus => f.write_str("a whole number, or a fraction such as 0.5"),
            Self::Indexes => f.write_str("numbers and ranges, such as 1,5-9 or 0-90:10"),
            Self::List(items) => write!(f, "{items}, separated by commas"),
            Self::Name => f.write_str("a name of lower-case letters, digits, '-' and '.'"),
            Self::Path => f.write_str("an absolute path"),
            Self::Signal => f.write_str("SIGNAL or SIGNAL@SECONDS"),
            Self::Text => f.write_str("text"),
        }
    }
}

fn keyword(text: &str, words: &[&'static str]) -> Option<&'static str> {
    words.iter().copied().find(|word| word.eq_ignore_ascii_case(text))
}

fn flag(text: &str) -> Option<&'static str> {
    let canonical = |spellings: [&'static str; 6]| keyword(text, &spellings).map(|_| spellings[0]);
    canonical(TRUE_SPELLINGS).or_else(|| canonical(FALSE_SPELLINGS))
}

pub(super) fn count(text: &str) -> Option<u32> {
    text.parse().ok().filter(|number| *number > 0)
}

/// Parses a value of the type [`ValueType::Duration`], which is at least a second.
pub fn duration(text: &str) -> Option<Millis> {
    let span = parse_duration(text, BareNumber::Refused).ok()?;
    (span.as_secs() > 0).then(|| span.into())
}

fn is_identifier(text: &str) -> bool {
    text.starts_with(|c: char| !c.is_ascii_digit())
        && text.chars().all(|c| c.is_alphanumeric() || c == '_')
}

fn is_module_list(text: &str) -> bool {
    let mut modules = text.split(',').flat_map(str::split_whitespace);
    modules.all(|module| module.split('.').all(is_identifier))
}

/// What runs the containers of a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RuntimeChoice {
    /// Processes of the node if its image map has an environment for the image. Containers if it
    /// has none, or if only the image has the program.
    #[default]
    Auto,
    /// Processes of the node.
    Process,
    /// Containers, from their images.
    Container,
}

impl RuntimeChoice {
    pub(super) const NAMES: &[&str] = &["auto", "process", "container"];
}

impl FromStr for RuntimeChoice {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        match text {
            "auto" => Ok(Self::Auto),
            "process" => Ok(Self::Process),
            "container" => Ok(Self::Container),
            _ => Err(ValueError::Expected(ValueType::Choice(Self::NAMES))),
        }
    }
}

/// What a replica sees of the directory that its job was submitted from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Display)]
pub enum Workspace {
    /// A snapshot from the time of the submission, which only this job writes to.
    #[display("private")]
    Private,
    /// The directory itself.
    #[display("shared")]
    Shared,
}

impl Workspace {
    /// The values of the annotation and of `--workspace`.
    pub const NAMES: &[&str] = &["private", "shared"];
}

impl FromStr for Workspace {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        match text {
            "private" => Ok(Self::Private),
            "shared" => Ok(Self::Shared),
            _ => Err(ValueError::Expected(ValueType::Choice(Self::NAMES))),
        }
    }
}

/// Who starts the processes of a replica of a `PyTorchJob`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LauncherChoice {
    /// Muster starts the command `nprocPerNode` times, with the variables of torchrun.
    Agent,
    /// The command starts a launcher, although it does not look like one.
    Command,
}

impl LauncherChoice {
    /// The canonical spellings.
    pub const NAMES: &[&str] = &["agent", "command"];
}

/// Accepts every spelling, because only admission reads this option.
impl FromStr for LauncherChoice {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let canonical = ValueType::Choice(Self::NAMES).canonical(text)?;
        Ok(if canonical == "agent" { Self::Agent } else { Self::Command })
    }
}

/// The environment that a pod asks for instead of the one that its image is mapped to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EnvironmentChoice {
    /// The node's own programs.
    Host,
    /// No environment at all.
    None,
    /// The rule of the node's image map with this name.
    Rule(String),
}

impl fmt::Display for EnvironmentChoice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Host => "host",
            Self::None => "none",
            Self::Rule(name) => name,
        })
    }
}
