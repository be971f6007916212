//! Translates the `#SBATCH` lines of a script into options of `muster run`.

use std::collections::BTreeMap;

/// The short options of sbatch that have an equivalent.
const SHORT_OPTIONS: [(&str, &str); 12] = [
    ("-a", "--array"),
    ("-d", "--dependency"),
    ("-p", "--partition"),
    ("-q", "--qos"),
    ("-N", "--nodes"),
    ("-n", "--ntasks"),
    ("-c", "--cpus-per-task"),
    ("-G", "--gpus"),
    ("-t", "--time"),
    ("-J", "--job-name"),
    ("-D", "--chdir"),
    ("-w", "--nodelist"),
];

/// The directives of a script.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Directives {
    /// The equivalent options, as words.
    pub(crate) options: Vec<String>,
    /// The options of sbatch that have no equivalent.
    pub(crate) unsupported: Vec<String>,
}

impl Directives {
    pub(crate) fn parse(script: &str) -> Self {
        let mut given = Translation { remaining: read_options(script), options: Vec::new() };
        given.translate();
        Self { options: given.options, unsupported: given.remaining.into_keys().collect() }
    }
}

struct Translation {
    /// The options of sbatch that have not been translated, with their values.
    remaining: BTreeMap<String, String>,
    options: Vec<String>,
}

impl Translation {
    fn translate(&mut self) {
        let same = |value: &str| Some(value.to_owned());
        let nodes = self.remaining.get("--nodes").map_or(Some(1), |text| count(text));
        let per_node = |total: u64| nodes.filter(|n| total.is_multiple_of(*n)).map(|n| total / n);
        self.rename("--job-name", "--name", |name| {
            Some(name.to_ascii_lowercase().replace(|c: char| !c.is_ascii_alphanumeric(), "-"))
        });
        self.rename("--nodes", "--nodes", |range| Some(range.replace('-', ":")));

        let total_tasks = self.take("--ntasks", |text| per_node(count(text)?));
        let tasks = self.take("--ntasks-per-node", count).or(total_tasks).unwrap_or(1);
        if tasks > 1 {
            self.add("--nproc-per-node", tasks.to_string());
        }

        let gpus = self
            .take("--gres", |text| Gpus::parse(text.strip_prefix("gpu:")?, Some))
            .or_else(|| self.take("--gpus-per-node", |text| Gpus::parse(text, Some)))
            .or_else(|| self.take("--gpus", |text| Gpus::parse(text, per_node)))
            .or_else(|| {
                self.take("--gpus-per-task", |text| Gpus::parse(text, |n| n.checked_mul(tasks)))
            });

        if let Some(gpus) = gpus {
            self.add("--gpus", gpus.per_node.to_string());
            if let Some(model) = gpus.model {
                self.add("--gpu-model", model);
            }
        }

        self.rename("--cpus-per-task", "--cpus", |text| {
            Some(count(text)?.checked_mul(tasks)?.to_string())
        });

        // The default unit is megabytes, and 0 means all memory.
        self.rename("--mem", "--memory", |size| match size.parse::<u64>() {
            Ok(0) => None,
            Ok(megabytes) => Some(format!("{megabytes}M")),
            Err(_) => same(size),
        });

        self.rename("--time", "--time", same);
        self.rename("--signal", "--signal", |signal| signal.rsplit(':').next().and_then(same));
        self.rename("--array", "--array", same);
        self.rename("--dependency", "--after", dependencies);
        self.rename(
            "--partition",
            "--queue",
            |name| if name.contains(',') { None } else { same(name) },
        );
        self.rename("--qos", "--priority", same);
        self.rename("--chdir", "--workdir", same);
        self.rename("--export", "--export", |value| {
            Some(value.to_ascii_lowercase()).filter(|value| value == "all" || value == "none")
        });

        self.rename("--nodelist", "--node-selector", |name| {
            (!name.contains([',', '['])).then(|| format!("kubernetes.io/hostname={name}"))
        });
    }

    /// Removes an option if its value can be converted.
    fn take<T>(&mut self, option: &str, convert: impl Fn(&str) -> Option<T>) -> Option<T> {
        let converted = convert(self.remaining.get(option).filter(|value| !value.is_empty())?)?;
        self.remaining.remove(option);
        Some(converted)
    }

    fn rename(&mut self, option: &str, equivalent: &str, convert: impl Fn(&str) -> Option<String>) {
        if let Some(value) = self.take(option, convert) {
            self.add(equivalent, value);
        }
    }

    fn add(&mut self, option: &str, value: String) {
        self.options.extend([option.to_owned(), value]);
    }
}

struct Gpus {
    model: Option<String>,
    per_node: u64,
}

impl Gpus {
    /// Parses `[MODEL:]COUNT`.
    fn parse(text: &str, to_per_node: impl Fn(u64) -> Option<u64>) -> Option<Self> {
        let (model, number) = text.split_once(':').map_or((None, text), |(m, n)| (Some(m), n));
        Some(Self { model: model.map(str::to_owned), per_node: to_per_node(count(number)?)? })
    }
}

