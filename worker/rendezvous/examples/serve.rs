//! A standalone rendezvous store for tests and benchmarks: `serve [--port N] [--world-size N]`.
//!
//! It prints its port and its startup time in seconds on the first line of stdout, prints events on
//! stderr, and serves until stdin is closed.

use std::error::Error;
use std::io::{Read, Write, stdin, stdout};
use std::time::Instant;

use muster_rendezvous::{Options, Reservation, Server};

fn main() -> Result<(), Box<dyn Error>> {
    let mut options =
        Options { events: Some(Box::new(|event| eprintln!("{event}"))), ..Options::default() };
    let mut port = None;
    let mut arguments = std::env::args().skip(1);
    while let Some(argument) = arguments.next() {
        let mut value = || arguments.next().ok_or(format!("{argument} needs a number"));
        match argument.as_str() {
            "--port" => port = Some(value()?.parse()?),
            "--world-size" => options.world_size = Some(value()?.parse()?),
            other => return Err(format!("unknown argument {other}").into()),
        }
    }
    let begin = Instant::now();
    let server = Server::start(Reservation::bind(port)?, options)?;
    println!("{} {:.6}", server.port(), begin.elapsed().as_secs_f64());
    stdout().flush()?;
    // Serve until the parent closes stdin.
    stdin().read_to_end(&mut Vec::new())?;
    server.close();
    Ok(())
}
