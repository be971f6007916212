//! Checks how long the jobs of a user unit can save at a shutdown.
//!
//! The system's manager kills all of a user's units after the stop timeout of `user@UID.service`,
//! whatever their own timeouts are.

use std::process::Command;
use std::time::Duration;

use rustix::process::geteuid;

use super::{Check, Finding};

const SHUTDOWN: Check = Check("shutdown");

/// The stop timeout that systemd gives a user unit.
const UNIT_TIMEOUT: Duration = Duration::from_secs(90);
/// Drop-ins apply in the order of their names, so the `override.conf` of `systemctl edit` would
/// lose to Ubuntu's `timeout.conf`.
const FIX: &str = "As root, run `mkdir -p /etc/systemd/system/user@.service.d && printf \
    '[Service]\\nTimeoutStopSec=120\\n' >/etc/systemd/system/user@.service.d/zz-muster.conf && \
    systemctl daemon-reload`.";

pub(super) fn check() -> Finding {
    let user = geteuid();
    if user.is_root() {
        return SHUTDOWN.skipped("root's agent runs under the system unit");
    }

    let unit = format!("user@{}.service", user.as_raw());
    let mut show = Command::new("systemctl");
    match show.args(["show", "--value", "--property=TimeoutStopUSec", &unit]).output() {
        Ok(output) if output.status.success() => {
            judge(&unit, String::from_utf8_lossy(&output.stdout).trim())
        }
        _ => SHUTDOWN.skipped("systemd does not answer"),
    }
}

fn judge(unit: &str, timeout: &str) -> Finding {
    match parse_time_span(timeout) {
        Some(time) if time >= UNIT_TIMEOUT => {
            SHUTDOWN.ok(format!("the stop timeout of {unit} is {timeout}"))
        }
        Some(_) => SHUTDOWN.warning(
            format!(
                "at a shutdown, {unit} kills the jobs of a user unit after {timeout}, which may be \
                 before they have saved"
            ),
            FIX,
        ),
        None => SHUTDOWN.warning(format!("{unit} has the unknown stop timeout {timeout:?}"), FIX),
    }
}

/// Parses a time as systemd prints it, such as `1min 30s` or `1.500000s`.
fn parse_time_span(text: &str) -> Option<Duration> {
    if text == "infinity" {
        return Some(Duration::MAX);
    }

    let mut seconds = 0.0;
    for part in text.split(' ') {
        let (number, unit) = part.split_at(part.find(char::is_alphabetic)?);
        let factor = match unit {
            "us" => 1e-6,
            "ms" => 1e-3,
            "s" => 1.0,
            "min" => 60.0,
            "h" => 3600.0,
            "d" => 86_400.0,
            "w" => 604_800.0,
            "month" => 2_629_800.0,
            "y" => 31_557_600.0,
            _ => return None,
        };
        seconds += number.parse::<f64>().ok()? * factor;
    }
    Duration::try_from_secs_f64(seconds).ok()
}

#[cfg(test)]
mod tests {
    use super::super::Status;
    use super::*;

    #[test]
    fn a_timeout_below_that_of_the_unit_is_a_warning() {
        for timeout in ["1min 30s", "2min", "1h", "infinity"] {
            assert_eq!(judge("user@1.service", timeout).status, Status::Ok, "{timeout}");
        }
        for timeout in ["5s", "1min 29.500000s", "500ms", "", "soon"] {
            let finding = judge("user@1.service", timeout);
            assert_eq!((finding.status, finding.fix), (Status::Warning, Some(FIX)), "{timeout}");
        }
    }
}
