//! Selects rows by words, by comparisons such as `loss<0.1`, by state and by age.

use std::cmp::Ordering;

use muster_apimachinery::Query;
use muster_model::{Millis, Timestamp};

use super::column::{Column, SortKey, Statistic};
use super::record::Record;

const MAX_TERMS: usize = 16;
/// Longer ones come first, because they start with shorter ones.
const OPERATORS: [(&str, &[Ordering]); 7] = [
    ("<=", &[Ordering::Less, Ordering::Equal]),
    (">=", &[Ordering::Greater, Ordering::Equal]),
    ("!=", &[Ordering::Less, Ordering::Greater]),
    ("==", &[Ordering::Equal]),
    ("<", &[Ordering::Less]),
    (">", &[Ordering::Greater]),
    ("=", &[Ordering::Equal]),
];

/// The options `filter`, `only` and `age` of a page.
#[derive(Default)]
pub(super) struct Filter<'q> {
    /// In lower case.
    words: Vec<String>,
    comparisons: Vec<Comparison<'q>>,
    only: &'q str,
    max_age: Option<Millis>,
    now: Timestamp,
    /// What is wrong with the filter, for its user.
    pub(super) problems: Vec<String>,
}

struct Comparison<'q> {
    column: Column<'q>,
    accepted: &'static [Ordering],
    value: &'q str,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Token<'q> {
    Text(&'q str),
    Operator(&'static str, &'static [Ordering]),
}

/// Splits a filter at spaces and operators, except within double quotes.
fn tokens(filter: &str) -> Vec<Token<'_>> {
    let operator_at = |text: &str| OPERATORS.into_iter().find(|(sign, _)| text.starts_with(sign));
    let mut tokens = Vec::new();
    let mut rest = filter.trim_start();
    while !rest.is_empty() {
        if let Some((sign, accepted)) = operator_at(rest) {
            tokens.push(Token::Operator(sign, accepted));
            rest = &rest[sign.len()..];
        } else if let Some(quoted) = rest.strip_prefix('"') {
            let (text, after) = quoted.split_once('"').unwrap_or((quoted, ""));
            tokens.push(Token::Text(text));
            rest = after;
        } else {
            let ends_at = |&(at, character): &(usize, char)| {
                character.is_whitespace() || operator_at(&rest[at..]).is_some()
            };
            let end = rest.char_indices().find(ends_at).map_or(rest.len(), |(at, _)| at);
            tokens.push(Token::Text(&rest[..end]));
            rest = &rest[end..];
        }
        rest = rest.trim_start();
    }
    tokens
}

