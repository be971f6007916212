//! Reads the stack of a Python with py-spy, without stopping it or reading its variables.

use std::error::Error;

use muster_shim::Frame;
use py_spy::config::LockingStrategy;
use py_spy::{Config, PythonSpy};

/// A read fails if the stack changes meanwhile.
const MAX_READ_ATTEMPTS: usize = 5;

/// The implementation of [`muster_shim::StackReader`].
pub(crate) fn read(pid: i32) -> Result<Vec<Frame>, Box<dyn Error>> {
    let config = Config {
        blocking: LockingStrategy::NonBlocking,
        full_filenames: true,
        collect_thread_names: false,
        ..Config::default()
    };
    let mut spy = PythonSpy::new(pid, &config)?;
    let mut threads = spy.get_stack_traces();
    for _ in 1..MAX_READ_ATTEMPTS {
        threads = threads.or_else(|_| spy.get_stack_traces());
    }

    // Python lists the newest thread first.
    let main = threads?.pop();
    let frames = main.into_iter().flat_map(|thread| thread.frames).map(|frame| {
        // Without its class, as in the module's answers.
        let function = frame.name.rsplit('.').next().unwrap_or_default();
        Frame::new(function, &frame.filename, frame.line)
    });
    Ok(frames.collect())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use rustix::process::{Pid, WaitOptions, waitpid};

    use super::*;

    #[test]
    fn the_main_thread_of_a_stopped_process_is_read() {
        let program = "import os, signal, threading\n\
            threading.Thread(target=signal.pause).start()\n\
            class Model:\n    def stop(self): os.kill(os.getpid(), signal.SIGSTOP)\n\
            Model().stop()";
        let mut child = Command::new("python3").args(["-c", program]).spawn().unwrap();
        waitpid(Some(Pid::from_child(&child)), WaitOptions::UNTRACED).unwrap();
        let frames = read(child.id().cast_signed());
        child.kill().unwrap();
        child.wait().unwrap();

        let frames: Vec<String> = frames.unwrap().iter().map(Frame::to_string).collect();
        assert_eq!(frames, ["stop (<string>:4)", "<module> (<string>:5)"]);
    }
}
