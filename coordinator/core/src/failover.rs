//! Fast failover after the death of another member.

use muster_consensus::MemberId;

use crate::member::Member;

impl<R, L> Member<R, L> {
    /// Reports that another member's process has died, which is a stronger claim than being
    /// unreachable: see [`muster_consensus::Node::report_dead`]. If it was the leader, the others
    /// replace it without waiting for a timeout.
    pub fn report_dead(&mut self, member: MemberId) {
        self.node.report_dead(member);
    }
}
