//! A signal for the program before its job's time is up, as with Slurm's `--signal`.

use std::fmt;
use std::str::FromStr;

use thiserror::Error;

use crate::time::Millis;

/// How long before the end it comes if that is not said, as in Slurm.
const DEFAULT: u64 = 60;

/// The signals that a program can wait for.
const NAMES: [&str; 7] = ["USR1", "USR2", "TERM", "INT", "HUP", "QUIT", "CONT"];

/// A signal, and how long before the end it comes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EarlySignal {
    /// Its name, without `SIG`.
    pub name: &'static str,
    /// How long before the end.
    pub before: Millis,
}

/// Why a text is none.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum EarlySignalError {
    /// There is no such signal, or a program cannot handle it.
    #[error(
        "there is no signal {0} that a program can wait for; use one of USR1 USR2 TERM INT HUP QUIT CONT"
    )]
    Name(String),
    /// The part behind the `@`.
    #[error("{0:?} is no number of seconds; write for instance USR1@60")]
    Seconds(String),
}

impl FromStr for EarlySignal {
    type Err = EarlySignalError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (name, seconds) = match text.split_once('@') {
            Some((name, seconds)) => (name, Some(seconds)),
            None => (text, None),
        };
        let upper = name.trim().to_ascii_uppercase();
        let plain = upper.strip_prefix("SIG").unwrap_or(&upper);
        let known = NAMES.into_iter().find(|known| *known == plain);
        let known = known.ok_or_else(|| EarlySignalError::Name(name.to_owned()))?;
        let seconds = match seconds {
            Some(text) => {
                text.trim().parse().map_err(|_| EarlySignalError::Seconds(text.to_owned()))?
            }
            None => DEFAULT,
        };
        Ok(Self { name: known, before: Millis::from_secs(seconds) })
    }
}

impl fmt::Display for EarlySignal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.name, self.before.0 / 1000)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_are_written_as_for_slurm() {
        for (text, shown) in [("USR1@90", "USR1@90"), ("sigterm", "TERM@60"), ("SIGINT@0", "INT@0")]
        {
            assert_eq!(text.parse::<EarlySignal>().unwrap().to_string(), shown);
        }
        for text in ["KILL@5", "USR3", "@60"] {
            assert!(
                matches!(text.parse::<EarlySignal>(), Err(EarlySignalError::Name(_))),
                "{text}"
            );
        }
        assert!(matches!("USR1@1m".parse::<EarlySignal>(), Err(EarlySignalError::Seconds(_))));
    }
}
