//! Runs the containers' probes and acts on their results.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use muster_agent_core::{Health, Outcome};
use muster_model::{Check, ExitStatus, Millis, ProbeKind};
use rustix::fs::{OFlags, fcntl_setfl};
use rustix::process::{Pid, Signal, kill_process_group};

use super::containers::Monitor;
use super::{Phase, Supervisor};
use crate::children::{ChildKind, ExitedChild};
use crate::collector::wall_clock;
use crate::events::Event;
use crate::machine::clock::since_boot;
use crate::probe;
use crate::program::{Container, ProcessContext};
use crate::protocol::Report;
use crate::record::WORK_DIR;
use crate::spawn::Input;

/// How much output of a failed command an error message quotes.
const MAX_QUOTED_BYTES: u64 = 200;

/// The state of all probes.
#[derive(Debug, Default)]
pub(super) struct Probing {
    health: BTreeMap<usize, Health>,
    /// The running probe commands, by pid.
    commands: BTreeMap<i32, Command>,
    /// Unhealthy containers that got SIGTERM, and when they get SIGKILL.
    terminating: Vec<(usize, Instant)>,
    ready: bool,
}

#[derive(Debug)]
struct Command {
    container: usize,
    kind: ProbeKind,
    until: Instant,
    /// Its standard error and output.
    output: [OwnedFd; 2],
    overdue: bool,
}

impl Probing {
    /// Returns when the next probe, timeout or kill is due.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let now = (Instant::now(), since_boot());
        let at = |at: Millis| now.0 + Duration::from_millis(at.0.saturating_sub(now.1.0));
        let due = self.health.values().filter_map(Health::next_due).min().map(at);
        let running = self.commands.values().filter(|command| !command.overdue);
        let terminating = self.terminating.iter().map(|(_, at)| *at);
        running.map(|command| command.until).chain(terminating).chain(due).min()
    }
}

impl Supervisor {
    /// Begins to probe the containers, which have just been started.
    pub(super) fn begin_probing(&mut self) {
        let pod = &self.launch.spec.role.pod;
        let now = since_boot();
        let containers = (pod.init_containers.len()..).zip(&pod.containers);
        let probed = containers.filter(|(_, container)| !container.probes.is_empty());
        let start = if pod.is_service() { Health::eager } else { Health::new };
        self.probing.health = probed
            .map(|(index, container)| (index, start(container.probes.clone(), now)))
            .collect();
    }

    /// Starts the probes that are due, and kills probe commands and containers that have timed out.
    pub(super) fn run_probes(&mut self) {
        if !matches!(self.phase, Phase::Running) {
            self.probing = Probing::default();
            return;
        }

        let now = Instant::now();
        for (pid, command) in &mut self.probing.commands {
            if !command.overdue && now >= command.until {
                command.overdue = true;
                kill_group(*pid);
            }
        }

        let terminating = std::mem::take(&mut self.probing.terminating);
        for (container, at) in terminating {
            if now >= at {
                self.children.signal(container, |pid| {
                    self.monitors.get(&pid).map_or(Some(Signal::KILL), Monitor::kill_signal)
                });
                self.launch.groups.kill_container(container);
            } else {
                self.probing.terminating.push((container, at));
            }
        }

        let at = since_boot();
        let due = self.probing.health.iter_mut();
        let due: Vec<(usize, ProbeKind)> = due
            .flat_map(|(container, health)| {
                health.due(at).into_iter().map(move |kind| (*container, kind))
            })
            .collect();

        for (container, kind) in due {
            if let Err(error) = self.start_probe(container, kind) {
                self.handle_probe_result(container, kind, Err(error));
            }
        }
    }

    fn start_probe(&mut self, container: usize, kind: ProbeKind) -> Result<(), probe::Error> {
        let probe = self.container(container).spec.probes.get(kind).cloned();
        let Some(probe) = probe else { return Ok(()) };
        let events = self.events.sender();
        let send_result = move |result| events.send(Event::Probed { container, kind, result });
        let network = self.network;
        let node_address = self.launch.node.address.clone();
        let timeout = Duration::from_millis(probe.timeout.0);
        let until = Instant::now() + timeout;

        let spawned = match probe.check {
            Check::Exec { command } => match &self.launch.containers[container].engine {
                Some(engine) => {
                    let name = self.name_in_engine(container, 0);
                    let engine = engine.socket.clone();
                    probe::spawn_thread(move || {
                        let result = network.run_in_container(&engine, &name, &command, timeout);
                        send_result(result.map_err(probe::Error::Network));
                    })
                }
                None => return self.start_command(container, kind, &command, probe.timeout),
            },
            Check::Tcp { host, port } => {
                let target = self.probe_target(host, port);
                probe::spawn_thread(move || send_result(probe::tcp(&target, until)))
            }
            Check::Http { host, port, path, headers } => {
                let target = self.probe_target(host, port);
                probe::spawn_thread(move || {
                    send_result(probe::http(&target, &path, &headers, until))
                })
            }
            Check::Grpc { port, service } => probe::spawn_thread(move || {
                send_result(
                    network
                        .check_grpc(&node_address, port, &service, until)
                        .map_err(probe::Error::Network),
                );
            }),
        };

        Ok(spawned?)
    }

