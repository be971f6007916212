//! A node whose programs are played by the test.

use muster_model::curves::{CurveReport, Point, ReportedCurve, Series};
use muster_model::{
    Action, Admission, Exit, ExitStatus, Metric, NodeId, NodeName, Placement, ReplicaPhase,
    Resources, StepOutputs,
};
use muster_state::{
    Accepted, Body, DataCommand, Job, NodeUnreachable, Order, RegisterNode, ReplicaReport,
    ReportReplicas, Reported,
};

use crate::member::Member;

/// The behaviour of a program in one round.
#[derive(Default)]
pub(crate) struct Played {
    /// Reported values by name: the metrics of a trial, or the output files of a step.
    pub(crate) values: Vec<(String, String)>,
    /// `None` if the program keeps running.
    pub(crate) exit_code: Option<u8>,
}

/// A node that takes every waiting gang.
pub(crate) struct Node {
    id: NodeId,
    /// The names of the jobs whose programs have exited by themselves, in order.
    pub(crate) ran: Vec<String>,
    /// A curve that every program reports: its name and the number of its points.
    pub(crate) curve: Option<(&'static str, u64)>,
}

impl Node {
    pub(crate) fn register(member: &mut Member) -> Self {
        Self::register_as(member, "n")
    }

    pub(crate) fn register_as(member: &mut Member, name: &str) -> Self {
        let register = RegisterNode {
            labels: [
                (muster_model::annotations::SERVICES, "true"),
                ("kubernetes.io/hostname", name),
            ]
            .map(|(key, value)| (key.into(), value.into()))
            .into(),
            version: env!("CARGO_PKG_VERSION").into(),
            agent: "a".into(),
            ..RegisterNode::new(
                NodeName::new(name).expect("a name"),
                "10.0.0.1".into(),
                Resources::new().with("cpu", 1_000_000),
            )
        };
        let registered = member.command(Body::RegisterNode(register)).into_result();
        let Ok(Accepted::Registered(id)) = registered else { panic!("{registered:?}") };
        let listed = DataCommand::Listed { node: id, volume: name.into() };
        member.command(Body::Data(Box::new(listed))).into_result().expect("the node exists");
        Self { id, ran: Vec::new(), curve: None }
    }

    pub(crate) fn lose(&self, member: &mut Member) {
        let lost = Body::NodeUnreachable(NodeUnreachable { node: self.id });
        member.command(lost).into_result().expect("the node exists");
    }

    /// Places the waiting gangs and advances each replica by one phase. Returns whether there was
    /// anything to do.
    pub(crate) fn advance(
        &mut self,
        member: &mut Member,
        program: impl Fn(&Job) -> Played,
    ) -> bool {
        let state = &member.state;
        let mut bodies: Vec<Body> = Vec::new();
        let waiting = state.tables().gangs.iter().filter(|(job, _)| state.is_pending(**job));
        for (job, gang) in waiting {
            let size = state.job(*job).expect("it waits").gang.size();
            let slots = (0..size).map(|_| self.id.into()).collect();
            let admission = Admission::default();
            let placement = Placement { job: *job, attempt: gang.attempt, slots, admission };
            bodies.push(Body::Schedule(Box::new(Action::Bind(placement))));
        }

        let mut reports = Vec::new();
        for ordered in state.orders_for(self.id) {
            let id = ordered.id;
            let fence = ordered.fence;
            let phase = &state.replica(id).expect("it is ordered").phase;
            let mut report = |what| reports.push(ReplicaReport { id, fence, change: what });
            match ordered.order {
                Order::Prepare(_) if *phase == ReplicaPhase::Assigned => {
                    report(Reported::Ready { store_port: None, free_port: None });
                }
                Order::Run(_) => {
                    let job = state.job(id.job).expect("it runs");
                    let Played { values, exit_code } = program(job);
                    report(Reported::Running);
                    report(if job.gang.has_outputs() {
                        Reported::Outputs(StepOutputs {
                            values: values.into_iter().collect(),
                            error: None,
                        })
                    } else {
                        let metric = |(name, value)| Metric::new(name, member.now(), value);
                        Reported::Metrics(values.into_iter().map(metric).collect())
                    });
                    if let Some((name, count)) = self.curve {
                        let points = (1..=count).map(|step| Point::new(step, 0.5)).collect();
                        let numbered = Series { points, is_thinned: false };
                        let curve = ReportedCurve { numbered, ..ReportedCurve::default() };
                        let curves = [(name.to_owned(), curve)].into();
                        report(Reported::Curves(CurveReport { curves, ..CurveReport::default() }));
                    }
                    if let Some(code) = exit_code {
                        let status = ExitStatus::Code(code);
                        report(Reported::Exited(Exit { status, after_stop: false, message: None }));
                        self.ran.push(job.key.name.to_string());
                    }
                }
                Order::Stop { .. } => {
                    let status = ExitStatus::Signal(15);
                    report(Reported::Exited(Exit { status, after_stop: true, message: None }));
                }
                _ => {}
            }
        }

        if !reports.is_empty() {
            bodies.push(Body::ReportReplicas(ReportReplicas { node: self.id, reports }));
        }
        let has_advanced = !bodies.is_empty();
        for body in bodies {
            member.command(body).into_result().expect("it fits");
        }

        has_advanced
    }

    /// Runs the controllers and the programs until neither has anything left to do.
    pub(crate) fn finish(&mut self, member: &mut Member, program: impl Fn(&Job) -> Played) {
        for _ in 0..1_000 {
            member.settle();
            if !self.advance(member, &program) {
                return;
            }
        }
        panic!("the cluster does not come to rest");
    }
}
