//! Globs over image references, with version numbers that can be picked out of a tag.
//!
//! ```text
//! *            any characters but '/'                 ?      one character but '/'
//! **           any characters                         **/    nothing, or any leading components
//! {a,b}        a or b                                 {version}      a version number, captured
//! {version<2.3}  {version>=2}                         a version number with a bound, captured
//! ```
//! A pattern without a tag part matches every tag and digest of the name. The name part is
//! normalised as references are, so `docker.io/library/python` and `python` are one pattern. A
//! version number is digits with dots between them; `{python}` and `{version}` differ only in their
//! name.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::str::Chars;

use derive_more::Display;
use thiserror::Error;

use crate::image::{ImageReference, short_name, split_tag};
use crate::version::Version;

/// An error in an image pattern.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Error {
    #[error("the pattern is empty; write an image name such as \"pytorch/pytorch:*\"")]
    Empty,
    /// Rules match only names and tags.
    #[error("a pattern cannot hold a digest; write the name, it fits every digest")]
    Digest,
    /// An opening brace has no closing brace.
    #[error("the brace at character {at} is never closed")]
    Unclosed {
        /// The position of the brace, starting at 1.
        at: usize,
    },
    /// Braces contain neither alternatives nor a version capture.
    #[error(
        "{{{text}}} is neither a list of alternatives ({{a,b}}) nor a version ({{version}}, \
         {{version<2.3}}, {{version>=2}})"
    )]
    Braces {
        /// The text between the braces.
        text: String,
    },
    /// A capture name occurs twice.
    #[error("{{{name}}} appears twice in one pattern; give the second one another name")]
    DuplicateCapture { name: String },
    /// The alternatives multiply to more than 64 patterns.
    #[error("the alternatives make more than 64 patterns; write several patterns instead")]
    TooMany,
    /// White space cannot be part of an image reference.
    #[error("an image name holds no white space")]
    Space,
}

/// The version numbers that a pattern captured from an image reference, by name.
pub type Captures = BTreeMap<String, Version>;

