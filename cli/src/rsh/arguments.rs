//! Parses the command line of ssh.

/// The options of ssh that take a value.
const OPTIONS_WITH_VALUE: &str = "BbcDEeFIiJLlmOoPpQRSWw";
/// The options that ask for more than running a command, such as a tunnel.
const OPTIONS_OF_SSH_ALONE: &str = "DfGJLNOQRsVWw";

/// A command and its target.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Call {
    pub(super) container: String,
    pub(super) host: String,
    pub(super) command: String,
    /// Whether the command gets standard input, which `-n` turns off.
    pub(super) reads_input: bool,
    /// Whether it has an option that only ssh itself can follow.
    pub(super) needs_ssh: bool,
}

impl Call {
    /// Whether a word of the command is a path of this program.
    pub(super) fn runs(&self, program: &str) -> bool {
        self.command.split([' ', ';', '"']).any(|word| word.rsplit('/').next() == Some(program))
    }
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Error {
    #[error("--container needs a name")]
    NoContainer,
    #[error("usage: muster rsh [--container NAME] HOST COMMAND...")]
    NoHost,
}

/// Like ssh, this accepts options on both sides of the host. Without a command, a shell reads the
/// commands from standard input.
pub(super) fn parse(words: &[String]) -> Result<Call, Error> {
    let mut words = words.iter().peekable();
    let mut container = String::new();
    let mut host = None;
    let mut flags = String::new();
    let mut has_options = true;
    while let Some(word) =
        words.next_if(|word| host.is_none() || has_options && word.starts_with('-'))
    {
        let option = if has_options { word.strip_prefix('-') } else { None };
        match option {
            None => host = word.rsplit('@').next(),
            Some("-") => has_options = false,
            Some("-container") => container.clone_from(words.next().ok_or(Error::NoContainer)?),
            Some(letters) => {
                // The value of an option is the rest of its word, or else the next word.
                let with_value = letters.find(|letter| OPTIONS_WITH_VALUE.contains(letter));
                flags += &letters[..with_value.map_or(letters.len(), |at| at + 1)];
                if with_value.is_some_and(|at| at + 1 == letters.len()) {
                    words.next();
                }
            }
        }
    }

    let command = words.map(String::as_str).collect::<Vec<_>>().join(" ");
    Ok(Call {
        container,
        host: host.ok_or(Error::NoHost)?.to_owned(),
        command: if command.trim().is_empty() { "exec sh".to_owned() } else { command },
        reads_input: !flags.contains('n'),
        needs_ssh: flags.contains(|flag| OPTIONS_OF_SSH_ALONE.contains(flag)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(line: &str) -> Result<Call, Error> {
        parse(&line.split('|').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn the_arguments_of_launchers_and_scripts_are_accepted() {
        for (line, container, command) in [
            // Open MPI quotes for the shell, and begins with a space.
            ("-o|ConnectionAttempts=10|w-0| orted|-mca|\"env\"", "", " orted -mca \"env\""),
            ("-x|w-0|\"/bin/proxy\"|--proxy-id|0", "", "\"/bin/proxy\" --proxy-id 0"),
            ("--container|mpi|-q|root@w-0|true", "mpi", "true"),
            ("-2|-a|-x|-lann|w-0|ls|-L", "", "ls -L"),
            ("-qp|22|-oLogLevel=quiet|w-0|-i|key|--|-x", "", "-x"),
            ("w-0", "", "exec sh"),
        ] {
            let expected = Call {
                container: container.into(),
                host: "w-0".into(),
                command: command.into(),
                reads_input: true,
                needs_ssh: false,
            };
            assert_eq!(call(line), Ok(expected), "{line}");
        }
    }

    #[test]
    fn options_that_change_the_call_are_noticed() {
        assert!(!call("-qn|w-0|true").unwrap().reads_input);
        assert!(call("w-0|-L80:localhost:80").unwrap().needs_ssh);
        assert_eq!(call("-o|w-0"), Err(Error::NoHost));
    }
}
