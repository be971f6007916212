//! What `muster describe` and the page of a job begin with.

use std::collections::{BTreeMap, BTreeSet};

use muster_model::observation::Observation;
use muster_model::run_record::{Code, ParsedSettings, Python};
use muster_model::run_summary::RunSummary;
use muster_outputs::in_place::{Custody, Entry};
use serde::{Deserialize, Serialize};

use crate::settings::{covers, parsed_option, setting_text};
use crate::{CODE_SCHEME, parameters};

/// How many lines a field has, apart from the one that counts the others.
const MAX_LINES: usize = 12;

/// The record of a run, as far as the caller may see it.
#[derive(Debug, Serialize, Deserialize)]
pub struct Description {
    #[serde(flatten)]
    pub run: RunSummary,
    pub code: Code,
    /// The git commit, followed by `-dirty` if tracked files were edited.
    pub commit: Option<String>,
    pub python: Option<Python>,
    /// All settings that its program has parsed.
    #[serde(default)]
    pub parsed_settings: ParsedSettings,
    /// What a run in place has read and written.
    pub observation: Option<Observation>,
    /// What it has written outside a private workspace, and where that is. `None` if the caller may
    /// not read its code.
    pub wrote: Option<Vec<Entry>>,
    /// The address that is mounted at each path. It is `None` for the outputs of a deleted job.
    pub data: BTreeMap<String, Option<String>>,
}

impl Description {
    /// Replaces the outputs by the list that the run's node has now.
    pub fn set_outputs(&mut self, entries: Vec<Entry>) {
        if self.observation.as_ref().is_some_and(|it| it.outputs.is_some()) {
            self.wrote = Some(entries);
        }
    }

    /// Returns the labels and the lines of what is known besides the command.
    pub fn fields(&self) -> Vec<(&'static str, Vec<String>)> {
        let data = self.data.iter().map(|(path, address)| {
            format!("{} at {path}", address.as_deref().unwrap_or("the outputs of a deleted job"))
        });
        let python = self.python.iter();
        let python = python.map(|it| format!("{}, {} packages", it.version, it.packages.len()));
        let metrics = self.run.results().into_iter();
        // Programs report their values with the precision of an `f32`.
        let metrics = metrics.map(|(name, value)| format!("{name} = {}", value as f32));

        let mark = &self.run.mark;
        let mut fields = vec![
            ("Note", mark.note.iter().flat_map(|note| note.lines()).map(str::to_owned).collect()),
            ("Marked", Vec::from_iter(mark.is_marked.then(|| "not deleted in bulk".to_owned()))),
            ("Repeats", self.run.repeats.iter().cloned().collect()),
            ("Continues", self.run.continues.clone()),
            ("Settings", self.settings()),
            ("Result", metrics.collect()),
            ("Code", self.code()),
            ("Python", python.collect()),
            ("Data", data.collect()),
            ("Wrote", self.wrote.iter().flatten().map(output_line).collect()),
        ];
        fields.retain(|(_, lines)| !lines.is_empty());
        for (_, lines) in fields.iter_mut().filter(|(_, lines)| lines.len() > MAX_LINES + 1) {
            let others = lines.drain(MAX_LINES..).count();
            lines.push(format!("and {others} more"));
        }
        fields
    }

    /// Lists what differs from other runs, then the options of the command, then the defaults.
    fn settings(&self) -> Vec<String> {
        let parsed = &self.parsed_settings;
        let mut all: Vec<(&str, String)> = Vec::new();
        for (name, value) in &self.run.settings {
            let is_uncertain = self.run.uncertain_settings.contains(name);
            if !parsed.iter().any(|(other, it)| it == value && covers(other, name)) {
                all.push((name, setting_text(value, is_uncertain)));
            }
        }
        let words: Vec<&str> = self.run.command.iter().map(String::as_str).collect();
        for (option, text) in parameters::of_command(&words) {
            let used = parsed_option(parsed, option);
            all.push(used.map_or((option, text), |(name, it)| (name, setting_text(it, false))));
        }
        all.extend(parsed.iter().map(|(name, it)| (name.as_str(), setting_text(it, false))));

        let mut seen = BTreeSet::new();
        let lines = all.into_iter().map(|(name, value)| format!("{name} = {value}"));
        lines.filter(|line| seen.insert(line.clone())).collect()
    }

    fn code(&self) -> Vec<String> {
        let mut lines = Vec::new();
        match (&self.code, self.run.id()) {
            (Code::Stored(_), Some(run)) => {
                lines.push(format!("recorded as {CODE_SCHEME}{run}"));
            }
            (Code::Stored(_) | Code::Forbidden, _) => lines.push("recorded".into()),
            (Code::Expired, _) => {
                lines.push("missing; its record has expired, or was lost in a restore".into());
            }
            (Code::NotRecorded, _) => {}
        }
        lines.extend(self.commit.iter().map(|commit| format!("commit {commit}")));
        for path in self.observation.iter().flat_map(|it| &it.edited) {
            lines.push(format!("{path} was edited after the submission; the record has what ran"));
        }
        for path in self.observation.iter().flat_map(|it| &it.uncertain) {
            lines.push(format!("{path} changed while it ran, so it may have read another version"));
        }
        lines
    }
}

fn output_line(Entry { output, custody }: &Entry) -> String {
    let mut facts = vec![match &output.link {
        Some(target) => format!("link to {target}"),
        None => muster_disk::human_size(output.size),
    }];
    facts.extend(output.files.map(|files| match files {
        1 => "1 file".to_owned(),
        _ => format!("{files} files"),
    }));
    facts.extend((!output.writer.is_own()).then(|| "perhaps not by this run".to_owned()));
    let custody = match custody {
        Custody::Kept => "kept",
        Custody::OnlyCopy => "kept; the original has changed",
        Custody::Copying => "being copied",
        Custody::OnlyFolder => "no copy is kept",
        Custody::Lost => "lost",
        Custody::Unknown => "no copy is known",
    };
    facts.push(custody.to_owned());
    format!("{} ({})", output.path, facts.join(", "))
}