/// A compiled pattern.
#[derive(Debug, Clone, PartialEq, Eq, Display)]
#[display("{text}")]
pub struct ImagePattern {
    text: String,
    alternatives: Vec<Alternative>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Alternative {
    name: Vec<Token>,
    /// `None` matches every tag.
    tag: Option<Vec<Token>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Token {
    Literal(char),
    /// One character but '/'.
    AnyChar,
    /// Any run of characters but '/'.
    Star,
    /// Any run of characters.
    DoubleStar,
    Version {
        name: String,
        bound: Option<Bound>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Bound {
    Below(Version),
    From(Version),
}

impl ImagePattern {
    /// Compiles a pattern.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let trimmed = text.trim();
        if trimmed.is_empty() {
            return Err(Error::Empty);
        }
        if trimmed.contains(char::is_whitespace) {
            return Err(Error::Space);
        }
        if trimmed.contains('@') {
            return Err(Error::Digest);
        }
        let mut alternatives = Vec::new();
        for alternative in expand(trimmed)? {
            let (name, tag) = split_tag(&alternative);
            let name = short_name(name);
            let tag = tag.map(tokens).transpose()?;
            let mut names = vec![tokens(name)?];
            if let Some(rest) = name.strip_prefix("**/") {
                names.push(tokens(rest)?);
            }
            for name in names {
                check_captures(&name, tag.as_deref())?;
                alternatives.push(Alternative { name, tag: tag.clone() });
            }
        }
        Ok(Self { text: trimmed.to_owned(), alternatives })
    }

    /// Returns the captured versions if the image matches.
    pub fn matches(&self, image: &ImageReference) -> Option<Captures> {
        self.alternatives.iter().find_map(|alternative| {
            let name: Vec<char> = image.name().chars().collect();
            let mut captures = Captures::new();
            if !matches_tokens(&alternative.name, &name, &mut captures) {
                return None;
            }
            if let Some(tokens) = &alternative.tag {
                // A reference with only a digest has an empty tag, which `*` matches and a literal
                // does not.
                let tag: Vec<char> = image.tag().unwrap_or("").chars().collect();
                if !matches_tokens(tokens, &tag, &mut captures) {
                    return None;
                }
            }
            Some(captures)
        })
    }

    /// Returns the names of the pattern's captures.
    pub fn captured(&self) -> Vec<&str> {
        let mut names: Vec<&str> = self
            .alternatives
            .iter()
            .flat_map(|a| a.name.iter().chain(a.tag.iter().flatten()))
            .filter_map(|token| match token {
                Token::Version { name, .. } => Some(name.as_str()),
                _ => None,
            })
            .collect();
        names.sort_unstable();
        names.dedup();
        names
    }
}

/// Expands `{a,b}` into separate patterns and leaves `{version}` unchanged.
fn expand(text: &str) -> Result<Vec<String>, Error> {
    let mut expanded = vec![String::new()];
    let mut chars = text.chars().enumerate();
    while let Some((at, c)) = chars.next() {
        if c != '{' {
            for s in expanded.iter_mut() {
                s.push(c);
            }
            continue;
        }

        let mut inner = String::new();
        loop {
            match chars.next() {
                Some((_, '}')) => break,
                Some((_, c)) => inner.push(c),
                None => return Err(Error::Unclosed { at: at + 1 }),
            }
        }

        if inner.contains(',') {
            if inner.contains('{') {
                return Err(Error::Braces { text: inner });
            }
            expanded = expanded
                .iter()
                .flat_map(|head| inner.split(',').map(move |choice| format!("{head}{choice}")))
                .collect();
        } else {
            for s in expanded.iter_mut() {
                s.push_str(&format!("{{{inner}}}"));
            }
        }

        if expanded.len() > 64 {
            return Err(Error::TooMany);
        }
    }

    Ok(expanded)
}

fn tokens(text: &str) -> Result<Vec<Token>, Error> {
    let mut tokens = Vec::new();
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        tokens.push(match c {
            '?' => Token::AnyChar,
            '*' if chars.next_if_eq(&'*').is_some() => Token::DoubleStar,
            '*' => Token::Star,
            '{' => version_token(&mut chars)?,
            c => Token::Literal(c),
        });
    }
    Ok(tokens)
}

fn version_token(chars: &mut Peekable<Chars<'_>>) -> Result<Token, Error> {
    let inner: String = chars.by_ref().take_while(|c| *c != '}').collect();
    let split = inner.find(['<', '>']).unwrap_or(inner.len());
    let (name, bound) = inner.split_at(split);
    let invalid = || Error::Braces { text: inner.clone() };
    if name.is_empty() || !name.chars().all(|c| c.is_ascii_lowercase()) {
        return Err(invalid());
    }
    let bound = if bound.is_empty() {
        None
    } else if let Some(version) = bound.strip_prefix(">=") {
        Some(Bound::From(Version::parse(version).ok_or_else(invalid)?))
    } else if let Some(version) = bound.strip_prefix('<') {
        Some(Bound::Below(Version::parse(version).ok_or_else(invalid)?))
    } else {
        return Err(invalid());
    };
    Ok(Token::Version { name: name.to_owned(), bound })
}

fn check_captures(name: &[Token], tag: Option<&[Token]>) -> Result<(), Error> {
    let mut seen = Vec::new();
    for token in name.iter().chain(tag.into_iter().flatten()) {
        if let Token::Version { name, .. } = token {
            if seen.contains(&name) {
                return Err(Error::DuplicateCapture { name: name.clone() });
            }
            seen.push(name);
        }
    }
    Ok(())
}

/// Matches the whole text with backtracking. A version token consumes a whole number, so it cannot
/// match just the 2 of 2.12.
fn matches_tokens(tokens: &[Token], text: &[char], captures: &mut Captures) -> bool {
    let Some((first, rest)) = tokens.split_first() else {
        return text.is_empty();
    };
    match first {
        Token::Literal(c) => text.first() == Some(c) && matches_tokens(rest, &text[1..], captures),
        Token::AnyChar => {
            text.first().is_some_and(|c| *c != '/') && matches_tokens(rest, &text[1..], captures)
        }
        Token::Star | Token::DoubleStar => {
            let reach = match first {
                Token::Star => text.iter().take_while(|c| **c != '/').count(),
                _ => text.len(),
            };
            (0..=reach).any(|taken| matches_tokens(rest, &text[taken..], captures))
        }
        Token::Version { name, bound } => {
            let mut written: String =
                text.iter().take_while(|c| c.is_ascii_digit() || **c == '.').collect();
            written.truncate(written.trim_end_matches('.').len());
            let Some(version) = Version::parse(&written) else {
                return false;
            };

            let is_in_bounds = match bound {
                None => true,
                Some(Bound::Below(limit)) => version < *limit,
                Some(Bound::From(limit)) => version >= *limit,
            };

            // The version is ASCII, so its length in bytes equals its length in characters.
            if !is_in_bounds || !matches_tokens(rest, &text[written.len()..], captures) {
                return false;
            }
            captures.insert(name.clone(), version);
            true
        }
    }
}

#[cfg(test)]
mod tests;
