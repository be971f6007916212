//! A test registry with fault injection.

use std::collections::{BTreeMap, VecDeque};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::thread;

use super::image::{TestImage, digest};

/// A fault to inject into a response.
#[derive(Debug, Clone)]
pub(crate) enum Fault {
    /// Responds with this status line and any further headers.
    Status(&'static str),
    /// Responds with status 403 and this body.
    Refusal(&'static str),
    /// Closes the connection after this many bytes of the body.
    Cut(usize),
    /// Stalls after this many bytes of the body.
    Silence(usize),
    /// Sends these bytes instead of the correct ones.
    Other(Vec<u8>),
}

/// A request: method and path, `Range`, `Authorization`, body.
#[derive(Debug, Clone, Default)]
pub(crate) struct Request {
    pub(crate) line: String,
    pub(crate) range: Option<usize>,
    pub(crate) authorization: String,
    pub(crate) body: String,
}

#[derive(Default)]
struct State {
    /// Response bodies by path.
    files: BTreeMap<String, Vec<u8>>,
    /// The faults for upcoming requests, by path suffix.
    faults: Vec<(String, VecDeque<Fault>)>,
    requests: Vec<Request>,
    /// Stalled connections, which are kept open.
    silent: Vec<TcpStream>,
}

pub(crate) struct Server {
    pub(crate) address: SocketAddr,
    shared: Arc<(Mutex<State>, Condvar)>,
}

impl Server {
    pub(crate) fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("it listens");
        let shared: Arc<(Mutex<State>, Condvar)> = Arc::default();
        let own = Arc::clone(&shared);
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let shared = Arc::clone(&own);
                // Errors are ignored, because clients may disconnect.
                thread::spawn(move || serve(&stream, &shared));
            }
        });
        Self { address, shared }
    }

    /// Publishes an image under a tag and returns its reference.
    pub(crate) fn put(&self, tag: &str, test_image: &TestImage) -> String {
        let mut state = self.state();
        for (digest, blob) in &test_image.blobs {
            state.files.insert(format!("/v2/a/blobs/{digest}"), blob.clone());
        }
        drop(state);
        self.put_manifest(tag, &test_image.manifest)
    }

    pub(crate) fn put_manifest(&self, tag: &str, manifest: &[u8]) -> String {
        for name in [tag, &digest(manifest)] {
            self.file(&format!("/v2/a/manifests/{name}"), manifest);
        }
        format!("{}/a:{tag}", self.address)
    }

    pub(crate) fn file(&self, path: &str, content: &[u8]) {
        self.state().files.insert(path.to_owned(), content.to_vec());
    }

    pub(crate) fn fail(&self, path: &str, faults: impl IntoIterator<Item = Fault>) {
        self.state().faults.push((path.to_owned(), faults.into_iter().collect()));
    }

    /// The requests so far whose line has this text.
    pub(crate) fn requests(&self, text: &str) -> Vec<Request> {
        let state = self.state();
        state.requests.iter().filter(|request| request.line.contains(text)).cloned().collect()
    }

    /// Waits for a request whose line has this text.
    pub(crate) fn asked(&self, text: &str) {
        let (state, changed) = &*self.shared;
        let state = state.lock().expect("nobody panics");
        let missing =
            |state: &mut State| !state.requests.iter().any(|request| request.line.contains(text));
        drop(changed.wait_while(state, missing).expect("nobody panics"));
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.shared.0.lock().expect("nobody panics")
    }
}

fn serve(stream: &TcpStream, shared: &(Mutex<State>, Condvar)) -> Option<()> {
    let mut reader = BufReader::new(stream);
    loop {
        let mut request = Request::default();
        reader.read_line(&mut request.line).ok().filter(|length| *length > 0)?;
        let mut length = 0;
        loop {
            let mut header = String::new();
            reader.read_line(&mut header).ok().filter(|length| *length > 0)?;
            let Some((name, value)) = header.trim_end().split_once(": ") else { break };
            match &*name.to_ascii_lowercase() {
                "range" => {
                    let start = value.strip_prefix("bytes=").and_then(|v| v.strip_suffix('-'));
                    request.range = start.and_then(|start| start.parse().ok());
                }
                "authorization" => request.authorization = value.to_owned(),
                "content-length" => length = value.parse().ok()?,
                _ => {}
            }
        }

        let mut body = vec![0; length];
        reader.read_exact(&mut body).ok()?;
        request.body = String::from_utf8(body).ok()?;
        let target = request.line.split(' ').nth(1)?.to_owned();
        let path = target.split('?').next()?.to_owned();
        let (file, fault) = {
            let mut state = shared.0.lock().ok()?;
            state.requests.push(request.clone());
            shared.1.notify_all();
            let mut faults = state.faults.iter_mut().filter(|(end, _)| path.ends_with(end));
            let fault = faults.find_map(|(_, faults)| faults.pop_front());
            (state.files.get(&path).cloned(), fault)
        };

        let mut to = stream;
        let (mut file, status) = match (file, &fault) {
            (_, Some(Fault::Status(status))) => {
                write!(to, "HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n").ok()?;
                continue;
            }
            (_, Some(Fault::Refusal(body))) => (body.as_bytes().to_vec(), "403 Forbidden"),
            (_, Some(Fault::Other(bytes))) => (bytes.clone(), "200 OK"),
            (None, _) => {
                write!(to, "HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n").ok()?;
                continue;
            }
            (Some(file), _) => (file, if request.range.is_some() { "206 Part" } else { "200 OK" }),
        };
        if status == "206 Part" {
            file.drain(..request.range.unwrap_or_default().min(file.len()));
        }

        if request.line.starts_with("HEAD") {
            write!(to, "HTTP/1.1 {status}\r\nDocker-Content-Digest: {}\r\n\r\n", digest(&file))
                .ok()?;
            continue;
        }

        write!(to, "HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n", file.len()).ok()?;
        match fault {
            Some(Fault::Cut(length)) => return to.write_all(&file[..length]).ok(),
            Some(Fault::Silence(length)) => {
                to.write_all(&file[..length]).ok()?;
                shared.0.lock().ok()?.silent.push(stream.try_clone().ok()?);
                return None;
            }
            _ => to.write_all(&file).ok()?,
        }
    }
}
