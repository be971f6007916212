//! A child process that writes until it is killed, and reports over a socket which writes it starts
//! and which are acknowledged. The test binary runs itself as that child.

use std::io::{self, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use muster_store::{Batch, Error, HardState, Index, LogStore, Options};
use rustix::io::Errno;

use crate::history::History;
use crate::scratch::{SEGMENT_BYTES, Scratch, bootstrap, entries, meta, options, state};

/// The test that runs as the child process, and the variable that marks it as the child.
const CHILD_TEST: &str = "writer::a_writer_tells_what_it_does";
const OPTIONS_ENV: &str = "MUSTER_STORE_WRITER";

/// An event that a writer reports before or after an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Event {
    /// The writer starts to append entries of one term and a hard state.
    Appending { first: u64, last: u64, term: u64, state: HardState },
    /// The last operation is durable.
    Acknowledged,
    /// The writer starts to write a hard state without a sync.
    WritingUnsynced(HardState),
    /// The writer starts to take a snapshot and to compact the log.
    Compacting { to: u64 },
    /// An fsync failed, and the store has stopped.
    Stopped,
}

/// A running writer.
pub(crate) struct Writer {
    child: Child,
    socket: UnixStream,
}

/// How a writer is started.
pub(crate) struct WriterOptions<'a> {
    pub(crate) dir: &'a Path,
    pub(crate) seed: u64,
    /// Acknowledges without having synced.
    pub(crate) skips_sync: bool,
    /// Additional environment variables, for the preloaded library.
    pub(crate) environment: Vec<(&'static str, String)>,
}

impl Writer {
    pub(crate) fn start(settings: &WriterOptions<'_>) -> Self {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let socket = scratch.path().join("socket");
        let listener = UnixListener::bind(&socket).expect("a socket");
        let WriterOptions { dir, seed, skips_sync, environment } = settings;
        let text = format!("{}\n{}\n{seed}\n{skips_sync}", dir.display(), socket.display());
        let child = Command::new(std::env::current_exe().expect("this test"))
            .args([CHILD_TEST, "--exact", "--nocapture"])
            .env(OPTIONS_ENV, text)
            .envs(environment.iter().map(|(name, value)| (name, value)))
            .stdout(Stdio::null())
            .spawn()
            .expect("this test can be started again");
        let (socket, _) = listener.accept().expect("the writer connects");
        Self { child, socket }
    }

    /// Returns the writer's next event, or `None` once it has exited.
    pub(crate) fn next_event(&mut self) -> Option<Event> {
        let mut bytes = [0; 65];
        self.socket.read_exact(&mut bytes).ok()?;
        Event::read(&bytes)
    }

    /// Kills the writer and returns its remaining events.
    pub(crate) fn kill(mut self) -> Vec<Event> {
        self.child.kill().expect("it runs");
        self.child.wait().expect("it was killed");
        std::iter::from_fn(|| self.next_event()).collect()
    }

    /// Waits for the writer and returns whether it exited successfully.
    pub(crate) fn wait_for_success(mut self) -> bool {
        self.child.wait().expect("it ends").success()
    }
}

impl Event {
    fn write(self, out: &mut impl Write) -> io::Result<()> {
        let words = |state: HardState| [state.term.0, state.vote, state.commit.0];
        let (tag, numbers, state) = match self {
            Self::Appending { first, last, term, state } => (1, [first, last, term], words(state)),
            Self::Acknowledged => (2, [0; 3], [0; 3]),
            Self::WritingUnsynced(state) => (3, [0; 3], words(state)),
            Self::Compacting { to } => (4, [to, 0, 0], [0; 3]),
            Self::Stopped => (5, [0; 3], [0; 3]),
        };
        let mut bytes = [0; 65];
        bytes[0] = tag;
        for (slot, number) in numbers.into_iter().chain(state).enumerate() {
            bytes[1 + slot * 8..9 + slot * 8].copy_from_slice(&number.to_le_bytes());
        }
        out.write_all(&bytes)
    }

    fn read(bytes: &[u8; 65]) -> Option<Self> {
        let number = |slot: usize| {
            u64::from_le_bytes(*bytes[1 + slot * 8..].first_chunk().expect("eight numbers"))
        };
        let state = state(number(3), number(4), number(5));
        Some(match bytes[0] {
            1 => Self::Appending { first: number(0), last: number(1), term: number(2), state },
            2 => Self::Acknowledged,
            3 => Self::WritingUnsynced(state),
            4 => Self::Compacting { to: number(0) },
            5 => Self::Stopped,
            _ => return None,
        })
    }
}

