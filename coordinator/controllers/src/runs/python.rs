//! A Python function step begins with a shell script that installs its packages. That is needed in
//! a container, but not in an environment, which already has them.

/// Returns the packages that the script installs, and a command that installs them only outside an
/// environment. Returns `None` for any other command, and for a script too complex to parse.
pub(super) fn packages(command: &[String]) -> Option<(Vec<String>, Vec<String>)> {
    let [shell, flag, script, rest @ ..] = command else { return None };
    let is_shell = shell == "sh" && flag == "-c" && !rest.is_empty();
    let script = script.trim().strip_suffix("&& \"$0\" \"$@\"")?;
    if !is_shell || !script.contains("-m pip install") {
        return None;
    }
    let mut packages = Vec::new();
    for install in script.split("-m pip install").skip(1) {
        for word in words(install.split("&&").next().unwrap_or_default())? {
            match &*word {
                // Ignoring `--no-deps` is safe: kfp is then installed with its dependencies.
                "--quiet" | "--no-warn-script-location" | "--no-deps" => {}
                option if option.starts_with('-') => return None,
                package if package.starts_with("typing-extensions") && package.contains(';') => {}
                package => packages.push(package.to_owned()),
            }
        }
    }
    let script =
        format!("[ -n \"$MUSTER_ENVIRONMENT\" ] || {{ {script} || exit; }}; exec \"$0\" \"$@\"");
    let first = [shell.clone(), flag.clone(), script];
    Some((packages, first.into_iter().chain(rest.iter().cloned()).collect()))
}

/// Splits a line into words, some of them single-quoted. Returns `None` if it has other shell
/// syntax.
fn words(line: &str) -> Option<Vec<String>> {
    let mut words = Vec::new();
    let mut rest = line.trim();
    while !rest.is_empty() {
        let end;
        if let Some(quoted) = rest.strip_prefix('\'') {
            end = quoted.find('\'')?;
            words.push(quoted[..end].to_owned());
            rest = quoted[end + 1..].trim_start();
        } else {
            end = rest.find(char::is_whitespace).unwrap_or(rest.len());
            let word = &rest[..end];
            if word.contains(['$', '`', '|', ';', '>', '"']) {
                return None;
            }
            words.push(word.to_owned());
            rest = rest[end..].trim_start();
        }
    }
    Some(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(script: &str) -> Vec<String> {
        ["sh", "-c", script, "sh", "-ec", "run"].map(str::to_owned).into()
    }

    #[test]
    fn what_pip_would_install_is_found() {
        let script = "\nif ! [ -x \"$(command -v pip)\" ]; then\n    python3 -m ensurepip || apt-get install python3-pip\nfi\n\n\
            PIP_DISABLE_PIP_VERSION_CHECK=1 python3 -m pip install --quiet --no-warn-script-location 'kfp==2.14.3' '--no-deps' \
            'typing-extensions>=3.7.4,<5; python_version<\"3.9\"'  &&  python3 -m pip install --quiet \
            --no-warn-script-location 'pandas>=2,<3' 'scikit-learn' && \"$0\" \"$@\"\n";
        let command = command(script);
        let (packages, rest) = packages(&command).unwrap();
        assert_eq!(packages, ["kfp==2.14.3", "pandas>=2,<3", "scikit-learn"]);
        assert!(rest[2].starts_with("[ -n \"$MUSTER_ENVIRONMENT\" ] || { if ! [ -x"), "{rest:?}");
        assert!(rest[2].ends_with("'scikit-learn'  || exit; }; exec \"$0\" \"$@\""), "{rest:?}");
        assert_eq!(rest[3..], ["sh", "-ec", "run"]);
    }

    #[test]
    fn other_commands_stay_as_they_are() {
        for script in [
            "echo a && \"$0\" \"$@\"",
            "python3 -m pip install 'a'",
            "python3 -m pip install --index-url https://example.org 'a' && \"$0\" \"$@\"",
            "python3 -m pip install $PACKAGES && \"$0\" \"$@\"",
        ] {
            assert_eq!(packages(&command(script)), None, "{script}");
        }
        assert_eq!(packages(&["python".to_owned()]), None);
    }
}
