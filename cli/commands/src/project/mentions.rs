//! Finds the paths and modules that a program's text mentions, without running it.

use std::collections::BTreeSet;

/// How the words that are paths in the home directory begin.
pub(crate) const HOME: &str = "~/";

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
        for home in [HOME, "$HOME/", "${HOME}/"] {
            let paths = text.split(home).skip(1);
            let paths = paths.filter_map(|rest| rest.split(|c| !is_in_path(c)).next());
            self.words.extend(paths.map(|path| format!("{HOME}{path}")));
        }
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
            if code.trim_end().ends_with("home() /") {
                self.words.insert(format!("{HOME}{literal}"));
            }
            if may_name_input(&code, literal, after) {
                literals.push(literal);
            }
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

/// Whether a program may read a path in a literal, given the code before it and the text after it.
fn may_name_input(before: &str, literal: &str, after: &str) -> bool {
    let line = before.rsplit('\n').next().unwrap_or_default();
    let before = before.trim_end();
    let is_docstring = line.trim().is_empty()
        && after.lines().next().is_none_or(|rest| rest.trim().is_empty())
        && !before.ends_with('\\')
        && before.matches(['(', '[', '{']).count() == before.matches([')', ']', '}']).count();

    let is_printed = name_before(before, "(") == "print" && after.starts_with([')', ',']);
    let is_in_artifact = is_artifact(name_before(before, ".path) /"), before)
        || (line.contains("path.join(") && is_artifact(name_before(before, ".path,"), before));

    // A file in a folder needs that folder, even if it is only written.
    let mode = after.strip_prefix(',').unwrap_or_default().trim_start();
    let is_overwritten = name_before(before, "(") == "open"
        && !literal.contains('/')
        && (mode.starts_with("'w") || mode.starts_with("\"w"));
    !(is_docstring || is_printed || is_in_artifact || is_overwritten)
}

/// Returns the identifier that stands before the `suffix` of some code, or else an empty text.
fn name_before<'c>(code: &'c str, suffix: &str) -> &'c str {
    let code = code.strip_suffix(suffix).unwrap_or_default();
    code.rsplit(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default()
}

/// Whether some code declares `name` as an input or output artifact of a component.
fn is_artifact(name: &str, code: &str) -> bool {
    !name.is_empty()
        && code.match_indices(':').any(|(at, _)| {
            let annotation = code[at + 1..].trim_start();
            let annotation = annotation.trim_start_matches("kfp.").trim_start_matches("dsl.");
            (annotation.starts_with("Input[") || annotation.starts_with("Output["))
                && name_before(&code[..=at], ":") == name
        })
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
    fn a_path_in_the_home_directory_is_found_in_every_form() {
        for source in ["expanduser('~/a/b')", "system('cat ${HOME}/a/b')", "Path.home() / 'a/b'"] {
            assert!(python(source).words.contains("~/a/b"), "{source}");
        }
    }

    #[test]
    fn only_the_literals_of_python_name_paths() {
        let variable = "results = [] # don't use results\nprint('a\\'b', results)";
        assert!(!python(variable).has_name("results"));
        for source in ["open(f'results/{n}')", "Path(\"results\")", "run('''\ncat results/a\n''')"]
        {
            assert!(python(source).has_name("results"), "{source}");
        }
    }

    #[test]
    fn a_literal_that_cannot_be_read_from_names_no_path() {
        for (source, is_named) in [
            ("def f():\n    '''Like a.csv.'''\n    pass", false),
            ("print('wrote a.csv')", false),
            ("open('a.csv', 'wb')", false),
            ("def f(model: Input[Model]): open(os.path.join(model.path, 'a.csv'))", false),
            ("def f(model: dsl.Output[Model]): Path(model.path) / 'a.csv'", false),
            ("def f(model: Input[Model]): open(os.path.join(args.path, 'a.csv'))", true),
            ("Path(self.path) / 'a.csv'", true),
            ("fingerprint('a.csv')", true),
            ("popen('sort - a.csv', 'w')", true),
            ("files = {1:\n    'a.csv'\n}", true),
            ("name = \\\n    'a.csv'\n", true),
            ("print(f'{open(\"a.csv\").read()}')", true),
            ("open('a.csv', 'a')", true),
            ("copy(model.path, 'a.csv')", true),
            ("open('out/a.csv', 'w')", true),
        ] {
            assert_eq!(python(source).has_name("a.csv"), is_named, "{source}");
        }
    }
}
