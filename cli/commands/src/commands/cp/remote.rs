//! Copies through `sh` and `tar` in a running replica, which see its volumes and have its rights.

pub(super) mod present;

use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use muster_client::api::exec_end::How;
use muster_client::{Client, api};
use muster_folders::tree::Receiver;
use muster_folders::tree::chunks::ChunkWriter;
use muster_model::ErrorCode;
use tokio::sync::mpsc;

use self::present::Present;
use super::progress::Counter;
use super::{Copied, pack};
use crate::exit::{EXIT_INTERRUPTED, EXIT_REFUSED, Failure};
use crate::program::{self, Input, Signals, Transport};

pub(super) const SEND_SCRIPT: &str = include_str!("send.sh");
pub(super) const RECEIVE_SCRIPT: &str =
    concat!(include_str!("target.sh"), include_str!("receive.sh"));
const COMPARE_SCRIPT: &str = concat!(include_str!("target.sh"), include_str!("compare.sh"));
/// How long a copy waits for a broken connection to come back.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(30);
const PIECE_BYTES: usize = 16 << 10;
const CHANNEL_CAPACITY: usize = 16;

/// A path in a running replica.
pub(super) struct Remote<'a> {
    pub(super) client: &'a Client,
    pub(super) target: api::ExecTarget,
    pub(super) path: &'a str,
}

impl Remote<'_> {
    /// Copies `source` to the path, or to `name` below it if that is a directory.
    pub(super) async fn upload(
        &self,
        source: &Path,
        name: &str,
        counter: &Counter,
    ) -> Result<Copied, Failure> {
        let present = self.compare(source, name).await?;
        let (pieces, stdin) = mpsc::channel(CHANNEL_CAPACITY);
        let mut output = counter.wrap(ChunkWriter::new(pieces.clone(), PIECE_BYTES, |piece| piece));
        let source = source.to_owned();
        let packing = tokio::task::spawn_blocking(move || {
            let packed = pack::pack(&source, &present, &mut output);
            // After an error, this ends the archive, so that tar adds no complaint of its own.
            let _ = output.flush();
            // An empty piece ends the input. The script may have ended already.
            let _ = pieces.blocking_send(Vec::new());
            packed
        });

        let ran = self.run(RECEIVE_SCRIPT, name, stdin, &mut io::sink()).await;
        match packing.await.map_err(io::Error::other)? {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
            packed => ran.and_then(|()| Ok(packed?)),
        }
    }

    /// Asks which files of `source` the destination has.
    async fn compare(&self, source: &Path, name: &str) -> Result<Present, Failure> {
        let question = Present::question(source);
        // An empty piece ends the input.
        let pieces: Vec<&[u8]> = question.chunks(PIECE_BYTES).chain([&[][..]]).collect();
        let (sender, stdin) = mpsc::channel(pieces.len());
        for piece in pieces {
            sender.try_send(piece.to_vec()).map_err(io::Error::other)?;
        }

        let mut answer = Vec::new();
        self.run(COMPARE_SCRIPT, name, stdin, &mut answer).await?;
        Ok(Present::parse(&answer, source.is_dir()))
    }

    /// Passes the path to a receiver.
    pub(super) async fn download(&self, receiver: Arc<Receiver>) -> Result<(), Failure> {
        let (reader, mut writer) = io::pipe()?;
        let unpacking = tokio::task::spawn_blocking(move || receiver.read_archive(reader));

        let ran = self.run(SEND_SCRIPT, "", mpsc::channel(1).1, &mut writer).await;
        // A reader that has closed the pipe has failed by itself, for example on a full disk.
        // Otherwise it accepts this byte as padding.
        let has_failed_first = writer.write_all(&[0]).is_err();
        drop(writer);
        let unpacked = unpacking.await.map_err(io::Error::other)?;
        if !has_failed_first || unpacked.is_ok() {
            ran?;
        }
        Ok(unpacked?)
    }

    async fn run(
        &self,
        script: &str,
        name: &str,
        stdin: mpsc::Receiver<Vec<u8>>,
        stdout: &mut impl Write,
    ) -> Result<(), Failure> {
        let open = api::ExecOpen {
            id: uuid::Uuid::new_v4().to_string(),
            target: Some(self.target.clone()),
            command: ["sh", "-c", script, "muster cp", self.path, name].map(str::to_owned).into(),
            stdin: !stdin.is_closed() || !stdin.is_empty(),
            linger_ms: u64::try_from(RECONNECT_TIMEOUT.as_millis()).unwrap_or(u64::MAX),
            ..api::ExecOpen::default()
        };
        let input = Input { stdin, signals: Signals::take(false)? };
        let transport = Transport::Coordinator(self.client.clone());

        let replica = &self.target.name;
        match program::run_into(&transport, &open, input, Some(RECONNECT_TIMEOUT), stdout).await? {
            How::Code(0) => Ok(()),
            How::Code(130) | How::Signal(_) => {
                Err(Failure::usage("the copy was interrupted").with_exit(EXIT_INTERRUPTED))
            }
            How::Code(127) | How::NotStarted(_) => Err(Failure::not_found(format!(
                "{replica} cannot run sh and tar; use an image that has them"
            ))),
            How::Code(_) => {
                Err(Failure::usage(format!("the copy has failed in {replica}"))
                    .with_exit(EXIT_REFUSED))
            }
            How::Gone(reason) => Err(Failure::unreachable(ErrorCode::NO_COORDINATOR, reason)),
        }
    }
}
