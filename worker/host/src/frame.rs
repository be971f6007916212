//! Length-prefixed protobuf messages on a Unix socket. The prefix is a 32-bit big-endian integer.

use std::io;

use prost::Message;

const DEFAULT_MAX_MESSAGE_BYTES: usize = 1 << 20;

/// Encodes a message with its length prefix.
pub fn encode(message: &impl Message) -> Vec<u8> {
    let length = message.encoded_len();
    let mut bytes = Vec::with_capacity(length + 4);
    bytes.extend(u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes());
    // Writing to a vector cannot fail.
    let _ = message.encode(&mut bytes);
    bytes
}

/// Splits received bytes into messages.
#[derive(Debug)]
pub struct Frames {
    received: Vec<u8>,
    max_length: usize,
}

impl Default for Frames {
    fn default() -> Self {
        Self::up_to(DEFAULT_MAX_MESSAGE_BYTES)
    }
}

impl Frames {
    /// Creates a decoder for messages of at most `max_length` bytes.
    pub fn up_to(max_length: usize) -> Self {
        Self { received: Vec::new(), max_length }
    }

    /// Adds received bytes.
    pub fn extend(&mut self, bytes: &[u8]) {
        self.received.extend_from_slice(bytes);
    }

    /// Returns the next complete message.
    ///
    /// # Errors
    /// Fails if the message is too long or cannot be decoded.
    pub fn take<T: Message + Default>(&mut self) -> io::Result<Option<T>> {
        let Some((head, rest)) = self.received.split_first_chunk::<4>() else { return Ok(None) };
        let length = usize::try_from(u32::from_be_bytes(*head)).unwrap_or(usize::MAX);
        if length > self.max_length {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "a message is too long"));
        }
        let Some(bytes) = rest.get(..length) else { return Ok(None) };
        let message = T::decode(bytes)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.to_string()))?;
        self.received.drain(..length + 4);
        Ok(Some(message))
    }
}

#[cfg(test)]
mod tests {
    use muster_proto::v1 as wire;

    use super::*;

    #[test]
    fn messages_are_complete_however_the_bytes_arrive() {
        let message =
            wire::ExecOutput { body: Some(wire::exec_output::Body::Stdout(vec![7; 300].into())) };
        let bytes =
            [encode(&message), encode(&wire::ExecOutput::default()), encode(&message)].concat();
        let mut frames = Frames::default();
        let mut found = Vec::new();
        for byte in bytes {
            frames.extend(&[byte]);
            found.extend(frames.take::<wire::ExecOutput>().unwrap());
        }
        assert_eq!(found, [message.clone(), wire::ExecOutput::default(), message]);
    }

    #[test]
    fn other_bytes_are_refused() {
        let mut frames = Frames::default();
        frames.extend(b"GET / HTTP/1.1");
        assert!(frames.take::<wire::ExecOutput>().is_err());
        let mut frames = Frames::default();
        frames.extend(&[0, 0, 0, 2, 0xff, 0xff]);
        assert!(frames.take::<wire::ExecOutput>().is_err());
    }
}
