//! The connections of the replica's copier, and of processes that wait for its last upload.

use super::Training;
use super::connection::{Connection, Peer};

impl Training {
    /// A new copier takes the place of the one before.
    pub(super) fn welcome_copier(&mut self, connection: &mut Connection) {
        self.connections.retain(|one| one.peer != Peer::Copier);
        self.trainers.copier_left();
        self.copier_order = None;
        connection.peer = Peer::Copier;
    }

    pub(super) fn serve_copier(&mut self) {
        if self.of(Peer::Copier).next().is_none() {
            self.trainers.copier_left();
        } else if let Some(order) = self.trainers.copier_order(&self.address)
            && self.copier_order.as_ref() != Some(&order)
        {
            self.of(Peer::Copier).for_each(|one| one.send(&order));
            self.copier_order = Some(order);
        }
        if !self.trainers.is_uploading() {
            for mut waiting in self.connections.extract_if(.., |one| one.peer == Peer::Flusher) {
                waiting.send(&serde_json::json!({"reply": "flushed"}));
            }
        }
    }
}
