//! The connections of the replica's copier, and of processes that wait for its last upload.

use super::Training;
use super::connection::{Connection, Peer};

impl Training {
    /// Registers a copier, replacing the previous one.
    pub(super) fn register_copier(&mut self, connection: &mut Connection) {
        self.connections.retain(|connection| connection.peer != Peer::Copier);
        self.trainers.disconnect_copier();
        self.copier_order = None;
        connection.peer = Peer::Copier;
    }

    pub(super) fn serve_copier(&mut self) {
        if self.connections_of(Peer::Copier).next().is_none() {
            self.trainers.disconnect_copier();
        } else if let Some(order) = self.trainers.copier_order(&self.address)
            && self.copier_order.as_ref() != Some(&order)
        {
            self.connections_of(Peer::Copier).for_each(|connection| connection.send(&order));
            self.copier_order = Some(order);
        }
        if !self.trainers.is_uploading() {
            for mut waiting in
                self.connections.extract_if(.., |connection| connection.peer == Peer::Flusher)
            {
                waiting.send(&serde_json::json!({"reply": "flushed"}));
            }
        }
    }
}
