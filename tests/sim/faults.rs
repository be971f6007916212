//! Fault injection, and the checks for convergence after it ends.

use muster_state::JobStatus;

use crate::client::Operation;
use crate::controlling;
use crate::coordinator::Input;
use crate::network::Address;
use crate::plan::Rates;
use crate::time::{SimTime, Span};
use crate::trace::TraceEvent;
use crate::violation::Violation;
use crate::world::{Event, World};

/// Upper bounds on the numbers of members and machines.
const MAX_MEMBERS: usize = 5;
const MAX_MACHINES: usize = 9;

impl World {
    /// Injects random faults at the plan's rates.
    pub(crate) fn inject_faults(&mut self) -> Result<(), Violation> {
        self.inject_member_faults();
        self.inject_network_faults();
        self.inject_agent_faults()?;
        self.inject_gpu_faults()?;
        let Rates { membership, .. } = self.plan.rates;
        if self.fault_rng.hits(membership) {
            let staying = self.staying();
            let grows = staying.len() < 2 || self.fault_rng.hits(5000);
            let chosen = self.fault_rng.pick(&staying);
            match chosen {
                Some(id) if !grows => self.operator_queue.push_back(Operation::RemoveMember(id)),
                _ if staying.len() < MAX_MEMBERS => self.request_new_member(),
                _ => {}
            }
        }
        Ok(())
    }

    fn inject_member_faults(&mut self) {
        let rates = self.plan.rates;
        let members = self.known_members();
        if self.fault_rng.hits(rates.member_crash)
            && let Some(id) = self.fault_rng.pick(&members)
        {
            let down = self.fault_rng.span(Span::millis(1), Span::seconds(6));
            self.crash_member(id, down);
            // Occasionally crash all members at once.
            if self.fault_rng.hits(1000) {
                for id in &members {
                    let down = self.fault_rng.span(Span::millis(1), Span::seconds(3));
                    self.crash_member(*id, down);
                }
            }
        }

        if let Some((id, until)) = self.pick_victim(rates.member_pause, &members, Span::seconds(5))
        {
            self.note(TraceEvent::Fault(format!("member {id} is paused until {until}")));
            if let Some(member) = self.members.get_mut(&id) {
                member.busy_until = member.busy_until.max(until);
            }
            // A paused leader then does not learn that it was replaced, while clients can still
            // reach it.
            if self.plan.resumes_partitioned {
                let until = until + self.fault_rng.span(Span::default(), Span::seconds(1));
                for other in members.iter().filter(|other| **other != id) {
                    let here = Address::Member(id);
                    let there = Address::Member(*other);
                    self.network.cut(here, there, until);
                    self.network.cut(there, here, until);
                }
            }
        }

        if let Some((id, _)) = self.pick_victim(rates.clock_step, &members, Span::default()) {
            let step = self.fault_rng.between(0, 60_000) as i64 - 30_000;
            let small = self.fault_rng.between(0, 400) as i64 - 200;
            let step = if self.fault_rng.hits(5000) { small } else { step };
            self.note(TraceEvent::Fault(format!("the clock of member {id} steps by {step} ms")));
            if let Some(member) = self.members.get_mut(&id) {
                member.clock += step;
                if step % 5 == 0 {
                    member.toggle_large_step(step > 0);
                }
            }
        }

        if let Some((id, until)) = self.pick_victim(rates.slow_disk, &members, Span::seconds(8)) {
            self.note(TraceEvent::Fault(format!("the disk of member {id} is slow until {until}")));
            if let Some(member) = self.members.get_mut(&id) {
                member.machine.disk.slow_until = until;
            }
        }

        if let Some((id, until)) = self.pick_victim(rates.full_disk, &members, Span::seconds(10)) {
            self.note(TraceEvent::Fault(format!("the disk of member {id} is full until {until}")));
            if let Some(member) = self.members.get_mut(&id) {
                member.machine.disk.full_until = until;
            }
        }

        if self.death_rng.hits(rates.false_death)
            && let Some(id) = self.death_rng.pick(&members)
            && let Some(leader) = self.members.get(&id).and_then(|member| member.leader)
        {
            self.note(TraceEvent::Fault(format!(
                "member {id} hears that leader {leader} has died"
            )));
            self.put(id, Input::Died(leader));
        }

        if self.fault_rng.hits(rates.transfer) {
            let leader = self.members.values().find(|m| m.core.as_ref().is_some_and(|c| c.leads()));
            if let Some(id) = leader.map(|member| member.id) {
                self.note(TraceEvent::Fault(format!("member {id} is asked to hand over")));
                self.put(id, Input::Transfer);
            }
        }
    }

