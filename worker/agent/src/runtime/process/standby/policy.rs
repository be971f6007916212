//! Decides which replicas get a standby, and when.

use muster_model::annotations::WARM;
use muster_model::{Millis, RestartPolicy};
use muster_shim::record::Launch;
use tracing::warn;

use crate::runtime::process::warm::main_index;

const DELAY_VARIABLE: &str = "MUSTER_STANDBY_AFTER";
/// No standby starts earlier by default, because a shell script may start its Pythons late.
const DEFAULT_DELAY: Millis = Millis(10_000);

/// When the replicas of a node get their standbys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Timing {
    /// As soon as that hardly slows the job down, or once the job has failed.
    Automatic,
    /// After a fixed time, whatever that costs.
    After(Millis),
    Never,
}

impl Timing {
    pub(super) fn from_environment() -> Self {
        Self::parse(std::env::var(DELAY_VARIABLE).ok().as_deref())
    }

    fn parse(text: Option<&str>) -> Self {
        match text {
            None | Some("") => Self::Automatic,
            Some("never") => Self::Never,
            Some(text) => text.parse::<u32>().map_or_else(
                |_| {
                    warn!(
                        "{DELAY_VARIABLE}={text} is ignored; use a number of seconds, or `never`"
                    );
                    Self::Automatic
                },
                |seconds| Self::After(Millis(u64::from(seconds) * 1000)),
            ),
        }
    }
}

/// Returns how long a replica runs at least before it gets a standby, or why it gets none.
pub(super) fn delay_for(launch: &Launch, timing: Timing) -> Result<Millis, &'static str> {
    let role = &launch.spec.role;
    let pod = &role.pod;
    let plan = &launch.containers[main_index(launch)];
    let is_turned_off = pod.annotations.contains_key(WARM) && pod.options().warm_start().is_none();
    let obstacles = [
        (is_turned_off, "the job has turned warm starts off"),
        (muster_shim::warm::is_offered(launch), "it starts from a fork server"),
        (role.restart == RestartPolicy::Never, "its restartPolicy is Never"),
        // A service has other replicas, and a standby for each would double its memory.
        (pod.is_service() || pod.has_private_ports(), "it is a service"),
        (launch.spec.metrics.is_some(), "it is a trial or a pipeline step"),
        (plan.engine.is_some() || plan.image.is_some(), "it runs from an image"),
        (
            muster_files::kept_tmp::named::is_restored(launch),
            "it gets its temporary files back when it restarts",
        ),
        (
            role.restart_arguments_with_patterns().is_some(),
            "its next arguments depend on its files",
        ),
        (!pod.init_containers.is_empty(), "its init containers have to run before its imports"),
    ];
    if let Some((_, reason)) = obstacles.into_iter().find(|(applies, _)| *applies) {
        return Err(reason);
    }
    match timing {
        Timing::Automatic => Ok(DEFAULT_DELAY),
        Timing::After(delay) => Ok(delay),
        Timing::Never => Err("its node has MUSTER_STANDBY_AFTER=never"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_is_seconds_or_never() {
        assert_eq!(Timing::parse(Some("2")), Timing::After(Millis(2000)));
        assert_eq!(Timing::parse(Some("never")), Timing::Never);
        for text in [None, Some(""), Some("soon"), Some("-1")] {
            assert_eq!(Timing::parse(text), Timing::Automatic);
        }
    }
}
