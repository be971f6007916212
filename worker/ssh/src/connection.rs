//! One SSH connection: its sessions and its forwarded ports.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use russh::keys::ssh_key::private::Ed25519Keypair;
use russh::server::{Auth, ChannelOpenHandle, Config, Handler, Msg, Session};
use russh::{Channel, ChannelId, ChannelOpenFailure, Pty};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::task::JoinSet;
use uuid::Uuid;

use crate::Error;
use crate::program::{self, Program, Settings, Terminal};

/// The requests that precede a session's program wait in its queue, one for each variable.
const CHANNEL_QUEUE_LENGTH: usize = 1024;

/// Serves a connection until the client leaves.
pub(crate) async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> Result<(), Error> {
    let mut config = Config::default();
    config.keys.push(host_key().into());
    config.inactivity_timeout = None;
    config.channel_buffer_size = CHANNEL_QUEUE_LENGTH;

    let session = russh::server::run_stream(Arc::new(config), stream, Connection::default());
    match session.await?.await {
        Err(Error::Protocol(russh::Error::IO(error)))
            if error.kind() == io::ErrorKind::UnexpectedEof =>
        {
            Ok(())
        }
        served => served,
    }
}

/// Returns a new key. The protocol needs one, but the exec session already identifies the replica.
fn host_key() -> Ed25519Keypair {
    let mut seed = [0; 32];
    for half in seed.as_chunks_mut::<16>().0 {
        *half = Uuid::new_v4().into_bytes();
    }
    Ed25519Keypair::from_seed(&seed)
}

#[derive(Default)]
struct Connection {
    /// The sessions whose program has not been named yet.
    pending: HashMap<ChannelId, PendingSession>,
    tasks: JoinSet<()>,
}

struct PendingSession {
    channel: Channel<Msg>,
    settings: Settings,
}

impl Connection {
    fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        while self.tasks.try_join_next().is_some() {}
        self.tasks.spawn(task);
    }

    fn start(
        &mut self,
        id: ChannelId,
        program: Program,
        session: &mut Session,
    ) -> Result<(), Error> {
        let Some(PendingSession { channel, settings }) = self.pending.remove(&id) else {
            return Ok(session.channel_failure(id)?);
        };
        self.spawn(program::run(channel, program, settings));
        Ok(session.channel_success(id)?)
    }

    fn configure(
        &mut self,
        id: ChannelId,
        session: &mut Session,
        change: impl FnOnce(&mut Settings),
    ) -> Result<(), Error> {
        let Some(pending) = self.pending.get_mut(&id) else {
            return Ok(session.channel_failure(id)?);
        };
        change(&mut pending.settings);
        Ok(session.channel_success(id)?)
    }
}

impl Handler for Connection {
    type Error = Error;

    async fn auth_none(&mut self, _user: &str) -> Result<Auth, Error> {
        Ok(Auth::Accept)
    }

    async fn channel_open_session(
        &mut self,
        channel: Channel<Msg>,
        reply: ChannelOpenHandle,
        _session: &mut Session,
    ) -> Result<(), Error> {
        let settings = Settings::default();
        self.pending.insert(channel.id(), PendingSession { channel, settings });
        reply.accept().await;
        Ok(())
    }

    async fn channel_close(&mut self, id: ChannelId, _session: &mut Session) -> Result<(), Error> {
        self.pending.remove(&id);
        Ok(())
    }

    async fn pty_request(
        &mut self,
        id: ChannelId,
        name: &str,
        columns: u32,
        rows: u32,
        _pixel_width: u32,
        _pixel_height: u32,
        _modes: &[(Pty, u32)],
        session: &mut Session,
    ) -> Result<(), Error> {
        let size = program::terminal_size(rows, columns);
        let terminal = Terminal { name: name.to_owned(), size };
        self.configure(id, session, |settings| settings.terminal = Some(terminal))
    }

    async fn env_request(
        &mut self,
        id: ChannelId,
        name: &str,
        value: &str,
        session: &mut Session,
    ) -> Result<(), Error> {
        let variable = (name.to_owned(), value.to_owned());
        self.configure(id, session, |settings| settings.variables.push(variable))
    }

    async fn shell_request(&mut self, id: ChannelId, session: &mut Session) -> Result<(), Error> {
        self.start(id, Program::Shell, session)
    }

    async fn exec_request(
        &mut self,
        id: ChannelId,
        command: &[u8],
        session: &mut Session,
    ) -> Result<(), Error> {
        self.start(id, Program::Command(OsStr::from_bytes(command).to_owned()), session)
    }

    async fn subsystem_request(
        &mut self,
        id: ChannelId,
        name: &str,
        session: &mut Session,
    ) -> Result<(), Error> {
        if name != "sftp" {
            return Ok(session.channel_failure(id)?);
        }
        self.start(id, Program::Sftp, session)
    }

    async fn channel_open_direct_tcpip(
        &mut self,
        channel: Channel<Msg>,
        host: &str,
        port: u32,
        _origin_address: &str,
        _origin_port: u32,
        reply: ChannelOpenHandle,
        _session: &mut Session,
    ) -> Result<(), Error> {
        let host = host.to_owned();
        let connect = async move {
            let port = u16::try_from(port).map_err(io::Error::other)?;
            let stream = TcpStream::connect((host, port)).await?;
            stream.set_nodelay(true)?;
            Ok(stream)
        };
        self.spawn(forward(channel, reply, connect));
        Ok(())
    }

    async fn channel_open_direct_streamlocal(
        &mut self,
        channel: Channel<Msg>,
        path: &str,
        reply: ChannelOpenHandle,
        _session: &mut Session,
    ) -> Result<(), Error> {
        self.spawn(forward(channel, reply, UnixStream::connect(PathBuf::from(path))));
        Ok(())
    }
}

/// Connects a channel to a socket that this process opens, as any program of the replica could.
async fn forward<S: AsyncRead + AsyncWrite + Unpin>(
    channel: Channel<Msg>,
    reply: ChannelOpenHandle,
    connect: impl Future<Output = io::Result<S>>,
) {
    let Ok(mut socket) = connect.await else {
        return reply.reject(ChannelOpenFailure::ConnectFailed).await;
    };
    reply.accept().await;
    // Either side may reset its connection; the other one then sees it closed.
    let _ = tokio::io::copy_bidirectional(&mut channel.into_stream(), &mut socket).await;
}
