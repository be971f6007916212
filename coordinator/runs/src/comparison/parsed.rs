//! Gives each setting of the compared runs one row, however their commands have spelled it.

use muster_model::run_record::ParsedSettings;
use muster_runs::settings::{is_same_name, is_same_value, parsed_option, setting_text};

use super::{Facts, Section};

/// Stands for a setting that only other runs have recorded. No value would look like a removal.
const UNKNOWN: &str = "(unknown)";
/// How the name of a flag that turns another one off begins. The last is that of absl.
const NEGATIONS: [&str; 3] = ["no-", "no_", "no"];

fn parsed_by(run: &Facts) -> Option<ParsedSettings> {
    run.settings.as_ref()?.given.parsed.clone()
}

fn options_of(run: &mut Facts) -> impl Iterator<Item = (&mut String, &mut String)> {
    let options = run.values.iter_mut().filter(|((section, _), _)| *section == Section::Parameters);
    options.map(|((_, name), value)| (name, value))
}

/// Turns `--no-aug` into the value `false` of `aug`, if a run has that option or setting.
pub(super) fn join_negations(all: &mut [Facts]) {
    let parsed = Vec::from_iter(all.iter().filter_map(parsed_by).flat_map(|it| it.into_keys()));
    let options = all.iter_mut().flat_map(options_of).map(|(name, _)| name.clone());
    let known = Vec::from_iter(parsed.iter().cloned().chain(options));
    for (name, value) in all.iter_mut().flat_map(options_of) {
        let is_negation = value == "true" && !parsed.iter().any(|it| is_same_name(it, name));
        let mut positives = NEGATIONS.iter().filter_map(|prefix| name.strip_prefix(prefix));
        let positive = positives.find_map(|name| known.iter().find(|it| is_same_name(it, name)));
        if is_negation && let Some(positive) = positive {
            name.clone_from(positive);
            "false".clone_into(value);
        }
    }
}

/// Puts what the programs have parsed in the place of their options. Of a run that has not recorded
/// that, only the options are known.
pub(super) fn add_settings(all: &mut [Facts]) {
    let recorded: ParsedSettings = all.iter().rev().filter_map(parsed_by).flatten().collect();
    for run in all {
        let parsed = parsed_by(run);
        let mut settings = Vec::new();
        if let Some(parsed) = &parsed {
            run.values.retain(|((section, name), _)| {
                *section != Section::Parameters || parsed_option(parsed, name).is_none()
            });
            settings.extend(parsed.iter().map(|(name, it)| (name, setting_text(it, false))));
        } else {
            for (name, value) in options_of(run) {
                let Some((setting, other)) = parsed_option(&recorded, name) else { continue };
                setting.clone_into(name);
                let other = setting_text(other, false);
                if is_same_value(value, &other) {
                    *value = other;
                }
            }
            settings.extend(recorded.keys().map(|name| (name, UNKNOWN.to_owned())));
        }

        // The last value of a name counts, so the remaining options take precedence.
        let earlier = std::mem::take(&mut run.values);
        for (name, value) in settings {
            run.add(Section::Parameters, name, value);
        }
        run.values.extend(earlier);
    }
}
