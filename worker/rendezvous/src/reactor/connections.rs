//! The table of connections, keyed by IDs that are never reused.

use rustix::io::Errno;

use super::connection::Connection;

/// Identifies a connection by its slot and the slot's generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ConnectionId {
    slot: u32,
    generation: u32,
}

/// The connections that are open.
#[derive(Debug, Default)]
pub(crate) struct Connections {
    slots: Vec<Slot>,
    free: Vec<u32>,
    /// Slots that were freed in this iteration. Its remaining events may still refer to their
    /// connections.
    freed: Vec<u32>,
    len: usize,
}

#[derive(Debug)]
struct Slot {
    generation: u32,
    connection: Option<Box<Connection>>,
}

impl Connections {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Allocates an ID and inserts the connection that `make` creates for it.
    pub(crate) fn insert(
        &mut self,
        make: impl FnOnce(ConnectionId) -> Result<Connection, Errno>,
    ) -> Result<(), Errno> {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot { generation: 0, connection: None });
            (self.slots.len() - 1) as u32
        });
        let entry = &mut self.slots[slot as usize];
        match make(ConnectionId { slot, generation: entry.generation }) {
            Ok(connection) => {
                entry.connection = Some(Box::new(connection));
                self.len += 1;
                Ok(())
            }
            Err(errno) => {
                self.free.push(slot);
                Err(errno)
            }
        }
    }

    pub(crate) fn get_mut(&mut self, id: ConnectionId) -> Option<&mut Connection> {
        let slot = self.slots.get_mut(id.slot as usize)?;
        if slot.generation == id.generation { slot.connection.as_deref_mut() } else { None }
    }

    pub(crate) fn remove(&mut self, id: ConnectionId) -> Option<Box<Connection>> {
        self.get_mut(id)?;
        let slot = &mut self.slots[id.slot as usize];
        let connection = slot.connection.take()?;
        slot.generation = slot.generation.wrapping_add(1);
        self.freed.push(id.slot);
        self.len -= 1;
        Some(connection)
    }

    /// Makes the freed slots available again, once all events of an iteration are handled.
    pub(crate) fn end_iteration(&mut self) {
        self.free.append(&mut self.freed);
    }
}

impl From<u64> for ConnectionId {
    fn from(token: u64) -> Self {
        Self { slot: token as u32, generation: (token >> 32) as u32 }
    }
}

impl From<ConnectionId> for u64 {
    fn from(id: ConnectionId) -> Self {
        u64::from(id.generation) << 32 | u64::from(id.slot)
    }
}
