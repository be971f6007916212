//! The addresses of files, as commands and manifests write them.
//!
//! Manifests take a [`StorageUri`]. The command line also has short forms, see [`Address`].

/// An address on the command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Address<'a> {
    /// An address with a scheme, or `NAME@VERSION[/PATH]`.
    Uri(StorageUri<'a>),
    InReplica(ReplicaPath<'a>),
    /// A path of this machine. Some commands also take it for the name of a job.
    Path(&'a str),
}

impl<'a> Address<'a> {
    /// Parses an address. `is_kind` tells whether a word names a kind of object. A short form can
    /// also be the name of a local file, which the caller has to check first if it takes those.
    ///
    /// # Errors
    /// If the scheme is not supported, or the rest does not have its form.
    pub fn parse(text: &'a str, is_kind: impl Fn(&str) -> bool) -> Result<Self, StorageUriError> {
        if has_scheme(text) {
            return StorageUri::parse(text).map(Self::Uri);
        }
        // `train@1:out` is a path in an earlier run.
        if text.split('/').next().is_some_and(|first| first.contains('@') && !first.contains(':')) {
            return StorageUri::of_scheme("model", text).map(Self::Uri);
        }
        Ok(ReplicaPath::parse(text, is_kind).map_or(Self::Path(text), Self::InReplica))
    }
}

/// Whether a text begins with a scheme, which need not be a supported one.
pub fn has_scheme(text: &str) -> bool {
    match text.split_once(':') {
        Some(("models" | "runs" | "mlflow-artifacts", rest)) => rest.starts_with('/'),
        Some((scheme, rest)) => !scheme.contains('/') && rest.starts_with("//"),
        None => false,
    }
}

/// `[KIND/]NAME[/RANK]:PATH`: a path in a job or a notebook. The optional parts may be empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaPath<'a> {
    pub kind: &'a str,
    pub name: &'a str,
    pub replica: &'a str,
    pub path: &'a str,
}

impl<'a> ReplicaPath<'a> {
    /// Returns `None` for a path of this machine. As for scp, `./` goes before one with a colon.
    pub fn parse(text: &'a str, is_kind: impl Fn(&str) -> bool) -> Option<Self> {
        let (place, path) = text.split_once(':')?;
        if place.starts_with(['.', '/']) {
            return None;
        }

        let qualified = place.split_once('/').filter(|(kind, _)| is_kind(kind));
        let (kind, rest) = qualified.unwrap_or(("", place));
        let (name, replica) = rest.split_once('/').unwrap_or((rest, ""));
        (!name.is_empty() && !replica.contains('/')).then_some(Self { kind, name, replica, path })
    }
}

/// An address with a scheme, such as a `storageUri`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StorageUri<'a> {
    /// `s3://BUCKET[/KEY]`.
    S3,
    /// `gs://BUCKET[/KEY]`.
    Gcs,
    /// `http(s)://HOST/FILE`.
    Http { host: &'a str },
    /// `hf://[datasets/]OWNER/NAME[@REVISION][/PATH]`, or with `:REVISION` at its end.
    HuggingFace { repository: &'a str, revision: &'a str, path: &'a str },
    /// `models:/NAME/VERSION` or `models:/NAME@ALIAS`: a model in MLflow's registry.
    Mlflow { name: &'a str, version: MlflowVersion<'a> },
    /// `pvc://CLAIM[/PATH]`.
    Claim { name: &'a str, path: &'a str },
    /// `file://PATH`, or a path without a scheme.
    Path(&'a str),
    /// `checkpoint://JOB[:PIN][/PATH]`: a job's latest checkpoint, or a pinned one.
    Checkpoint { job: &'a str, pin: Option<&'a str>, path: &'a str },
    /// `job://JOB[/PATH]`: what a job wrote to its working directory.
    JobFile { job: &'a str, path: &'a str },
    /// `run://RUN/TASK/OUTPUT`: an artifact of a pipeline run.
    Artifact { run: &'a str, task: &'a str, output: &'a str },
    /// `model://NAME@VERSION[/PATH]`: a stored version of a model, by its number or an alias.
    Version { model: &'a str, version: &'a str, path: &'a str },
    /// `data://NAME@VERSION[/PATH]`: a version of a data set, by its number or an alias.
    Data { name: &'a str, version: &'a str, path: &'a str },
}

/// How an address selects a version of a model in MLflow's registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MlflowVersion<'a> {
    Number(&'a str),
    Alias(&'a str),
    /// The highest version of all.
    Latest,
    /// The highest version in a stage, such as `Production`.
    Stage(&'a str),
}

/// Why a text is not a `storageUri`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StorageUriError {
    #[error(
        "{0}:// is not supported; use pvc://, file://, http(s)://, s3://, gs://, hf://, \
         checkpoint://, job://, run://, model:// or data://"
    )]
    Scheme(String),
    /// The address does not have the form that this holds.
    #[error("must have the form {0}")]
    Form(&'static str),
    #[error("must not contain `..` or control characters")]
    UnsafePath,
    #[error("must not contain a user or a password; put a header in a Secret instead")]
    UserInfo,
    #[error("Git repositories are not cloned; name an archive of the repository, or use hf://")]
    Git,
    #[error(
        "folders in Azure Storage are not supported; name one file or archive, public or with a \
         SAS token, or copy the model to a bucket or a claim"
    )]
    Azure,
    #[error(
        "MLflow's {0}:/ addresses are not supported; register the model, and use \
         models:/NAME/VERSION or models:/NAME@ALIAS"
    )]
    MlflowArtifact(&'static str),
    #[error(
        "Kubeflow's model-registry:// is not supported; use the address that the registry shows \
         for the version's artifact"
    )]
    KubeflowRegistry,
}

impl<'a> StorageUri<'a> {
    /// # Errors
    /// If the scheme is not supported, or the rest does not have its form.
    pub fn parse(text: &'a str) -> Result<Self, StorageUriError> {
        if text.contains(char::is_control) {
            return Err(StorageUriError::UnsafePath);
        }

        if let Some(rest) = text.strip_prefix("models:/") {
            return parse_mlflow(rest);
        }
        refuse_known_unsupported(text)?;

        let (scheme, rest) = text.split_once("://").unwrap_or(("file", text));
        Self::of_scheme(scheme, rest)
    }

    /// Parses `job://JOB/PATH` if the path leaves the job's working directory. A version of a model
    /// can be made of such files, but they cannot be mounted or served.
    pub fn outside_folder(text: &'a str) -> Option<Self> {
        let (job, path) = text.strip_prefix("job://")?.split_once('/')?;
        let path = path.trim_end_matches('/');
        let is_valid = !matches!(job, "" | "..") && !text.contains(char::is_control);
        (is_valid && Self::leaves_folder(path)).then_some(Self::JobFile { job, path })
    }

    /// Whether a path is absolute, or has `..` in it.
    pub fn leaves_folder(path: &str) -> bool {
        path.starts_with('/') || path.split('/').any(|part| part == "..")
    }

    /// Whether it names something that the cluster has stored or recorded.
    pub fn is_in_cluster(self) -> bool {
        matches!(
            self,
            Self::Checkpoint { .. }
                | Self::JobFile { .. }
                | Self::Artifact { .. }
                | Self::Version { .. }
                | Self::Data { .. }
        )
    }

    /// Whether its files are downloaded from a server outside the cluster.
    pub fn is_remote(self) -> bool {
        !self.is_in_cluster() && !matches!(self, Self::Claim { .. } | Self::Path(_))
    }

    fn of_scheme(scheme: &str, rest: &'a str) -> Result<Self, StorageUriError> {
        let leaves_folder = scheme != "file" && rest.split('/').any(|part| part == "..");
        if leaves_folder || rest.contains(char::is_control) {
            return Err(StorageUriError::UnsafePath);
        }

        let (first, path) = rest.split_once('/').unwrap_or((rest, ""));
        let path = path.trim_matches('/');
        let (parsed, form) = match scheme {
            "s3" => (Self::S3, "s3://BUCKET/PATH"),
            "gs" => (Self::Gcs, "gs://BUCKET/PATH"),
            "http" | "https" if first.contains('@') => return Err(StorageUriError::UserInfo),
            "http" | "https" if path.ends_with(".git") => return Err(StorageUriError::Git),
            "http" | "https" => (Self::Http { host: first }, "https://HOST/FILE"),
            "hf" => return parse_hub(rest),
            "pvc" => (Self::Claim { name: first, path }, "pvc://CLAIM/PATH"),
            "file" => (Self::Path(rest), "file:///PATH"),
            "checkpoint" => {
                let (job, pin) = first.split_once(':').map_or((first, None), |(a, b)| (a, Some(b)));
                (Self::Checkpoint { job, pin, path }, "checkpoint://JOB[:PIN][/PATH]")
            }
            "job" => (Self::JobFile { job: first, path }, "job://JOB/PATH"),
            "run" => {
                let (task, output) = path.rsplit_once('/').unwrap_or(("", path));
                (Self::Artifact { run: first, task, output }, "run://RUN/TASK/OUTPUT")
            }
            "model" => {
                let (model, version) = first.split_once('@').unwrap_or((first, ""));
                (Self::Version { model, version, path }, "model://NAME@VERSION[/PATH]")
            }
            "data" => {
                let (name, version) = first.split_once('@').unwrap_or((first, ""));
                (Self::Data { name, version, path }, "data://NAME@VERSION[/PATH]")
            }
            _ => return Err(StorageUriError::Scheme(scheme.to_owned())),
        };

        let is_complete = match parsed {
            Self::Path(path)
            | Self::Mlflow { name: path, .. }
            | Self::HuggingFace { repository: path, .. } => !path.is_empty(),
            Self::Http { host } => !host.is_empty() && !path.is_empty(),
            Self::Checkpoint { job, pin, .. } => !job.is_empty() && pin != Some(""),
            Self::Version { model: name, version, .. } | Self::Data { name, version, .. } => {
                !name.is_empty() && !version.is_empty()
            }
            Self::Artifact { run, task, .. } => !run.is_empty() && !task.is_empty(),
            Self::S3 | Self::Gcs | Self::Claim { .. } | Self::JobFile { .. } => !first.is_empty(),
        };

        if is_complete { Ok(parsed) } else { Err(StorageUriError::Form(form)) }
    }
}

/// Parses what follows `hf://`, in the syntax of the hub's library or of KServe.
fn parse_hub(text: &str) -> Result<StorageUri<'_>, StorageUriError> {
    let malformed = StorageUriError::Form("hf://[datasets/]OWNER/NAME[@REVISION][/PATH]");
    let (text, last_revision) = text.split_once(':').map_or((text, None), |(a, b)| (a, Some(b)));
    let text = text.trim_end_matches('/');

    // With fewer parts, the first one is an owner.
    let has_type = text.split('@').next().is_some_and(|name| name.split('/').count() > 2);
    let (text, parts) = match text.split_once('/') {
        Some(("datasets", _)) if has_type => (text, 3),
        Some(("models", rest)) if has_type => (rest, 2),
        Some(("spaces" | "kernels" | "buckets", _)) if has_type => return Err(malformed),
        _ => (text, 2),
    };
    let (with_revision, mut path) = split_after_parts(text, parts);
    let (repository, revision) = match (with_revision.split_once('@'), last_revision) {
        (None, revision) => (with_revision, revision.unwrap_or("main")),
        (Some((repository, "refs")), None)
            if path.starts_with("pr/") || path.starts_with("convert/") =>
        {
            let revision;
            (revision, path) = split_after_parts(&text[repository.len() + 1..], 3);
            (repository, revision)
        }
        (Some(both), None) => both,
        (Some(_), Some(_)) => return Err(malformed),
    };

    let is_name = |name: &str| {
        !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
    };
    let names = repository.split('/');
    if names.clone().count() != parts || !names.clone().all(is_name) || revision.is_empty() {
        return Err(malformed);
    }
    Ok(StorageUri::HuggingFace { repository, revision, path: path.trim_start_matches('/') })
}

/// Splits a path into its first `count` parts and the rest.
fn split_after_parts(path: &str, count: usize) -> (&str, &str) {
    let slash = path.match_indices('/').nth(count - 1);
    slash.map_or((path, ""), |(at, _)| (&path[..at], &path[at + 1..]))
}

/// Parses what follows `models:/`.
fn parse_mlflow(text: &str) -> Result<StorageUri<'_>, StorageUriError> {
    let malformed = StorageUriError::Form("models:/NAME/VERSION or models:/NAME@ALIAS");
    let text = text.trim_end_matches('/');
    let (name, version) = if let Some((name, word)) = text.split_once('/') {
        let is = |name: &&str| word.eq_ignore_ascii_case(name);
        if word.bytes().all(|byte| byte.is_ascii_digit()) {
            (name, MlflowVersion::Number(word))
        } else if is(&"latest") {
            (name, MlflowVersion::Latest)
        } else if ["None", "Staging", "Production", "Archived"].iter().any(is) {
            (name, MlflowVersion::Stage(word))
        } else {
            return Err(malformed);
        }
    } else if let Some((name, alias)) = text.rsplit_once('@') {
        (name, MlflowVersion::Alias(alias))
    } else {
        return Err(malformed);
    };

    if name.is_empty() || version == MlflowVersion::Alias("") {
        return Err(malformed);
    }
    Ok(StorageUri::Mlflow { name, version })
}

