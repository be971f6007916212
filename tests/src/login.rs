//! A `muster login` that waits for its sign-in.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::process::{Child, ChildStderr, Command, Stdio};

use crate::binary::Outcome;

/// A running `muster login` that has printed the address at which to sign in.
#[derive(Debug)]
pub struct PendingLogin {
    /// The provider's authorization URL.
    pub url: String,
    process: Option<Child>,
    messages: BufReader<ChildStderr>,
}

impl PendingLogin {
    /// Starts the command, and waits for the address.
    ///
    /// # Panics
    /// Panics if the command ends without printing one.
    pub fn start(mut command: Command) -> Self {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut process = command.spawn().expect("muster runs");
        let messages = BufReader::new(process.stderr.take().expect("a pipe"));
        let mut login = Self { url: String::new(), process: Some(process), messages };

        let mut text = String::new();
        loop {
            let length = login.messages.read_line(&mut text).expect("messages are text");
            assert!(length > 0, "muster login printed no address:\n{text}");
            if let Some(url) = text.lines().map(str::trim).find(|line| line.starts_with("http")) {
                url.clone_into(&mut login.url);
                return login;
            }
        }
    }

    /// Returns the confirmation code on a page.
    ///
    /// # Panics
    /// Panics if the page has none.
    #[track_caller]
    pub fn code_on(page: &str) -> &str {
        let (_, rest) = page.split_once("<p id=code>").unwrap_or_else(|| panic!("no code: {page}"));
        rest.split('<').next().unwrap_or_default()
    }

    /// Types the lines, closes standard input, and waits for the command.
    ///
    /// # Panics
    /// Panics if the command does not read them.
    pub fn finish(mut self, lines: &[&str]) -> Outcome {
        let mut process = self.process.take().expect("only this method takes it");
        for line in lines {
            writeln!(process.stdin.as_mut().expect("a pipe"), "{line}").expect("muster reads");
        }
        let mut output = process.wait_with_output().expect("muster can be awaited");
        self.messages.read_to_end(&mut output.stderr).expect("the pipe can be read");
        Outcome::of(output)
    }
}

impl Drop for PendingLogin {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}
