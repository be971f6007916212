//! Measures how many of the cores that this process may use are idle.

use std::fs;
use std::time::{Duration, Instant};

use muster_host::cgroup;
use muster_host::processes::ticks_to_duration;
use nix::sched::{CpuSet, sched_getaffinity};
use nix::unistd::Pid;

/// The time that the cores of this process have been idle since the machine started.
#[derive(Debug, Clone, Copy)]
pub struct IdleTime {
    /// When it was read.
    pub taken: Instant,
    /// The number of these cores.
    pub cores: u32,
    idle: Duration,
}

impl IdleTime {
    /// Reads the kernel's counters.
    ///
    /// Returns `None` if they cannot be read, or if a CPU quota keeps this process from using all
    /// of its cores, because it may then be throttled while they are idle.
    pub fn read() -> Option<Self> {
        let allowed = sched_getaffinity(Pid::from_raw(0)).ok()?;
        let time = Self::parse(&fs::read_to_string("/proc/stat").ok()?, &allowed)?;
        let millicores = u64::from(time.cores) * 1000;
        cgroup::own_cpu_quota().is_none_or(|quota| quota >= millicores).then_some(time)
    }

    fn parse(stat: &str, allowed: &CpuSet) -> Option<Self> {
        let mut cores = 0;
        let mut ticks = 0;
        for line in stat.lines() {
            let mut fields = line.split_ascii_whitespace();
            let core = fields.next().and_then(|name| name.strip_prefix("cpu")?.parse().ok());
            if core.is_some_and(|core| allowed.is_set(core) == Ok(true)) {
                cores += 1;
                // The columns begin with user, nice, system and idle.
                ticks += fields.nth(3)?.parse::<u64>().ok()?;
            }
        }
        (cores > 0).then(|| Self { taken: Instant::now(), cores, idle: ticks_to_duration(ticks) })
    }

    /// Returns the average number of idle cores since an earlier reading.
    pub fn idle_cores_since(&self, earlier: &Self) -> f64 {
        self.idle.saturating_sub(earlier.idle).div_duration_f64(self.taken - earlier.taken)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_allowed_cores_count() {
        let mut allowed = CpuSet::new();
        allowed.set(1).unwrap();
        allowed.set(2).unwrap();
        let read = |[a, b, c]: [u64; 3]| {
            let stat = format!(
                "cpu  9 9 9 9999 9\ncpu0 1 1 1 {a} 7\ncpu1 1 1 1 {b} 7\ncpu2 1 1 1 {c} 7\nctxt 5\n"
            );
            IdleTime::parse(&stat, &allowed).unwrap()
        };

        let earlier = read([0, 100, 100]);
        let taken = earlier.taken + ticks_to_duration(200);
        let later = IdleTime { taken, ..read([200, 300, 200]) };

        assert_eq!(later.cores, 2);
        assert!((later.idle_cores_since(&earlier) - 1.5).abs() < 1e-9);
    }
}