    /// With probability `rate`, picks a victim and the time until which a fault lasts.
    fn pick_victim<T: Clone>(
        &mut self,
        rate: u64,
        candidates: &[T],
        longest: Span,
    ) -> Option<(T, SimTime)> {
        if !self.fault_rng.hits(rate) {
            return None;
        }
        let until = self.now + self.fault_rng.span(Span::default(), longest);
        self.fault_rng.pick(candidates).map(|victim| (victim, until))
    }

    fn inject_network_faults(&mut self) {
        if !self.fault_rng.hits(self.plan.rates.partition) {
            return;
        }

        self.counts.partitions += 1;
        let is_long = self.fault_rng.hits(3000);
        let longest = if is_long { self.plan.longest_cut } else { Span::seconds(4) };
        let until = self.now + self.fault_rng.span(Span::millis(100), longest);
        let members = self.known_members().into_iter().map(Address::Member);
        let agents = (0..self.agents.len()).map(Address::Agent);
        let clients = (0..self.clients.len()).map(Address::Client);
        let everyone: Vec<Address> = members.chain(agents).chain(clients).collect();
        let one_way = self.fault_rng.hits(3000);
        let isolated = self.fault_rng.pick(&everyone);

        let pair = self.fault_rng.hits(3000).then(|| self.fault_rng.pick(&everyone)).flatten();
        // Partition one node from all others, one from another, or half from half.
        let halves = self.fault_rng.hits(3000);
        let here: Vec<Address> = match (halves, isolated) {
            (false, Some(isolated)) => vec![isolated],
            _ => {
                let mut half = Vec::new();
                for address in &everyone {
                    if self.fault_rng.hits(5000) {
                        half.push(*address);
                    }
                }
                half
            }
        };
        self.note(TraceEvent::Fault(format!(
            "{here:?} cut off from {pair:?} until {until}, one way: {one_way}"
        )));

        for from in &here {
            let others = everyone.iter().filter(|to| !here.contains(to));
            for to in others.filter(|to| pair.is_none_or(|pair| pair == **to)) {
                self.network.cut(*from, *to, until);
                if !one_way {
                    self.network.cut(*to, *from, until);
                }
            }
        }
    }

    fn inject_agent_faults(&mut self) -> Result<(), Violation> {
        let rates = self.plan.rates;
        let present = self.agents.iter().filter(|agent| !agent.destroyed);
        let agents: Vec<usize> = present.map(|agent| agent.index).collect();
        if let Some((index, until)) =
            self.pick_victim(rates.agent_crash, &agents, Span::seconds(12))
        {
            self.note(TraceEvent::Fault(format!("agent {index} dies")));
            self.kill_agent(index, until);
        }

        if let Some((index, until)) = self.pick_victim(rates.agent_pause, &agents, Span::seconds(6))
        {
            self.note(TraceEvent::Fault(format!("agent {index} is paused until {until}")));
            self.agents[index].paused_until = until;
        }

        if let Some((index, until)) = self.pick_victim(rates.reboot, &agents, Span::seconds(10)) {
            self.note(TraceEvent::Fault(format!("the machine of agent {index} restarts")));
            self.agents[index].processes.reboot();
            self.kill_agent(index, until);
        }

        if let Some((index, _)) = self.pick_victim(rates.destroy, &agents, Span::default()) {
            self.note(TraceEvent::Fault(format!("the machine of agent {index} is destroyed")));
            self.counts.destroyed += 1;
            let agent = &mut self.agents[index];
            agent.destroyed = true;
            agent.crash();
            agent.processes.shims.clear();
            if self.agents.len() < MAX_MACHINES {
                let pause = self.fault_rng.span(Span::millis(10), Span::seconds(5));
                self.new_machine(pause);
            }
        }

        if let Some((index, _)) = self.pick_victim(rates.kill_program, &agents, Span::default())
            && let Some((key, seen)) = self.agents[index].processes.kill_one()
        {
            let (id, fence) = key;
            self.note(TraceEvent::Process { agent: index, id, fence, what: "is killed" });
            let effects = self.agents[index].saw(key, seen, self.now);
            self.apply_effects(index, effects)?;
        }

        Ok(())
    }

