//! Finds the paths and modules that a program's text mentions, without running it.

use std::collections::BTreeSet;

/// What a text mentions.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Mentions {
    /// The words that may be paths.
    pub(crate) words: BTreeSet<String>,
    /// The top-level names of the Python modules that are imported.
    pub(crate) modules: BTreeSet<String>,
}

impl Mentions {
    /// Adds a command line, a shell script or a configuration file.
    pub(crate) fn add_text(&mut self, text: &str) {
        let is_in_path = |c: char| c.is_alphanumeric() || "/._-+".contains(c);
        let words: Vec<&str> =
            text.split(|c| !is_in_path(c)).filter(|word| !word.is_empty()).collect();
        for pair in words.windows(2).filter(|pair| pair[0] == "-m") {
            self.add_module(pair[1]);
        }
        self.words.extend(words.into_iter().map(str::to_owned));
    }

    /// Adds Python source. Only its string literals count as paths, because variables often have
    /// the name of a folder.
    pub(crate) fn add_python(&mut self, source: &str) {
        let mut code = String::new();
        let mut literals = Vec::new();
        let mut rest = source;
        while let Some(start) = rest.find(['#', '"', '\'']) {
            code.push_str(&rest[..start]);
            rest = &rest[start..];
            if rest.starts_with('#') {
                rest = &rest[rest.find('\n').unwrap_or(rest.len())..];
                continue;
            }

            let (literal, after) = split_literal(rest);
            if code.ends_with("import_module(") || code.ends_with("__import__(") {
                self.add_module(literal);
            }
            literals.push(literal);
            rest = after;
        }
        code.push_str(rest);

        self.add_text(&literals.join(" "));
        self.add_imports(&code);
    }

    /// Adds the modules that lines of Python import.
    pub(crate) fn add_imports(&mut self, code: &str) {
        for statement in code.split(['\n', ';', ':']).map(str::trim) {
            if let Some(list) = statement.strip_prefix("import ") {
                for module in list.split(',') {
                    self.add_module(module);
                }
            } else if let Some(module) = statement.strip_prefix("from ") {
                self.add_module(module);
            }
        }
    }

    fn add_module(&mut self, dotted: &str) {
        let top = dotted.trim().split(['.', ' ']).next().filter(|top| !top.is_empty());
        self.modules.extend(top.map(str::to_owned));
    }

    /// Whether a module, or any part of a path, has this name.
    pub(crate) fn has_name(&self, name: &str) -> bool {
        let mut parts = self.words.iter().flat_map(|word| word.split('/'));
        self.modules.contains(name) || parts.any(|part| part == name)
    }
}

/// Splits a text that starts with a quote into the content of that literal, and the rest.
fn split_literal(text: &str) -> (&str, &str) {
    let is_triple = text.starts_with("\"\"\"") || text.starts_with("'''");
    let (quote, body) = text.split_at(if is_triple { 3 } else { 1 });
    let mut characters = body.char_indices();
    while let Some((at, character)) = characters.next() {
        if character == '\\' {
            characters.next();
        } else if let Some(rest) = body[at..].strip_prefix(quote) {
            return (&body[..at], rest);
        }
    }
    (body, "")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn python(source: &str) -> Mentions {
        let mut mentions = Mentions::default();
        mentions.add_python(source);
        mentions
    }

    #[test]
    fn imports_are_found_in_every_form() {
        let source = "import a.b as c, d\ndef f():\n    from e.f import g # import no\n    \
                      try: import h; import_module('i.j')\n    run(['python', '-m', 'k'])\n    \
                      system('python -m l.m')\n    from . import n\n";
        assert_eq!(Vec::from_iter(python(source).modules), ["a", "d", "e", "h", "i", "k", "l"]);
    }

    #[test]
    fn only_the_literals_of_python_name_paths() {
        let variable = "results = [] # don't use results\nprint('a\\'b', results)";
        assert!(!python(variable).has_name("results"));
        for source in ["open(f'results/{n}')", "Path(\"results\")", "'''\ncat './results/a'\n'''"] {
            assert!(python(source).has_name("results"), "{source}");
        }
    }
}
