//! Command lines as a user would type them.

/// Joins words into a single line that a shell splits into the same words.
pub fn shell_line(words: &[impl AsRef<str>]) -> String {
    words.iter().map(|word| quote(word.as_ref())).collect::<Vec<_>>().join(" ")
}

fn quote(word: &str) -> String {
    let is_plain = |c: char| c.is_alphanumeric() || "_-+=./:,@%".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }
    if !word.contains(|c: char| c.is_ascii_control()) {
        return format!("'{}'", word.replace('\'', r"'\''"));
    }
    // Only `$'...'` can spell a line break without breaking the line.
    let escape = |c: char| match c {
        '\n' | '\t' | '\'' | '\\' => c.escape_default().to_string(),
        c if c.is_ascii_control() => format!("\\{:03o}", u32::from(c)),
        c => c.to_string(),
    };
    format!("$'{}'", word.chars().map(escape).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_words_that_need_it_are_quoted() {
        let line = shell_line(&["--lr=0.1", "données", "", "a b", "it's", "a\nb"]);
        assert_eq!(line, r"--lr=0.1 données '' 'a b' 'it'\''s' $'a\nb'");
    }

    #[test]
    fn a_shell_reads_the_same_words_back() {
        let words = ["", "$(id) * ~ \"x\"", "it's", r"a\nb", "it's\n\t\\n é", "\x1b1"];
        let script = format!(r"printf '%s\0' {}", shell_line(&words));
        let output = std::process::Command::new("bash").args(["-c", &script]).output().unwrap();
        let printed = String::from_utf8(output.stdout).unwrap();
        assert_eq!(printed.split_terminator('\0').collect::<Vec<_>>(), words);
    }
}
