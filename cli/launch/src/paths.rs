//! Adapts the paths in arguments and variables to a copy of their folder.

/// Makes the paths under `directory` in a word relative to that directory.
pub fn make_relative(word: &str, directory: &str) -> String {
    let mut text = String::new();
    let mut rest = word;
    while let Some(at) = rest.find(directory) {
        let before = &rest[..at];
        let after = &rest[at + directory.len()..];
        let starts = !before.ends_with(|c: char| c.is_alphanumeric() || "/._-".contains(c));
        let ends = !after.starts_with(|c: char| c.is_alphanumeric() || "._-".contains(c));
        text.push_str(before);
        text.push_str(if starts && ends { "." } else { directory });
        rest = after;
    }
    text + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_in_the_folder_become_relative() {
        for (word, expected) in [
            ("/home/me/x/train.py", "./train.py"),
            ("--data=/home/me/x/data:/home/me/x", "--data=./data:."),
            ("cat '/home/me/x/a b'", "cat './a b'"),
            ("/home/me/xy/z", "/home/me/xy/z"),
            ("/mnt/home/me/x/z", "/mnt/home/me/x/z"),
            ("--lr", "--lr"),
        ] {
            assert_eq!(make_relative(word, "/home/me/x"), expected);
        }
    }
}
