//! Warns about settings for restarts that would not reach the program.

#[cfg(test)]
mod tests;

use muster_model::annotations::{AUTO_RESUME, RESTART_ARGS};
use muster_model::{FieldPath, GangSpec, JobOrigin, RestartArguments, RoleSpec};

use super::launcher::inline_script;
use crate::parse::findings::Findings;

pub(crate) fn check(gang: &GangSpec, findings: &mut Findings) {
    if let Err(reason) = gang.auto_resumes() {
        let warning = format!("{AUTO_RESUME} has no effect, because {reason}");
        findings.note(&FieldPath::root().field("spec"), warning);
    }
    for role in &gang.roles {
        let Some(problem) = problem(gang, role) else { continue };
        let setting = match role.pod.options().origin() {
            JobOrigin::Manifest => format!("{RESTART_ARGS} of {}", role.name),
            JobOrigin::CommandLine => "--restart-args".to_owned(),
        };
        findings.note(&FieldPath::root().field("spec"), format!("{setting} {problem}"));
    }
}

fn problem(gang: &GangSpec, role: &RoleSpec) -> Option<String> {
    let arguments = match role.pod.options().restart_arguments() {
        Ok(arguments) => arguments?,
        Err(error) => return Some(format!("cannot be used; {error}")),
    };
    if arguments.words.is_empty() {
        return None;
    }
    if arguments.line.matches("{newest:").count() > arguments.patterns().count() {
        return Some("takes one {newest:PATTERN} in an argument, with its closing brace".into());
    }
    if gang.parallelism.is_some() && gang.size() > 1 && gang.scheduling.array.is_none() {
        return Some("has no effect on pods that take turns; use completionMode Indexed".into());
    }

    let main = role.pod.containers.get(role.pod.main)?;
    let command = [&main.command[..], &main.args[..]].concat();
    if command.is_empty() {
        return Some("replaces the arguments of the image; repeat those in `args`".into());
    }

    let variable = RestartArguments::VARIABLE;
    let script = inline_script(&command)?;
    if script.contains(variable) || script.contains("$@") {
        return None;
    }
    Some(format!(
        "does not reach the programs in the shell's script; add ${variable} to their arguments"
    ))
}