    fn kill_agent(&mut self, index: usize, until: SimTime) {
        self.counts.agent_crashes += 1;
        self.agents[index].crash();
        self.at(until, Event::StartAgent(index));
    }

    /// Ends all faults: restarts everything, frees the disks, and lets programs succeed.
    pub(crate) fn calm(&mut self) {
        self.note(TraceEvent::Fault("faults end".into()));
        self.is_calm = true;
        self.network.calm();
        self.repair_gpus();
        let now = self.now;
        let members: Vec<u64> = self.known_members();
        for id in members {
            if let Some(member) = self.members.get_mut(&id) {
                member.machine.disk.slow_until = now;
                member.machine.disk.full_until = now;
            }
            self.at(now, Event::StartMember(id));
        }
        for index in 0..self.agents.len() {
            let programs = &mut self.agents[index].processes.programs;
            (programs.fails, programs.unprepared) = (0, 0);
            programs.longest = programs.longest.min(Span::seconds(5));
            programs.shortest = programs.shortest.min(programs.longest);
            self.at(now, Event::StartAgent(index));
        }
        if self.agents.iter().all(|agent| agent.destroyed) {
            self.new_machine(Span::default());
        }
    }

    /// Describes what has not converged yet after the faults ended, or returns `None` if everything
    /// has.
    pub(crate) fn unsettled(&self) -> Option<String> {
        let state = &self.history.state;
        if !self.operator_queue.is_empty() || self.clients.iter().any(|client| !client.is_idle()) {
            return Some("a client waits for an answer".into());
        }
        if let Some(reason) = self.members_unsettled() {
            return Some(reason);
        }
        if let Some(reason) = crate::replica_sets::unsettled(state) {
            return Some(reason);
        }

        for (id, node) in state.tables().nodes.iter() {
            let agent = self.agents.iter().find(|agent| agent.name == node.name);
            let is_healthy = agent.is_some_and(|agent| !agent.destroyed) && node.phase.is_ready();
            if !is_healthy {
                return Some(format!("node {} is {:?}", node.name, node.phase));
            }
            if !state.reserved(*id).is_empty() {
                return Some(format!("{} is reserved on {}", state.reserved(*id), node.name));
            }
        }

        if let Some(reason) = controlling::unsettled(state) {
            return Some(reason);
        }

        let is_done = |status: &JobStatus| {
            status.phase.is_final() || status.phase == muster_model::JobPhase::Suspended
        };
        if let Some((id, status)) = state.tables().statuses.iter().find(|(_, s)| !is_done(s)) {
            let gang = state.gang(*id).map(|gang| gang.phase);
            return Some(format!("job {id} is {:?} with its gang {gang:?}", status.phase));
        }

        let busy = self.agents.iter().find(|agent| !agent.destroyed && !agent.is_empty());
        busy.map(|agent| format!("agent {} still has {:?}", agent.index, agent.processes.shims))
    }

    fn members_unsettled(&self) -> Option<String> {
        let staying = self.staying();
        let known = self.known_members();
        let records = self.history.state.tables().members.iter().count();
        if records != staying.len() || known.len() != staying.len() {
            return Some(format!("members {known:?} run and {staying:?} are to stay"));
        }
        for member in self.members.values().filter(|member| !member.retired) {
            let Some(core) = &member.core else {
                return Some(format!("member {} is down", member.id));
            };
            let status = core.status();
            let voters: Vec<u64> = status.membership.voters.iter().map(|id| id.0).collect();
            if voters != known || status.membership.is_joint() {
                return Some(format!("member {} has the voters {voters:?}", member.id));
            }
            if status.leadership.leader.is_none() || *core.committed_state() != self.history.state {
                return Some(format!("member {} has not caught up", member.id));
            }
        }
        None
    }
}
