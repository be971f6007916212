//! The variables, files and naming that a kind adds to the replicas of a role.

use muster_model::{
    EnvTemplate, FileTemplate, Naming, Part, PeerPart, PeerSet, Peers, RoleIndex, Template,
    Variable,
};

use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;

/// Everything that a kind injects into the replicas of one role.
#[derive(Debug, Clone)]
pub(crate) struct Injection {
    /// Variables of every container.
    pub(crate) env: Vec<EnvTemplate>,
    /// Variables of the main container only.
    pub(crate) main_env: Vec<EnvTemplate>,
    pub(crate) files: Vec<FileTemplate>,
    pub(crate) naming: Naming,
    /// How many times an agent starts the main command in each replica.
    pub(crate) processes: u32,
    /// Whether the replicas only serve other roles and run until the job has succeeded.
    pub(crate) serves: bool,
}

impl Injection {
    /// Creates an empty injection with the default naming.
    pub(crate) fn new() -> Self {
        Self {
            env: Vec::new(),
            main_env: Vec::new(),
            files: Vec::new(),
            naming: Naming::default(),
            processes: 1,
            serves: false,
        }
    }

    /// Sets a variable in every container, overriding the manifest.
    pub(crate) fn set(&mut self, name: &str, value: Template) -> &mut Self {
        self.env.push(variable(name, value, false));
        self
    }

    /// Sets a variable in the main container, overriding the manifest.
    pub(crate) fn set_in_main(&mut self, name: &str, value: Template) -> &mut Self {
        self.main_env.push(variable(name, value, false));
        self
    }

    /// Sets a variable in the main container, unless the manifest sets it.
    pub(crate) fn set_default_in_main(&mut self, name: &str, value: Template) -> &mut Self {
        self.main_env.push(variable(name, value, true));
        self
    }

    /// Adds a file to every container.
    pub(crate) fn file(&mut self, path: &str, mode: u32, content: Template) -> &mut Self {
        self.files.push(FileTemplate { path: path.to_owned(), mode, content });
        self
    }

    /// Warns about manifest variables that this injection overrides with another value. `pod` is
    /// the pod spec, and `main` the index of the main container.
    pub(crate) fn warn_about_overridden(
        &self,
        pod: &JsonCursor<'_>,
        main: usize,
        findings: &mut Findings,
    ) {
        for (index, container) in pod.field("containers").items().enumerate() {
            let main_env = if index == main { self.main_env.as_slice() } else { &[] };
            for variable in container.field("env").items() {
                let name = variable.field("name");
                let mut injected =
                    self.env.iter().chain(main_env).filter(|injected| !injected.user_wins);
                let Some(injected) =
                    injected.find(|injected| Some(injected.name.as_str()) == name.text())
                else {
                    continue;
                };
                let value = variable.field("value");
                let same = match injected.value.0.as_slice() {
                    [Part::Text(text)] => value.text() == Some(text),
                    _ => false,
                };
                if !same {
                    findings.overridden(variable.path(), &injected.name);
                }
            }
        }
    }
}

fn variable(name: &str, value: Template, user_wins: bool) -> EnvTemplate {
    EnvTemplate { name: name.to_owned(), value, user_wins }
}

/// Returns a template with constant text.
pub(crate) fn text(value: impl ToString) -> Template {
    Template::text(value.to_string())
}

/// Returns a template for the path of an injected file, as the replica sees it.
pub(crate) fn path_of(file: &str) -> Template {
    Template(vec![Part::Hole(Variable::FilesRoot), Part::Text(file.to_owned())])
}

/// Returns a template for `host:port` of a port that rank 0 can bind.
pub(crate) fn leader_endpoint() -> Template {
    Template(vec![
        Part::Hole(Variable::LeaderHost),
        Part::Text(":".to_owned()),
        Part::Hole(Variable::FreePort),
    ])
}

/// Renders `each` for every replica of a role, joined by `separator`.
pub(crate) fn peers(role: RoleIndex, each: &[PeerPart], separator: &str) -> Part {
    peer_list(PeerSet::Role(role), each, separator)
}

/// Renders `each` for the current replica.
pub(crate) fn own_peer(each: &[PeerPart]) -> Part {
    peer_list(PeerSet::Own, each, "")
}

fn peer_list(of: PeerSet, each: &[PeerPart], separator: &str) -> Part {
    Part::Peers(Peers { of, each: each.to_vec(), separator: separator.to_owned() })
}