/// Refuses the addresses of other systems that would pass for a path or a file on the web.
fn refuse_known_unsupported(text: &str) -> Result<(), StorageUriError> {
    let Some((scheme, rest)) = text.split_once(":/") else { return Ok(()) };
    match scheme {
        "runs" => Err(StorageUriError::MlflowArtifact("runs")),
        "mlflow-artifacts" => Err(StorageUriError::MlflowArtifact("mlflow-artifacts")),
        "model-registry" => Err(StorageUriError::KubeflowRegistry),
        "http" | "https" => {
            let location = rest.split('?').next().unwrap_or(rest).trim_start_matches('/');
            let (host, path) = location.split_once('/').unwrap_or((location, ""));
            let is_azure = ["blob", "file", "dfs"]
                .iter()
                .any(|service| host.ends_with(&format!(".{service}.core.windows.net")));

            // One blob is a file on the web like any other, also without an ending. A path of one
            // part is a container, unless it is a file in the root container.
            let is_file = match path.rsplit_once('/') {
                Some((_, name)) => !name.is_empty(),
                None => path.contains('.'),
            };
            if is_azure && !is_file { Err(StorageUriError::Azure) } else { Ok(()) }
        }
        _ => Ok(()),
    }
}

/// Returns an address without its query, which may hold a signature.
pub fn without_query(uri: &str) -> &str {
    if uri.starts_with("http") { uri.split('?').next().unwrap_or(uri) } else { uri }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_parsed() {
        for (text, expected) in [
            ("s3://mnist", StorageUri::S3),
            ("https://host:8/a.zip?x=1", StorageUri::Http { host: "host:8" }),
            ("pvc://models/a/b/", StorageUri::Claim { name: "models", path: "a/b" }),
            ("file:///m", StorageUri::Path("/m")),
            ("../m", StorageUri::Path("../m")),
            (
                "checkpoint://t:best/m",
                StorageUri::Checkpoint { job: "t", pin: Some("best"), path: "m" },
            ),
            ("model://m@3/a", StorageUri::Version { model: "m", version: "3", path: "a" }),
            ("data://d@3/a", StorageUri::Data { name: "d", version: "3", path: "a" }),
            ("job://t", StorageUri::JobFile { job: "t", path: "" }),
            ("run://r/loop/t/m", StorageUri::Artifact { run: "r", task: "loop/t", output: "m" }),
        ] {
            assert_eq!(StorageUri::parse(text), Ok(expected), "{text}");
        }
    }

    #[test]
    fn addresses_of_the_hub_have_a_revision_and_a_path() {
        for (text, repository, revision, path) in [
            ("hf://a/b/", "a/b", "main", ""),
            ("hf://a/b:refs/pr/1", "a/b", "refs/pr/1", ""),
            ("hf://a/b/c:v@1", "a/b", "v@1", "c"),
            ("hf://datasets/b@v1/c", "datasets/b", "v1", "c"),
            ("hf://models/a/b@v1", "a/b", "v1", ""),
            ("hf://datasets/a/b/c/d@e/", "datasets/a/b", "main", "c/d@e"),
            (
                "hf://datasets/a/b@refs/convert/parquet/c",
                "datasets/a/b",
                "refs/convert/parquet",
                "c",
            ),
        ] {
            let expected = StorageUri::HuggingFace { repository, revision, path };
            assert_eq!(StorageUri::parse(text), Ok(expected), "{text}");
        }
    }

    #[test]
    fn the_command_line_has_short_forms() {
        let in_replica = |kind, name, replica, path| {
            Address::InReplica(ReplicaPath { kind, name, replica, path })
        };
        for (text, expected) in [
            ("train:out/a@1", in_replica("", "train", "", "out/a@1")),
            ("train/worker-1:", in_replica("", "train", "worker-1", "")),
            ("job/train/0:a://b", in_replica("job", "train", "0", "a://b")),
            ("m@3/a", Address::Uri(StorageUri::Version { model: "m", version: "3", path: "a" })),
            ("job://t/a", Address::Uri(StorageUri::JobFile { job: "t", path: "a" })),
            ("./a:b", Address::Path("./a:b")),
            ("./m@3", Address::Path("./m@3")),
            ("a/b/c:d", Address::Path("a/b/c:d")),
            ("train", Address::Path("train")),
        ] {
            assert_eq!(Address::parse(text, |word| word == "job"), Ok(expected), "{text}");
        }
    }

    #[test]
    fn addresses_of_mlflow_select_a_version() {
        for (text, version) in [
            ("models:/churn/3", MlflowVersion::Number("3")),
            ("models:/churn@champion", MlflowVersion::Alias("champion")),
            ("models:/churn/latest", MlflowVersion::Latest),
            ("models:/churn/Production/", MlflowVersion::Stage("Production")),
        ] {
            assert_eq!(StorageUri::parse(text), Ok(StorageUri::Mlflow { name: "churn", version }));
        }
        for text in ["models:/churn", "models:/churn@", "models://churn/3", "models:/churn/3/a"] {
            assert!(matches!(StorageUri::parse(text), Err(StorageUriError::Form(_))), "{text}");
        }
    }

    #[test]
    fn addresses_of_other_systems_are_refused_by_name() {
        for (text, name) in [
            ("https://team.blob.core.windows.net/models/iris/", "Azure"),
            ("https://team.file.core.windows.net/models", "Azure"),
            ("https://team.blob.core.windows.net/models?sig=a.b", "Azure"),
            ("model-registry://iris/v1", "Kubeflow"),
            ("runs:/1f/model", "MLflow"),
        ] {
            assert!(StorageUri::parse(text).unwrap_err().to_string().contains(name), "{text}");
        }
        for file in ["models/iris.joblib", "models/iris?sig=a", "models/iris", "iris.joblib"] {
            let text = format!("https://team.blob.core.windows.net/{file}");
            assert!(matches!(StorageUri::parse(&text), Ok(StorageUri::Http { .. })), "{text}");
        }
    }

    #[test]
    fn malformed_addresses_are_refused() {
        for text in [
            "",
            "s3://",
            "hdfs://a/b",
            "hf://gpt2",
            "hf://a/b@",
            "hf://a/b@c:d",
            "hf://spaces/a/b",
            "hf://a/b?x",
            "pvc://a/../b",
            "https://u:p@host/m",
            "https://host",
            "https://host/r.git",
            "run://r/m",
            "model://m",
            "model://@3",
            "job://t/\n",
        ] {
            assert!(StorageUri::parse(text).is_err(), "{text:?}");
        }
    }
}