/// Converts a list such as `afterok:1:2,afterany:3`, with a placeholder for the name of each job.
fn dependencies(text: &str) -> Option<String> {
    let mut jobs = Vec::new();
    for condition in text.split(',') {
        let (kind, ids) = condition.split_once(':')?;
        if condition.contains(['?', '+']) {
            return None;
        }
        let job = match kind {
            "afterok" => "JOB",
            "afternotok" => "failure:JOB",
            "afterany" => "any:JOB",
            _ => return None,
        };
        jobs.extend(ids.split(':').map(|_| job));
    }
    Some(jobs.join(","))
}

fn count(text: &str) -> Option<u64> {
    text.parse().ok().filter(|number| *number > 0)
}

/// Returns the options by their long names. As with sbatch, the first command ends the directives,
/// and the last value of an option counts.
fn read_options(script: &str) -> BTreeMap<String, String> {
    let lines = script.trim_start_matches('\u{feff}').lines();
    let header = lines.take_while(|line| line.trim().is_empty() || line.trim().starts_with('#'));
    let mut options = BTreeMap::new();
    for line in header.filter_map(|line| line.strip_prefix("#SBATCH")) {
        let mut words = split_words(line).into_iter().peekable();
        while let Some(word) = words.next() {
            let (name, attached) = match word.strip_prefix('-') {
                None => continue,
                Some(rest) if rest.starts_with('-') => word.split_once('=').unwrap_or((&word, "")),
                Some(_) => word.split_at_checked(2).unwrap_or((&word, "")),
            };
            let value = match attached {
                "" => words.next_if(|next| !next.starts_with('-')).unwrap_or_default(),
                attached => attached.to_owned(),
            };
            let long = SHORT_OPTIONS.iter().find(|(short, _)| *short == name);
            options.insert(long.map_or(name, |(_, long)| *long).to_owned(), value);
        }
    }
    options
}

/// Splits a line at blanks outside quotes, up to a comment.
fn split_words(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = String::new();
    let mut quote = None;
    for c in line.chars() {
        match (quote, c) {
            (None, '#') => break,
            (None, '"' | '\'') => quote = Some(c),
            (None, c) if c.is_whitespace() => words.push(std::mem::take(&mut word)),
            (Some(open), c) if c == open => quote = None,
            _ => word.push(c),
        }
    }
    words.push(word);
    words.retain(|word| !word.is_empty());
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a deterministic generator of numbers below a bound.
    fn generator(mut state: usize) -> impl FnMut(usize) -> usize {
        move |bound| {
            state = (state * 75 + 74) % 65_537;
            state % bound
        }
    }

    #[test]
    fn directives_become_options() {
        let directives = Directives::parse(
            "#!/bin/bash\n#SBATCH -J 'My run' -N2 # two\n#SBATCH --ntasks=8 -c 3\n##SBATCH -t 1\n\n\
             #SBATCH --gres=gpu:a100:4\n#SBATCH --mem 4000 --exclusive -p long\n\
             #SBATCH --signal=B:USR1@90 --time=1-12\nsrun x\n#SBATCH -t 5\n",
        );
        assert_eq!(
            directives.options.join(" "),
            "--name my-run --nodes 2 --nproc-per-node 4 --gpus 4 --gpu-model a100 --cpus 12 \
             --memory 4000M --time 1-12 --signal USR1@90 --queue long"
        );
        assert_eq!(directives.unsupported, ["--exclusive"]);
        assert_eq!(
            Directives::parse("#SBATCH -a 0-99%8 -d afterok:1,afterany:2 --qos=high")
                .options
                .join(" "),
            "--array 0-99%8 --after JOB,any:JOB --priority high"
        );
        assert_eq!(Directives::parse("#SBATCH -N 2 --gpus 3").unsupported, ["--gpus"]);
    }

    #[test]
    fn every_spelling_gives_the_same_options() {
        for seed in 0..300 {
            let mut below = generator(seed);
            let nodes = below(9) + 1;
            let gpus = below(8) + 1;
            let mut lines = [("-N", "--nodes", nodes), ("-G", "--gpus", nodes * gpus)].map(
                |(short, long, value)| match below(5) {
                    0 => format!("#SBATCH {short}{value}"),
                    1 => format!("#SBATCH\t{short}  {value} # -t 1"),
                    2 => format!("#SBATCH {long}={value}"),
                    3 => format!("#SBATCH {long}=\"{value}\""),
                    _ => format!("#SBATCH {long} {value} "),
                },
            );
            lines.rotate_left(below(2));
            let mark = ["", "\u{feff}"][below(2)];
            let newline = ["\n", "\r\n"][below(2)];
            let script = format!("{mark}{}{newline}", lines.join(newline));
            let options = Directives::parse(&script).options.join(" ");
            assert_eq!(options, format!("--nodes {nodes} --gpus {gpus}"), "{script:?}");
        }
    }

    #[test]
    fn any_text_gives_options_with_values() {
        let pieces: Vec<&str> =
            "\n#SBATCH | |-|--|-N|-n|-c|--gres|--mem|gpu:|=|'|\"|ä|0|7|18446744073709551615|:|\r"
                .split('|')
                .collect();
        for seed in 0..2000 {
            let mut below = generator(seed);
            let noise: String = (0..seed % 40).map(|_| pieces[below(pieces.len())]).collect();
            let options = Directives::parse(&format!("#SBATCH {noise}")).options;
            assert!(options.chunks(2).all(|pair| pair.len() == 2 && pair[0].starts_with("--")));
        }
    }
}
