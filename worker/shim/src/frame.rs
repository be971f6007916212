//! Protobuf messages on a Unix socket, each after its length in four bytes, most significant first.

use std::io;

use prost::Message;

/// The longest message by default, in bytes.
const LONGEST: usize = 1 << 20;

/// A message with its length.
#[must_use]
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
    longest: usize,
}

impl Default for Frames {
    fn default() -> Self {
        Self::up_to(LONGEST)
    }
}

impl Frames {
    /// For messages of at most so many bytes.
    #[must_use]
    pub fn up_to(longest: usize) -> Self {
        Self { received: Vec::new(), longest }
    }

    /// Adds received bytes.
    pub fn extend(&mut self, bytes: &[u8]) {
        self.received.extend_from_slice(bytes);
    }

    /// The next complete message.
    ///
    /// # Errors
    /// When the bytes are not a message.
    pub fn take<T: Message + Default>(&mut self) -> io::Result<Option<T>> {
        let Some((head, rest)) = self.received.split_first_chunk::<4>() else { return Ok(None) };
        let length = usize::try_from(u32::from_be_bytes(*head)).unwrap_or(usize::MAX);
        if length > self.longest {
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
        let one =
            wire::ExecOutput { body: Some(wire::exec_output::Body::Stdout(vec![7; 300].into())) };
        let bytes = [encode(&one), encode(&wire::ExecOutput::default()), encode(&one)].concat();
        let mut frames = Frames::default();
        let mut found = Vec::new();
        for byte in bytes {
            frames.extend(&[byte]);
            found.extend(frames.take::<wire::ExecOutput>().unwrap());
        }
        assert_eq!(found, [one.clone(), wire::ExecOutput::default(), one]);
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