    fn start_command(
        &mut self,
        index: usize,
        kind: ProbeKind,
        command: &[String],
        timeout: Millis,
    ) -> Result<(), probe::Error> {
        let container = self.container(index);
        let mut spec = container.spec.clone();
        // Variables are not expanded in a probe's command.
        spec.command = command.iter().map(|word| word.replace('$', "$$")).collect();
        spec.args.clear();
        let process = ProcessContext { opened: self.opened.as_ref(), local_rank: 0 };
        let program = crate::program::resolve(
            &self.launch,
            Container { spec: &spec, ..container },
            &self.namespaces,
            &self.directory.join(WORK_DIR),
            process,
        )?;
        let started = self.spawn(index, &program, Input::Nothing).map_err(|(_, error)| error)?;
        self.children.add(started.pid, ChildKind::Probe, index);
        let until = Instant::now() + Duration::from_millis(timeout.0);
        let output = [started.stderr, started.stdout];
        let running = Command { container: index, kind, until, output, overdue: false };
        self.probing.commands.insert(started.pid.as_raw_pid(), running);
        Ok(())
    }

    /// Handles the exit of a probe command.
    pub(super) fn command_ended(&mut self, ended: &ExitedChild) {
        let Some(command) = self.probing.commands.remove(&ended.pid.as_raw_pid()) else { return };
        // Kill any processes that it left behind.
        kill_group(ended.pid.as_raw_pid());
        let result = match &ended.status {
            _ if command.overdue => Err(probe::Error::Timeout),
            ExitStatus::Code(0) => Ok(()),
            status => Err(probe::Error::Command {
                status: status.clone(),
                last_line: last_output_line(command.output),
            }),
        };
        self.handle_probe_result(command.container, command.kind, result);
    }

    /// Handles the events of other threads.
    pub(super) fn handle_events(&mut self) {
        for event in self.events.take() {
            match event {
                Event::Probed { container, kind, result } => {
                    self.handle_probe_result(container, kind, result)
                }
                Event::Progress(status) => self.progress.put(status),
                Event::Pushed(values) => {
                    if let Some(collector) = &mut self.metrics {
                        for sample in values {
                            collector.metrics.push(&sample.name, sample.at, &sample.value);
                        }
                    }
                }
                Event::Scraped(response) => {
                    if let Some(collector) = &mut self.metrics {
                        collector.metrics.prometheus(wall_clock(), &response);
                    }
                }
            }
        }
        self.send_progress(false);
    }

    /// Reports the program's progress, if it is time or the replica has ended.
    pub(super) fn send_progress(&mut self, ended: bool) {
        if let Some(json) = self.progress.take(Instant::now(), ended) {
            self.control
                .report(Report::Progress(muster_model::Progress { at: wall_clock(), json }));
        }
    }

    fn handle_probe_result(
        &mut self,
        container: usize,
        kind: ProbeKind,
        result: Result<(), probe::Error>,
    ) {
        // A container that was killed, or has ended, is not probed any more.
        let Some(health) = self.probing.health.get_mut(&container) else { return };
        let outcome = health.record(kind, result.is_ok());
        match (outcome, result) {
            (Outcome::Kill(failures), Err(reason)) => {
                let times = if failures == 1 {
                    "once".into()
                } else {
                    format!("{failures} times in a row")
                };
                self.kill_unhealthy(
                    container,
                    kind,
                    format!("its {kind} probe failed {times} ({reason})"),
                );
            }
            (Outcome::ReadinessChanged, Err(reason)) => {
                let name = &self.container(container).spec.name;
                let text = format!("container {name} is not ready any more: {reason}");
                self.control.notice(text);
            }
            (Outcome::Unchanged, _) | (_, Ok(())) => {}
        }

        let ready =
            self.phase == Phase::Running && self.probing.health.values().all(Health::is_ready);
        if ready != self.probing.ready {
            self.probing.ready = ready;
            self.control.report(Report::Serving(ready));
        }
    }

    /// Terminates an unhealthy container. If it is the main container or one of a service, the
    /// replica fails.
    fn kill_unhealthy(&mut self, container: usize, kind: ProbeKind, reason: String) {
        let pod = &self.launch.spec.role.pod;
        let is_vital = container == pod.init_containers.len() + pod.main || pod.is_service();
        let spec = self.container(container).spec;
        let probe_grace = spec.probes.get(kind).and_then(|probe| probe.termination_grace);
        let grace = probe_grace.unwrap_or(pod.termination_grace);
        let text = format!("container {} is killed: {reason}", spec.name);
        self.control.notice(text);
        self.probing.health.remove(&container);
        if is_vital {
            self.exit_status = self.exit_status.take().or(Some(ExitStatus::Unhealthy { reason }));
            self.terminate(|role| role == ChildKind::Main, grace);
        } else {
            self.children.signal(container, |_| Some(Signal::TERM));
            let at = Instant::now() + Duration::from_millis(grace.0);
            self.probing.terminating.push((container, at));
        }
    }
}

fn kill_group(pid: i32) {
    if let Some(group) = Pid::from_raw(pid) {
        let _ = kill_process_group(group, Signal::KILL);
    }
}

/// The last line of a command's output.
fn last_output_line(output: [OwnedFd; 2]) -> Option<String> {
    output.into_iter().find_map(|stream| {
        // Another process may still hold the other end.
        fcntl_setfl(&stream, OFlags::NONBLOCK).ok()?;
        let mut text = Vec::new();
        let _ = std::fs::File::from(stream).take(MAX_QUOTED_BYTES).read_to_end(&mut text);
        let text = String::from_utf8_lossy(&text);
        probe::last_line(&text).map(str::to_owned)
    })
}
