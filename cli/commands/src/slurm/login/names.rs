//! Finds the names of runs in the arguments of a command.

use std::ops::Range;
use std::path::Path;

use muster_kinds::Resource;
use muster_model::ReplicaPath;
use muster_runs::CODE_SCHEME;
use muster_slurm::JobKey;

use crate::target::{is_job, is_type};

/// The schemes of addresses that begin with the name of a run.
const RUN_SCHEMES: [&str; 3] = ["job://", "checkpoint://", CODE_SCHEME];
/// What a Slurm job has besides jobs. Secrets, services and the like stay in the default directory.
const OTHER_KINDS: [&str; 2] = ["pods", "events"];

/// A name as the user writes it outside of a job: `train`, `train@s4711` or `train@s4711.2`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Name {
    pub(super) name: String,
    /// The Slurm job, and the run's number in it.
    pub(super) job: Option<(JobKey, u32)>,
}

impl Name {
    pub(super) fn parse(text: &str) -> Self {
        let qualified = || {
            let (name, rest) = text.split_once("@s")?;
            let (key, number) = rest.split_once('.').unwrap_or((rest, "1"));
            let job = (JobKey::parse(key)?, number.parse().ok()?);
            Some(Self { name: name.to_owned(), job: Some(job) })
        };
        qualified().unwrap_or_else(|| Self { name: text.to_owned(), job: None })
    }
}

/// An argument that contains a name which a Slurm job may have.
#[derive(Debug)]
pub(crate) struct Word<'a> {
    text: &'a mut String,
    name: Range<usize>,
    /// Whether it may also be the alias of a model or a data set, as in `resnet@s1`.
    pub(crate) may_be_alias: bool,
}

impl<'a> Word<'a> {
    /// Whether Slurm jobs have objects of a type. The empty type is that of all jobs.
    pub(crate) fn is_kind_of_job(kind: &str) -> bool {
        is_job(kind) || OTHER_KINDS.iter().any(|it| is_type(kind, it))
    }

    /// Reads `NAME` or `KIND/NAME`.
    pub(crate) fn target(text: &'a mut String) -> Option<Self> {
        let start = match text.split_once('/') {
            Some((kind, _)) if !Self::is_kind_of_job(kind) => return None,
            Some((kind, _)) => kind.len() + 1,
            None => 0,
        };
        Some(Self { name: start..text.len(), text, may_be_alias: false })
    }

    /// Reads `NAME...`, `KIND/NAME...` or `KIND NAME...`.
    pub(crate) fn targets(words: &'a mut [String]) -> Option<Vec<Self>> {
        let has_kind = words.len() > 1 && !Resource::named(&words[0]).is_empty();
        if has_kind && !Self::is_kind_of_job(&words[0]) {
            return None;
        }
        words.iter_mut().skip(has_kind.into()).map(Self::target).collect()
    }

    /// Reads `job://NAME/PATH` and the like, `[KIND/]NAME[/RANK]:PATH`, or `NAME@sID[/PATH]`.
    pub(crate) fn address(text: &'a mut String) -> Option<Self> {
        let name_at = |start: usize| {
            start..text[start..].find(['/', ':']).map_or(text.len(), |length| start + length)
        };
        if let Some(scheme) = RUN_SCHEMES.iter().find(|scheme| text.starts_with(**scheme)) {
            return Some(Self { name: name_at(scheme.len()), text, may_be_alias: false });
        }
        match ReplicaPath::parse(text, |word| !Resource::named(word).is_empty()) {
            Some(path) if text.contains("://") || !Self::is_kind_of_job(path.kind) => None,
            Some(ReplicaPath { kind, .. }) => {
                let name = name_at(if kind.is_empty() { 0 } else { kind.len() + 1 });
                Some(Self { name, text, may_be_alias: false })
            }
            None => {
                let name = name_at(0);
                let is_run = Name::parse(&text[name.clone()]).job.is_some();
                (is_run && !Path::new(text).exists()).then_some(Self {
                    name,
                    text,
                    may_be_alias: true,
                })
            }
        }
    }

    /// Returns the name as it was written.
    pub(crate) fn as_str(&self) -> &str {
        &self.text[self.name.clone()]
    }

    pub(super) fn name(&self) -> Name {
        Name::parse(self.as_str())
    }

    /// Whether it names a Slurm job.
    pub(crate) fn is_qualified(&self) -> bool {
        self.name().job.is_some()
    }

    /// Whether it is an address that takes only `NAME@NUMBER`.
    pub(super) fn needs_number(&self) -> bool {
        self.text.starts_with(CODE_SCHEME)
    }

    /// Puts in the name by which the job's coordinator knows the run.
    pub(super) fn rename(self, name: &str) {
        self.text.replace_range(self.name, name);
        if self.may_be_alias {
            self.text.insert_str(0, "job://");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_may_have_a_job_and_a_number() {
        let job = |text| Name::parse(text).job.map(|(key, number)| format!("{key} {number}"));
        assert_eq!(job("a@s7").as_deref(), Some("7 1"));
        assert_eq!(job("a.b@s7-0-3.2").as_deref(), Some("7-0-3 2"));
        assert_eq!(["a", "a@2", "a@stable", "a@s7.", "a@s"].map(job), [const { None }; 5]);
    }

    #[test]
    fn only_the_name_in_an_address_is_replaced() {
        for (address, expected) in [
            ("a@s7:out/x", Some("b:out/x")),
            ("pytorchjob/a@s7.2/0:out", Some("pytorchjob/b/0:out")),
            ("job://a/out", Some("job://b/out")),
            ("checkpoint://a@s7:best/x", Some("checkpoint://b:best/x")),
            ("code://a@s7", Some("code://b")),
            ("a@s7/out", Some("job://b/out")),
            ("notebook/a:x", None),
            ("model://a@s7", None),
            ("a@2", None),
            ("./a:x", None),
        ] {
            let mut text = address.to_owned();
            let is_run = Word::address(&mut text).map(|word| word.rename("b")).is_some();
            assert_eq!(is_run.then_some(&*text), expected, "{address}");
        }
    }
}
