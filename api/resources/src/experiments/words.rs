//! Splits the command of a trial into words.
//!
//! Katib joins the command and its arguments with spaces and runs the result with `sh -c`, and its
//! manifests rely on that. The items that can only be meant for a shell are split here, before the
//! values are filled in, so a value always arrives whole and is never run as code.

use serde_json::Value;

const SHELL_NAMES: [&str; 5] = ["sh", "bash", "dash", "ash", "zsh"];
const SHELL_OPERATORS: [&str; 7] = ["&&", "||", "|", ">", ">>", "2>", "2>&1"];

/// Returns `command` and `args` of a container as one list of words, or `None` if they are right as
/// they are.
pub(super) fn split(container: &Value) -> Option<Vec<String>> {
    let items = ["command", "args"].into_iter().filter_map(|name| container[name].as_array());
    let items: Vec<&str> = items.flatten().map(Value::as_str).collect::<Option<_>>()?;
    let has_command = container["command"][0].is_string();
    let program = items.first()?.rsplit('/').next()?;
    if has_command
        && SHELL_NAMES.contains(&program)
        && items.iter().any(|item| is_script_option(item))
    {
        return None;
    }
    let mut words = Vec::new();
    for (index, item) in items.iter().enumerate() {
        let is_program = has_command && index == 0 && !item.starts_with(['/', '.']);
        let is_script = index > 0 && items[index - 1] == "-c";
        let is_split = !is_script && (is_program || is_for_shell(item));
        let split = is_split.then(|| tokens(item)).flatten();
        let quoting = if is_script { Quoting::Literal } else { Quoting::of(item) };
        let texts = split.unwrap_or_else(|| vec![(*item).to_owned()]);
        words.extend(texts.into_iter().map(|text| Word { text, quoting }));
    }
    let needs_shell =
        |word: &Word| word.pieces().iter().any(|piece| matches!(piece, Piece::Syntax(_)));
    if has_command && words.iter().any(needs_shell) {
        return Some(in_shell(&words));
    }
    let words: Vec<String> = words.into_iter().map(|word| word.text).collect();
    (words != items).then_some(words)
}

/// What a shell would expand in the words of an item.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Quoting {
    /// Variables and `*`.
    Bare,
    /// Only variables.
    Double,
    /// Nothing.
    Literal,
}

impl Quoting {
    fn of(item: &str) -> Self {
        // `$$` is a pod's escape for a dollar sign.
        if item.contains(['\'', '\\']) || item.contains("$$") {
            Self::Literal
        } else if item.contains('"') {
            Self::Double
        } else {
            Self::Bare
        }
    }
}

struct Word {
    text: String,
    quoting: Quoting,
}

/// A part of a word.
enum Piece<'w> {
    /// Text that the program gets as it is.
    Text(&'w str),
    /// An operator, a variable or `*`, which the shell interprets.
    Syntax(&'w str),
}

impl Word {
    fn pieces(&self) -> Vec<Piece<'_>> {
        let text = self.text.as_str();
        if SHELL_OPERATORS.contains(&text) {
            return vec![Piece::Syntax(text)];
        }
        // A word with blanks is a sentence or a script.
        if self.quoting == Quoting::Literal || text.is_empty() || text.contains(char::is_whitespace)
        {
            return vec![Piece::Text(text)];
        }
        // No file would match an option.
        let has_patterns = self.quoting == Quoting::Bare && !text.starts_with('-');
        let mut pieces = Vec::new();
        let mut start = 0;
        for (at, sign) in text.match_indices(['$', '*']) {
            let syntax =
                if sign == "*" { has_patterns.then_some(sign) } else { variable(&text[at..]) };
            let Some(syntax) = syntax else { continue };
            pieces.extend((start < at).then(|| Piece::Text(&text[start..at])));
            pieces.push(Piece::Syntax(syntax));
            start = at + syntax.len();
        }
        pieces.extend((start < text.len()).then(|| Piece::Text(&text[start..])));
        pieces
    }
}

/// Returns the `$NAME` or `${NAME}` with which a text begins.
fn variable(text: &str) -> Option<&str> {
    let braced = text.strip_prefix("${");
    let name = braced.or_else(|| text.strip_prefix('$'))?;
    let is_name = name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_');
    let rest = name.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || c == '_');
    let rest = if braced.is_some() { rest.strip_prefix('}')? } else { rest };
    is_name.then(|| &text[..text.len() - rest.len()])
}

/// Whether an item is `-c`, alone or with other flags of a shell.
fn is_script_option(item: &str) -> bool {
    item.starts_with('-') && !item.starts_with("--") && item.ends_with('c')
}

