//! A signal that is sent to the program before its job's deadline, like Slurm's `--signal`.

use std::str::FromStr;

use derive_more::Display;
use thiserror::Error;

use crate::exit::ExitStatus;
use crate::time::{Millis, Timestamp};

/// The default time before the deadline, as in Slurm.
const DEFAULT_LEAD_SECONDS: u64 = 60;

/// The signals that a program can handle, with their numbers on Linux.
const SIGNALS: [(&str, u8); 7] =
    [("USR1", 10), ("USR2", 12), ("TERM", 15), ("INT", 2), ("HUP", 1), ("QUIT", 3), ("CONT", 18)];

/// A signal, and how long before the deadline it is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Display)]
#[display("{}@{}", self.name, self.before.0 / 1000)]
pub struct EarlySignal {
    /// Its name, without `SIG`.
    pub name: &'static str,
    /// The time before the deadline.
    pub before: Millis,
}

/// An error in parsing an [`EarlySignal`].
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum EarlySignalError {
    /// There is no such signal, or a program cannot handle it.
    #[error(
        "there is no signal {0} that a program can wait for; use one of USR1 USR2 TERM INT HUP \
         QUIT CONT"
    )]
    Name(String),
    /// The part after the `@` is not a number of seconds.
    #[error("{0:?} is not a number of seconds; for example, write USR1@60")]
    Seconds(String),
}

impl EarlySignal {
    /// When the signal is sent to a job with this deadline.
    pub fn due(self, deadline: Timestamp) -> Timestamp {
        Timestamp(deadline.0.saturating_sub(self.before.0))
    }

    /// Whether a program died of this signal, or its shell reported that.
    pub fn explains(self, status: &ExitStatus) -> bool {
        SIGNALS.into_iter().any(|(name, number)| {
            name == self.name
                && [ExitStatus::Signal(number), ExitStatus::Code(128 + number)].contains(status)
        })
    }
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
        let known = SIGNALS.into_iter().map(|(known, _)| known).find(|known| *known == plain);
        let known = known.ok_or_else(|| EarlySignalError::Name(name.to_owned()))?;
        let seconds = match seconds {
            Some(text) => {
                text.trim().parse().map_err(|_| EarlySignalError::Seconds(text.to_owned()))?
            }
            None => DEFAULT_LEAD_SECONDS,
        };
        Ok(Self { name: known, before: Millis::from_secs(seconds) })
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