impl<'q> Filter<'q> {
    /// `exists` tells whether any row has a column.
    pub(super) fn new(
        query: &'q Query,
        now: Timestamp,
        exists: impl Fn(Column<'_>) -> bool,
    ) -> Self {
        let days = match query.get("age") {
            Some("day") => Some(1),
            Some("week") => Some(7),
            Some("month") => Some(30),
            _ => None,
        };
        let mut filter = Self {
            only: query.get("only").unwrap_or_default(),
            max_age: days.map(|days| Millis(days * Millis::DAY.0)),
            now,
            ..Self::default()
        };

        let tokens = tokens(query.get("filter").unwrap_or_default());
        let mut rest = tokens.as_slice();
        for _ in 0..MAX_TERMS {
            rest = match rest {
                [] => break,
                [
                    Token::Text(name),
                    Token::Operator(_, accepted),
                    Token::Text(value),
                    rest @ ..,
                ] => {
                    filter.add_comparison(name, accepted, value, &exists);
                    rest
                }
                [Token::Text(name), Token::Operator(sign, _)] => {
                    filter.problems.push(format!("Add a value after {name}{sign}"));
                    &[]
                }
                [Token::Text(word), rest @ ..] => {
                    filter.words.push(word.to_lowercase());
                    rest
                }
                [Token::Operator(sign, _), rest @ ..] => {
                    filter.words.push((*sign).to_owned());
                    rest
                }
            };
        }
        if !rest.is_empty() {
            filter.problems.push(format!("Only the first {MAX_TERMS} terms are applied."));
        }
        filter
    }

    fn add_comparison(
        &mut self,
        name: &'q str,
        accepted: &'static [Ordering],
        value: &'q str,
        exists: impl Fn(Column<'_>) -> bool,
    ) {
        // The table's own columns come first, because only the others can be named with a prefix.
        let unprefixed = [Column::Metric(name, Statistic::Last), Column::Parameter(name)];
        let mut candidates = Column::parse(name).into_iter().chain(unprefixed);
        let column = candidates.find(|column| exists(*column)).unwrap_or_else(|| {
            self.problems.push(format!(
                "No row has a parameter or metric named “{name}”. The menu Columns lists their \
                 names. Put text with spaces or signs in double quotes."
            ));
            Column::Parameter(name)
        });
        self.comparisons.push(Comparison { column, accepted, value });
    }

    pub(super) fn matches(&self, record: &Record) -> bool {
        let is_recent = |max_age| record.created.is_some_and(|at| self.now.since(at) <= max_age);
        self.matches_state(record)
            && self.max_age.is_none_or(is_recent)
            && self.comparisons.iter().all(|comparison| comparison.holds(record, self.now))
            && self.matches_words(record)
    }

    fn matches_state(&self, record: &Record) -> bool {
        // Pipelines spell their states in capitals.
        let is = |phases: &[&str]| phases.iter().any(|it| it.eq_ignore_ascii_case(&record.phase));
        match self.only {
            "running" => is(&["Running", "Starting", "Restarting"]),
            "waiting" => is(&["Queued", "Pending", "Created", "Waiting"]),
            "suspended" | "succeeded" | "failed" => is(&[self.only]),
            "marked" => record.mark.is_marked,
            "ended" => record.ended.is_some(),
            _ => true,
        }
    }

    fn matches_words(&self, record: &Record) -> bool {
        if self.words.is_empty() {
            return true;
        }
        let Record { name, title, namespace, kind, phase, user, pipeline, .. } = record;
        let text = format!("{name}\n{title}\n{namespace}\n{kind}\n{phase}\n{user}\n{pipeline}");
        let note = record.mark.note.as_deref().unwrap_or_default();
        let text = format!("{text}\n{}\n{note}", record.project()).to_lowercase();
        self.words.iter().all(|word| text.contains(word))
    }
}

impl Comparison<'_> {
    /// A row without a value fails every comparison.
    fn holds(&self, record: &Record, now: Timestamp) -> bool {
        let order = match (record.sort_key(self.column, now), SortKey::parse(self.value)) {
            (None, _) => None,
            (Some(SortKey::Number(ours)), SortKey::Number(theirs)) => ours.partial_cmp(&theirs),
            (Some(SortKey::Text(ours)), _) if ours.eq_ignore_ascii_case(self.value) => {
                Some(Ordering::Equal)
            }
            (Some(SortKey::Text(ours)), SortKey::Text(theirs)) => Some(ours.cmp(theirs)),
            // A number and a text differ, but neither is larger.
            _ => return self.accepted == [Ordering::Less, Ordering::Greater],
        };
        order.is_some_and(|order| self.accepted.contains(&order))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_keep_every_character_but_spaces_and_quotes() {
        let pieces = ["é", " ", "\"", "<", "=", "!", "1"];
        for seed in 0..pieces.len().pow(5) {
            let piece = |place| pieces[seed / pieces.len().pow(place) % pieces.len()];
            let filter: String = (0..5).map(piece).collect();
            let mut joined = String::new();
            for token in tokens(&filter) {
                let (Token::Text(text) | Token::Operator(text, _)) = token;
                joined.push_str(text);
            }
            assert_eq!(joined.replace([' ', '"'], ""), filter.replace([' ', '"'], ""));
        }
    }
}
