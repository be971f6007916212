//! YAML documents: composes the events of the parser into JSON values.
//!
//! Three limits keep hostile input harmless: the depth of nesting, the size that aliases add to one
//! document, and the memory that the anchors and aliases of all documents take together.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde_json::{Map, Value};
use serde_saphyr::granit_parser::{
    self, Event, Parser, ScalarStyle, ScanError, Span, StrInput, Tag,
};

use super::budget::CopyBudget;
use super::scalar::{self, InvalidScalar};
use super::{Dialect, Error, Location, MAX_BYTES, MAX_DEPTH, RawDocument};

/// Reads every document of a text; an empty one is null.
pub(super) fn parse(
    text: &str,
    dialect: Dialect,
    budget: &mut CopyBudget,
) -> Result<Vec<RawDocument>, Error> {
    let options = granit_parser::options! {
        emit_comments: false,
        // Match libyaml, which the upstream tools use.
        block_scalar_eof_without_line_feed: true,
        // Deeper than the composer goes, so that its own error comes first.
        flow_nesting_limit: MAX_DEPTH + 10,
        block_nesting_limit: MAX_DEPTH + 10,
    };
    let mut composer = Composer {
        events: Parser::new_from_str_with_options(text, options),
        dialect,
        number: 1,
        anchors: BTreeMap::new(),
        added: 0,
        budget,
    };
    composer.stream().map_err(|error| explain_bad_whitespace(text, error))
}

/// Replaces a syntax error with a clearer one if a tab or no-break space is nearby. The scanner may
/// stop on an adjacent line.
fn explain_bad_whitespace(text: &str, error: Error) -> Error {
    const NO_BREAK_SPACE: char = '\u{a0}';
    let Error::Syntax { place, .. } = &error else { return error };
    let near = text.lines().enumerate().skip(place.line.saturating_sub(2)).take(3);
    let mut suspect = near.flat_map(|(index, line)| {
        let indentation = line.chars().take_while(|c| c.is_whitespace()).count();
        let is_suspect = move |(column, c): &(usize, char)| {
            *c == NO_BREAK_SPACE || (*c == '\t' && *column < indentation)
        };
        if line.trim().is_empty() {
            return None;
        }
        let (column, suspect) = line.chars().enumerate().find(is_suspect)?;
        Some((index + 1, column + 1, suspect))
    });
    let Some((line, column, suspect)) = suspect.next() else { return error };
    let message = match suspect {
        NO_BREAK_SPACE => "YAML does not treat a no-break space as a space; type an ordinary one",
        _ => "YAML does not take tabs as indentation; use spaces",
    };
    Error::Syntax { place: Location { line, column, ..*place }, message: message.into() }
}

/// A composed node.
struct YamlNode {
    value: Value,
    /// The approximate size as JSON, in bytes.
    size: usize,
    /// How many levels it nests, 0 for a scalar.
    height: usize,
}

struct Composer<'t> {
    events: Parser<'t, StrInput<'t>>,
    dialect: Dialect,
    /// The number of the document that is being read.
    number: usize,
    /// The node of each anchor in this document; `None` while the node is being read.
    anchors: BTreeMap<usize, Option<YamlNode>>,
    /// The bytes that aliases have added to this document.
    added: usize,
    budget: &'t mut CopyBudget,
}

impl<'t> Composer<'t> {
    fn stream(&mut self) -> Result<Vec<RawDocument>, Error> {
        let mut documents = Vec::new();
        loop {
            let (event, span) = self.next()?;
            match event {
                Event::StreamEnd { .. } => return Ok(documents),
                Event::DocumentEnd { .. } => {
                    self.number += 1;
                    self.anchors.clear();
                    self.added = 0;
                }
                Event::StreamStart { .. } | Event::DocumentStart { .. } => {}
                event => {
                    let place = self.place(&span);
                    let node = self.node(event, &span, 0)?;
                    documents.push((node.value, place));
                }
            }
        }
    }

    fn next(&mut self) -> Result<(Event<'t>, Span), Error> {
        match self.events.next_event() {
            Some(Ok(found)) => Ok(found),
            Some(Err(error)) => Err(self.syntax(&error)),
            None => Ok((Event::stream_end(), Span::default())),
        }
    }

    fn node(&mut self, event: Event<'t>, span: &Span, depth: usize) -> Result<YamlNode, Error> {
        let anchor = event.anchor_id();
        if let Some(id) = anchor {
            self.anchors.insert(id, None);
        }
        let node = match event {
            Event::Scalar { value, style, tag, .. } => self.scalar(&value, style, tag, span)?,
            Event::SequenceStart { .. } => self.sequence(span, depth + 1)?,
            Event::MappingStart { .. } => self.mapping(span, depth + 1)?,
            Event::Alias { anchor_id, .. } => return self.alias(anchor_id, span, depth),
            _ => {
                return Err(Error::Syntax {
                    place: self.place(span),
                    message: "a value is missing here".into(),
                });
            }
        };
        if let Some(id) = anchor {
            let place = self.place(span);
            let value = self.budget.copy(&node.value, place)?;
            self.anchors.insert(id, Some(YamlNode { value, ..node }));
        }
        Ok(node)
    }

