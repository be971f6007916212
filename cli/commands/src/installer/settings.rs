//! `agent.env`, from which the agent's unit takes its variables. Owners may add lines to it.

use std::io;
use std::path::Path;
use std::process::Command;

const SERVERS: &str = "MUSTER_SERVER";
const OPTIONS: &str = "MUSTER_OPTIONS";

pub(super) struct Settings {
    lines: Vec<String>,
}

impl Settings {
    pub(super) fn read(path: &Path) -> io::Result<Self> {
        let text = muster_disk::read_text_optional(path)?.unwrap_or_default();
        Ok(Self { lines: text.lines().map(str::to_owned).collect() })
    }

    pub(super) fn with(mut self, servers: &str, options: &[String]) -> Self {
        self.set(SERVERS, servers);
        if !options.is_empty() {
            self.set(OPTIONS, &options.join(" "));
        }
        self
    }

    fn set(&mut self, name: &str, value: &str) {
        let new = format!("{name}={value}");
        let is_old = |line: &&mut String| variable(line).is_some_and(|(found, _)| found == name);
        match self.lines.iter_mut().rfind(is_old) {
            Some(old) => *old = new,
            None => self.lines.push(new),
        }
    }

    pub(super) fn text(&self) -> String {
        self.lines.join("\n") + "\n"
    }

    /// Returns the command that a unit would run.
    pub(super) fn agent_command(&self, program: &Path, data: &Path) -> Command {
        let variables = || self.lines.iter().filter_map(|line| variable(line));
        let options = variables().rfind(|(name, _)| *name == OPTIONS).unwrap_or_default().1;

        let mut command = Command::new(program);
        command.arg("--data-dir").arg(data).arg("agent").args(options.split_whitespace());
        command.envs(variables()).current_dir("/");
        command
    }
}

fn variable(line: &str) -> Option<(&str, &str)> {
    let (name, value) = line.trim().split_once('=')?;
    (!name.starts_with(['#', ';'])).then(|| (name.trim(), value.trim().trim_matches(['"', '\''])))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_owners_lines_and_options_stay() {
        let old = "#MUSTER_SERVER=x\nMUSTER_SERVER=old\nMUSTER_OPTIONS=\"--no-cgroups\"\nA=b\n";
        let settings =
            Settings { lines: old.lines().map(str::to_owned).collect() }.with("new", &[]);
        assert_eq!(settings.text(), old.replace("old", "new"));

        let command = settings.agent_command(Path::new("muster"), Path::new("data"));
        assert_eq!(command.get_args().last().unwrap(), "--no-cgroups");
    }
}