/// Whether an item is an option with its value after a blank, several options, or a value in
/// quotes.
fn is_for_shell(item: &str) -> bool {
    let is_quoted = |text: &str| {
        text.len() > 1 && ['"', '\''].iter().any(|&q| text.starts_with(q) && text.ends_with(q))
    };
    if !item.starts_with('-') {
        return is_quoted(item) && item.contains("${trialParameters.");
    }
    let rest = item.trim_start_matches(|c: char| c.is_alphanumeric() || "-_.".contains(c));
    match rest.strip_prefix('=') {
        Some(value) => is_quoted(value) || value.contains(" --"),
        None => rest.starts_with(' '),
    }
}

/// Splits a text at blanks and removes its quotes, as a shell does. Returns `None` if a quote is
/// not closed.
fn tokens(text: &str) -> Option<Vec<String>> {
    let mut words = Vec::new();
    let mut word = None::<String>;
    let mut quote = None;
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        match (quote, character) {
            (None, blank) if blank.is_whitespace() => words.extend(word.take()),
            (None, '"' | '\'') => {
                word.get_or_insert_default();
                quote = Some(character);
            }
            (Some(open), _) if open == character => quote = None,
            (None | Some('"'), '\\') => {
                let escaped = characters.next_if(|next| quote.is_none() || "\"\\".contains(*next));
                word.get_or_insert_default().push(escaped.unwrap_or(character));
            }
            _ => word.get_or_insert_default().push(character),
        }
    }
    words.extend(word);
    quote.is_none().then_some(words)
}

/// Runs words in a shell. The script has only their syntax, and refers to all other text by
/// position.
fn in_shell(words: &[Word]) -> Vec<String> {
    let mut script = Vec::new();
    let mut arguments = Vec::new();
    for word in words {
        let mut written = String::new();
        for piece in word.pieces() {
            match piece {
                Piece::Text(text) => {
                    arguments.push(text.to_owned());
                    written += &format!("\"${{{}}}\"", arguments.len());
                }
                // A variable may hold a value, which arrives whole.
                Piece::Syntax(syntax) if syntax.starts_with('$') => {
                    written += &format!("\"{syntax}\"")
                }
                Piece::Syntax(syntax) => written += syntax,
            }
        }
        script.push(written);
    }
    // Without `exec`, a signal for the container would end the shell instead of the program.
    if words.iter().all(|word| !SHELL_OPERATORS.contains(&word.text.as_str())) {
        script.insert(0, "exec".into());
    }
    [vec!["sh".into(), "-c".into(), script.join(" "), "sh".into()], arguments].concat()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_is_written_for_a_shell_is_split() {
        for (command, expected) in [
            (json!(["run", "--a=\"${p.x}\"", "--b='1 2'"]), "run;--a=${p.x};--b=1 2"),
            (json!(["run", "--a ${p.x}", "--b=1 --c=2"]), "run;--a;${p.x};--b=1;--c=2"),
            (json!(["python3 a.py --a=${p.x}"]), "python3;a.py;--a=${p.x}"),
            (json!(["run", "'${trialParameters.x}'"]), "run;${trialParameters.x}"),
            (json!(["cd", "a", "&&", "b"]), r#"sh;-c;"${1}" "${2}" && "${3}";sh;cd;a;b"#),
            (
                json!(["run", "--to=$HOME/${p.x}", "${A}", "d/*.csv"]),
                r#"sh;-c;exec "${1}" "${2}""$HOME""${3}" "${A}" "${4}"*"${5}";sh;run;--to=;/${p.x};d/;.csv"#,
            ),
        ] {
            assert_eq!(split(&json!({"command": command})).unwrap().join(";"), expected);
        }
    }

    #[test]
    fn scripts_and_values_stay_whole() {
        for command in [
            json!(["sh", "-ec", "echo \"$1\" && x", "sh", "--a=\"b\""]),
            json!(["python", "-c", "'a' + '${trialParameters.x}'"]),
            json!(["awk", "BEGIN{j=\"${p.x}\"}"]),
            json!(["run", "$(A)", "$$A", "$5", "^a$", "--only=*.csv", "a * $b", "${A:-b}", ""]),
            json!(["python", "-c", "print(2*3)"]),
            json!(["/my programs/run", "--name=my run", "--json={\"a\": 1}", "--a it's"]),
        ] {
            assert_eq!(split(&json!({"command": command})), None, "{command}");
        }
    }

    #[test]
    fn any_quoted_word_comes_back() {
        let letters = [' ', '"', '\'', '\\', 'a', 'é', '$'];
        for seed in 0..2_401 {
            let word: String =
                [1, 7, 49, 343].map(|step| letters[seed / step % 7]).iter().collect();
            let quoted = format!("-x \"{}\"", word.replace('\\', "\\\\").replace('"', "\\\""));
            assert_eq!(tokens(&quoted), Some(vec!["-x".to_owned(), word]));
        }
    }
}