    fn scalar(
        &mut self,
        text: &str,
        style: ScalarStyle,
        tag: Option<Cow<'t, Tag>>,
        span: &Span,
    ) -> Result<YamlNode, Error> {
        const CORE_TAG_PREFIX: &str = "tag:yaml.org,2002:";
        let value = match tag {
            None if self.dialect == Dialect::Python && ["y", "Y", "n", "N"].contains(&text) => {
                Ok(text.into())
            }
            None if matches!(style, ScalarStyle::Plain { .. }) => scalar::resolve(text),
            None => Ok(text.into()),
            Some(tag) => match tag.suffix_in_namespace(CORE_TAG_PREFIX) {
                Some(core) => scalar::resolve_tagged(&core, text),
                None => Ok(text.into()),
            },
        };
        let value = value.map_err(|error| self.no_json(error, span))?;
        let size = match &value {
            Value::String(text) => text.len() + 3,
            _ => 5,
        };
        Ok(YamlNode { value, size, height: 0 })
    }

    fn sequence(&mut self, span: &Span, depth: usize) -> Result<YamlNode, Error> {
        self.check_depth(depth, span)?;
        let mut items = Vec::new();
        let mut size = 3;
        let mut height = 0;
        loop {
            let (event, span) = self.next()?;
            if matches!(event, Event::SequenceEnd { .. }) {
                break;
            }
            let item = self.node(event, &span, depth)?;
            size += item.size;
            height = height.max(item.height);
            items.push(item.value);
        }
        Ok(YamlNode { value: Value::Array(items), size, height: height + 1 })
    }

    fn mapping(&mut self, span: &Span, depth: usize) -> Result<YamlNode, Error> {
        self.check_depth(depth, span)?;
        let mut mapping = Mapping::default();
        let mut size = 3;
        loop {
            let (event, span) = self.next()?;
            if matches!(event, Event::MappingEnd { .. }) {
                break;
            }

            let merges = is_merge(&event);
            let key = self.node(event, &span, depth)?;
            let (event, value_span) = self.next()?;
            let value = self.node(event, &value_span, depth)?;
            size += key.size + value.size;
            mapping.height = mapping.height.max(value.height);
            if merges {
                mapping.merge(value.value).map_err(|error| self.no_json(error, &value_span))?;
                continue;
            }

            let key = scalar::key(&key.value).map_err(|error| self.no_json(error, &span))?;
            if let Err(first) = mapping.insert(&key, value.value, span.start.line()) {
                return Err(Error::DuplicateKey {
                    place: self.place(&span),
                    key,
                    first: Some(first),
                });
            }
        }

        let height = mapping.height + 1;
        Ok(YamlNode { value: Value::Object(mapping.finish()), size, height })
    }

    fn alias(&mut self, id: usize, span: &Span, depth: usize) -> Result<YamlNode, Error> {
        let Some(Some(node)) = self.anchors.get(&id) else {
            return Err(Error::Syntax {
                place: self.place(span),
                message: "the alias refers to a node that contains it".into(),
            });
        };
        let place = self.place(span);
        self.check_depth(depth + node.height, span)?;
        self.added += node.size;
        if self.added > MAX_BYTES {
            return Err(Error::AliasExpansion { place });
        }
        Ok(YamlNode { value: self.budget.copy(&node.value, place)?, ..*node })
    }

    fn check_depth(&self, depth: usize, span: &Span) -> Result<(), Error> {
        if depth > MAX_DEPTH {
            return Err(Error::TooDeep { place: self.place(span) });
        }
        Ok(())
    }

    fn place(&self, span: &Span) -> Location {
        Location {
            document: self.number,
            line: span.start.line().max(1),
            column: span.start.col() + 1,
        }
    }

    fn no_json(&self, error: InvalidScalar, span: &Span) -> Error {
        Error::NoJson { place: self.place(span), message: error.0 }
    }

    fn syntax(&self, error: &ScanError) -> Error {
        let mark = error.marker();
        Error::Syntax {
            place: Location {
                document: self.number,
                line: mark.line().max(1),
                column: mark.col() + 1,
            },
            message: error.info(),
        }
    }
}

/// Whether a key is the merge key `<<`.
fn is_merge(event: &Event<'_>) -> bool {
    match event {
        Event::Scalar { value, style: ScalarStyle::Plain { .. }, tag: None, .. } => value == "<<",
        Event::Scalar { value, tag: Some(tag), .. } => value == "<<" && tag.suffix() == "merge",
        _ => false,
    }
}

/// A mapping that is being read.
#[derive(Default)]
struct Mapping {
    entries: Map<String, Value>,
    /// The line of each entry, in the same order.
    lines: Vec<usize>,
    merged: Vec<Map<String, Value>>,
    height: usize,
}

impl Mapping {
    /// Adds an entry. If the key exists, returns the line of its first occurrence.
    fn insert(&mut self, key: &str, value: Value, line: usize) -> Result<(), usize> {
        if self.entries.contains_key(key) {
            let index = self.entries.keys().position(|known| known == key);
            return Err(index.map_or(line, |index| self.lines[index]));
        }
        self.entries.insert(key.to_owned(), value);
        self.lines.push(line);
        Ok(())
    }

    fn merge(&mut self, value: Value) -> Result<(), InvalidScalar> {
        match value {
            Value::Object(entries) => self.merged.push(entries),
            Value::Array(items) if items.iter().all(Value::is_object) => {
                for item in items {
                    self.merge(item)?;
                }
            }
            _ => {
                return Err(InvalidScalar(
                    "the merge key << needs a mapping, an alias of one, or a list of those".into(),
                ));
            }
        }
        Ok(())
    }

    /// The mapping's own keys override merged keys, and earlier merges override later ones.
    fn finish(mut self) -> Map<String, Value> {
        for (key, value) in self.merged.into_iter().flatten() {
            if !self.entries.contains_key(&key) {
                self.entries.insert(key, value);
            }
        }
        self.entries
    }
}
