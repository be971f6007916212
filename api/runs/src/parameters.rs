//! Reads the parameters of a job from its command line.

use muster_model::names_a_secret;
use muster_model::secrets::{asterisks, value_without_secrets};

const SHELLS: [&str; 4] = ["sh", "bash", "dash", "zsh"];
/// With one of these, only a shell can tell what the arguments are.
const SHELL_SYNTAX: [char; 12] = ['"', '\'', '\\', '$', '`', '|', '<', '>', '(', ';', '#', '\n'];

/// Returns the options `--name value`, `--name=value` and `--flag`, and the overrides `name=value`,
/// in their order. Numbers that follow each other, as in `--betas 0.9 0.99`, are one value. Options
/// that name a secret are left out.
pub fn of_command<'c>(command: &[&'c str]) -> Vec<(&'c str, String)> {
    let words = program_words(command);
    // What precedes the script or module belongs to a launcher, such as torchrun.
    let is_script = |word: &&str| word.ends_with(".py") && !word.contains('=');
    let script = words.iter().position(|word| is_script(word) || *word == "-m");
    let mut arguments = words.into_iter().skip(script.unwrap_or(0) + 1).peekable();

    let mut parameters = Vec::new();
    while let Some(word) = arguments.next() {
        let (name, value) = match (word.strip_prefix("--"), word.split_once('=')) {
            (_, Some((name, value))) => (name.trim_start_matches(['-', '+']), value.to_owned()),
            (Some(name), None) if !name.is_empty() => {
                let first = arguments.next_if(|next| is_value(next)).unwrap_or("true");
                let mut values = vec![first];
                while let Some(next) = arguments.next_if(|it| is_number(first) && is_number(it)) {
                    values.push(next);
                }
                (name, values.join(" "))
            }
            _ => continue,
        };
        if is_name(name) && !names_a_secret(name) {
            parameters.push((name, value_without_secrets(name, &value, asterisks)));
        }
    }
    parameters
}

/// Returns the words of the command, or of the last command in a shell's simple script.
fn program_words<'c>(command: &[&'c str]) -> Vec<&'c str> {
    let [program, flags, script, ..] = command else { return command.to_vec() };
    if program.contains("python") && *flags == "-c" {
        // The code is no argument, although it may look like `name=value`.
        return command[2..].to_vec();
    }
    let is_shell = program.rsplit('/').next().is_some_and(|name| SHELLS.contains(&name));
    if !is_shell || !flags.starts_with('-') || !flags.ends_with('c') {
        return command.to_vec();
    }
    if script.trim().contains(SHELL_SYNTAX) {
        return Vec::new();
    }
    script.rsplit("&&").next().unwrap_or(script).split_whitespace().collect()
}

fn is_value(word: &str) -> bool {
    !word.starts_with('-') || is_number(word)
}

fn is_number(word: &str) -> bool {
    word.parse::<f64>().is_ok()
}

fn is_name(text: &str) -> bool {
    text.starts_with(char::is_alphabetic)
        && text.chars().all(|character| character.is_alphanumeric() || "-_./".contains(character))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(command: &[&str]) -> String {
        let pairs = of_command(command).into_iter().map(|(name, value)| format!("{name}:{value}"));
        pairs.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn options_flags_and_overrides_are_parameters() {
        for (command, expected) in [
            ("python train.py --lr 0.1 --bias -1e-3 --amp --n=2", "lr:0.1 bias:-1e-3 amp:true n:2"),
            ("torchrun --standalone train.py data +model.depth=4", "model.depth:4"),
            ("python -u -m train --config=a.py --hf-token abc --api_key=d", "config:a.py"),
            ("./train -- --seed 7 https://host/?a=b", "seed:7"),
            ("python train.py --betas 0.9 0.99 --lr 1 data", "betas:0.9 0.99 lr:1"),
            ("python -c rate=1;fit(rate) --seed 7", "seed:7"),
            ("", ""),
        ] {
            assert_eq!(read(&command.split(' ').collect::<Vec<_>>()), expected);
        }
    }

    #[test]
    fn only_a_simple_shell_script_is_read() {
        assert_eq!(read(&["/bin/sh", "-ec", "pip install --user a && ./fit --lr 1\n"]), "lr:1");
        assert_eq!(read(&["bash", "-c", "python train.py --lr $RATE"]), "");
        assert_eq!(read(&["python", "-c", "import os\nrate=1"]), "");
    }

    #[test]
    fn any_words_yield_only_parts_of_themselves() {
        let words = ["sh", "-c", "--", "--a", "=", "é=", "--=", "-m", "a.py", "-1", "&&", ""];
        for seed in 0..words.len().pow(4) {
            let word = |place| words[seed / words.len().pow(place) % words.len()];
            let command: Vec<&str> = (0..4).map(word).collect();
            for (name, _) in of_command(&command) {
                assert!(["a", "é"].contains(&name), "{command:?}");
            }
        }
    }
}
