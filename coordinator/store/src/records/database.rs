//! An open sled database that cannot block its owner for ever when it is closed.

use std::ops::Deref;
use std::sync::mpsc;
use std::time::Duration;

const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Closing a database waits for its flush thread, and never returns if that thread has panicked on
/// a corrupt page. So another thread closes it.
#[derive(Debug)]
pub(super) struct Database(Option<sled::Db>);

impl Database {
    pub(super) fn new(db: sled::Db) -> Self {
        Self(Some(db))
    }
}

impl Deref for Database {
    type Target = sled::Db;

    fn deref(&self) -> &sled::Db {
        self.0.as_ref().expect("only `drop` takes it")
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        let db = self.0.take();
        let (closing, closed) = mpsc::channel::<()>();
        // If no thread can be started, the database is closed here, with the closure.
        let _ = std::thread::Builder::new().name("records-close".into()).spawn(move || {
            drop(db);
            drop(closing);
        });
        let _ = closed.recv_timeout(CLOSE_TIMEOUT);
    }
}