/// A seeded random number generator (SplitMix64).
pub(crate) struct Rng(pub(crate) u64);

impl Rng {
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let value = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (value ^ (value >> 31)) % bound
    }
}

/// Keeps writing until `report` returns false or a sync fails.
fn write(dir: &Path, rng: &mut Rng, skips_sync: bool, report: &mut impl FnMut(Event) -> bool) {
    // A writer that skips syncs must not get them from segment rollovers and compactions.
    let segment_bytes = if skips_sync { 4 << 20 } else { SEGMENT_BYTES };
    let options = Options { segment_bytes, ..options() };
    let (mut store, recovered) = LogStore::open(dir, &options).expect("the log opens");
    if recovered.is_none() {
        bootstrap(&mut store);
    }

    let mut term = store.last().term.0;
    let mut committed = recovered.map_or(1, |recovered| recovered.snapshot.at.index.0);
    loop {
        let last = store.last().index.0;
        let mut first = last + 1;
        if rng.below(12) == 0 {
            // A new leader overwrites what was not committed.
            term += 1;
            first -= rng.below(20).min(last - committed);
        }

        let count = 1 + rng.below(24);
        let hard_state = state(term, term % 5, committed);
        let new = entries(first..first + count, term);
        let batch =
            Batch { reset: None, entries: &new, hard_state: Some(hard_state), sync: !skips_sync };
        let begins = Event::Appending { first, last: first + count - 1, term, state: hard_state };
        if !report(begins) || !report_result(store.append(&batch), &mut store, report) {
            return;
        }

        if rng.below(5) == 0 {
            let hard_state = state(term, term % 5, committed + 1);
            let batch = Batch { hard_state: Some(hard_state), ..Batch::default() };
            if !report(Event::WritingUnsynced(hard_state)) {
                return;
            }
            // This write syncs too if it starts a segment.
            if let Err(error) = store.append(&batch) {
                report_result(Err(error), &mut store, report);
                return;
            }
        }

        if !skips_sync && store.last().index.0 > store.base().index.0 + 300 {
            committed = store.last().index.0;
            let to = committed - rng.below(100);
            if !report(Event::Compacting { to })
                || !report_result(compact(&mut store, to), &mut store, report)
            {
                return;
            }
        }
    }
}

fn compact(store: &mut LogStore, to: u64) -> Result<(), Error> {
    let mut writer = store.snapshots().begin(&meta(store.last()))?;
    writer.add(&[7; 1000])?;
    writer.finish()?;
    store.compact(Index(to))
}

/// Reports the result of an operation and returns whether to continue.
fn report_result(
    result: Result<(), Error>,
    store: &mut LogStore,
    report: &mut impl FnMut(Event) -> bool,
) -> bool {
    match result {
        Ok(()) => report(Event::Acknowledged),
        Err(Error::SyncFailed { .. }) => {
            report(Event::Stopped);
            false
        }
        // The thread that prepares segments may be the first whose sync fails.
        Err(Error::Io { source, .. }) if Errno::from_io_error(&source) == Some(Errno::IO) => {
            let next = store.append(&Batch::default());
            assert!(matches!(next, Err(Error::Stopped)), "the log has not stopped: {next:?}");
            report(Event::Stopped);
            false
        }
        Err(error) => panic!("{error}"),
    }
}

/// In the child process, writes until killed. In the parent, checks that the writer's events match
/// its writes.
#[test]
fn a_writer_tells_what_it_does() {
    let Ok(settings) = std::env::var(OPTIONS_ENV) else {
        return check_writer_in_process();
    };
    let settings: Vec<_> = settings.lines().collect();
    let [dir, socket, seed, skips_sync] = settings[..] else { panic!("orders in four lines") };
    let mut socket = UnixStream::connect(socket).expect("the test listens");
    let mut rng = Rng(seed.parse().expect("a number"));
    let skips_sync = skips_sync.parse().expect("true or false");
    write(Path::new(dir), &mut rng, skips_sync, &mut |event| event.write(&mut socket).is_ok());
}

fn check_writer_in_process() {
    let scratch = Scratch::new();
    let mut history = History::default();
    for seed in 0..3 {
        let mut left = 200;
        write(&scratch.dir, &mut Rng(seed), false, &mut |event| {
            let mut bytes = Vec::new();
            event.write(&mut bytes).expect("room in memory");
            let read = Event::read(bytes.first_chunk().expect("its length"));
            assert_eq!(read, Some(event));
            history.record(event);
            left -= 1;
            left > 0
        });
        let (_, recovered) = scratch.open();
        assert_eq!(history.check(&recovered), Ok(()));
    }
    assert!(history.acknowledged > 1000);
}
