//! Which variables of the agent's own environment a replica may see.
//!
//! Nothing passes that is not listed: an agent's environment can hold credentials. The lists:
//!
//! * **portable**, passed to every container: who and where (`HOME USER LOGNAME SHELL LANG LANGUAGE
//!   LC_* TZ TMPDIR TERM`), how to reach the network (`*_PROXY` in both cases, `SSL_CERT_FILE
//!   SSL_CERT_DIR REQUESTS_CA_BUNDLE CURL_CA_BUNDLE PIP_CERT NODE_EXTRA_CA_CERTS
//!   GIT_SSL_CAINFO`), how ranks reach each other (`NCCL_* OFI_NCCL_* NVSHMEM_* OMPI_MCA_*
//!   RCCL_* HSA_* FI_* UCX_* GLOO_SOCKET_IFNAME
//!   TP_SOCKET_IFNAME HYDRA_IFACE I_MPI_HYDRA_IFACE MUSTER_OPEN_STORE`: all run in the machine's
//!   own network), and where programs keep their files and models (`XDG_* TORCH_HOME HF_HOME
//!   HF_HUB_CACHE TRANSFORMERS_CACHE`);
//! * **host**, passed only to a container whose image is mapped to no environment and which
//!   therefore runs in that of the machine: search paths (`LD_LIBRARY_PATH LIBRARY_PATH CPATH
//!   PYTHONPATH PYTHONHOME VIRTUAL_ENV CONDA_* PYENV_*
//!   MODULE*`), accelerator and collective libraries (`CUDA_HOME CUDA_PATH ROCM_*
//!   GLOO_*`), thread counts (`OMP_* MKL_* KMP_*`) and settings of Hugging Face's hub (`HF_HUB_*`).
//!
//! Every container also gets the addresses of package indexes (`PIP_INDEX_URL` and the like),
//! without the credentials in them.
//!
//! `PATH` is treated by [`path_of`].

use std::fmt;

/// The portable variables, apart from [`NETWORK_VARIABLES`].
const PORTABLE_VARIABLES: &[&str] = &[
    "HOME",
    "USER",
    "LOGNAME",
    "SHELL",
    "LANG",
    "LANGUAGE",
    "LC_*",
    "TZ",
    "TMPDIR",
    "TERM",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
    "REQUESTS_CA_BUNDLE",
    "CURL_CA_BUNDLE",
    "PIP_CERT",
    "NODE_EXTRA_CA_CERTS",
    "GIT_SSL_CAINFO",
    "XDG_*",
    "TORCH_HOME",
    "HF_HOME",
    "HF_HUB_CACHE",
    "TRANSFORMERS_CACHE",
    "MUSTER_OPEN_STORE",
];

const HOST_VARIABLES: &[&str] = &[
    "LD_LIBRARY_PATH",
    "LIBRARY_PATH",
    "CPATH",
    "PYTHONPATH",
    "PYTHONHOME",
    "VIRTUAL_ENV",
    "CONDA_*",
    "PYENV_*",
    "MODULE*",
    "CUDA_HOME",
    "CUDA_PATH",
    "ROCM_*",
    "GLOO_*",
    "OMP_*",
    "MKL_*",
    "KMP_*",
    "HF_HUB_*",
];

/// The variables for a container that runs from its own image. It shares only the network with the
/// host.
const NETWORK_VARIABLES: &[&str] = &[
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "FTP_PROXY",
    "ALL_PROXY",
    "NO_PROXY",
    "http_proxy",
    "https_proxy",
    "ftp_proxy",
    "all_proxy",
    "no_proxy",
    "NCCL_*",
    "OFI_NCCL_*",
    "NVSHMEM_*",
    "OMPI_MCA_*",
    "RCCL_*",
    "HSA_*",
    "FI_*",
    "UCX_*",
    "GLOO_SOCKET_IFNAME",
    "TP_SOCKET_IFNAME",
    "HYDRA_IFACE",
    "I_MPI_HYDRA_IFACE",
];

/// The variables that name package indexes. Each holds a list that is separated by spaces.
const INDEX_VARIABLES: &[&str] = &[
    "PIP_INDEX_URL",
    "PIP_EXTRA_INDEX_URL",
    "PIP_TRUSTED_HOST",
    "UV_DEFAULT_INDEX",
    "UV_INDEX",
    "UV_INDEX_URL",
    "UV_EXTRA_INDEX_URL",
    "UV_INSECURE_HOST",
];

/// The search path if the agent has no `PATH`.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Selects the agent's variables that every container may see.
pub fn portable_variables(agent: &[(String, String)]) -> Vec<(String, String)> {
    let names = [PORTABLE_VARIABLES, NETWORK_VARIABLES].concat();
    [pick(agent, &names), index_variables(agent)].concat()
}

/// Selects the agent's variables that only containers in the host environment may see.
pub fn host_variables(agent: &[(String, String)]) -> Vec<(String, String)> {
    pick(agent, HOST_VARIABLES)
}

/// Selects the agent's variables for proxies, indexes, network interfaces and collective libraries.
pub fn network_variables(agent: &[(String, String)]) -> Vec<(String, String)> {
    [pick(agent, NETWORK_VARIABLES), index_variables(agent)].concat()
}

/// Selects the agent's package indexes. Jobs of every team can read them, so credentials are
/// removed. A variable is left out if it is not clear where they are.
fn index_variables(agent: &[(String, String)]) -> Vec<(String, String)> {
    let mut variables = Vec::new();
    for (name, value) in pick(agent, INDEX_VARIABLES) {
        if let Some(urls) = public_urls(&value) {
            variables.push((name, urls.join(" ")));
        }
    }
    variables
}

/// A variable with a package index that jobs do not get as the agent has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PrivateIndex {
    pub variable: String,
    /// Whether jobs do not get the variable at all, rather than without its credentials.
    pub is_withheld: bool,
}

impl fmt::Display for PrivateIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let variable = &self.variable;
        if self.is_withheld {
            write!(f, "jobs do not get the node's {variable}, because it may contain a token")?;
        } else {
            write!(f, "jobs get the node's {variable} without its credentials, so the index may ")?;
            f.write_str("refuse them with 401")?;
        }
        write!(f, "; to install packages in a job, set {variable} from a Secret, or use --packages")
    }
}

/// Returns the agent's package indexes whose credentials are kept from jobs.
pub fn private_indexes(agent: &[(String, String)]) -> Vec<PrivateIndex> {
    let mut indexes = Vec::new();
    for (variable, value) in pick(agent, INDEX_VARIABLES) {
        let urls = public_urls(&value);
        if !urls.as_ref().is_some_and(|urls| urls.iter().eq(value.split_whitespace())) {
            indexes.push(PrivateIndex { variable, is_withheld: urls.is_none() });
        }
    }
    indexes
}

fn public_urls(list: &str) -> Option<Vec<String>> {
    list.split_whitespace().map(without_credentials).collect()
}

/// Whether a segment of a URL's path may be a token. Only short segments and lowercase words with a
/// few digits, such as `wheels-cu128`, are known not to be one.
fn may_be_token(segment: &str) -> bool {
    const MIN_TOKEN_LEN: usize = 12;
    const MAX_WORD_LEN: usize = 14;
    const MAX_DIGITS: usize = 4;

    let is_word = |word: &str| {
        let number = word.trim_start_matches(|c: char| c.is_ascii_lowercase());
        word.len() <= MAX_WORD_LEN && number.bytes().all(|byte| byte.is_ascii_digit())
    };
    let digits = segment.bytes().filter(u8::is_ascii_digit).count();
    let is_plain = digits <= MAX_DIGITS && segment.split(['-', '_', '.', '+']).all(is_word);
    segment.len() >= MIN_TOKEN_LEN && !is_plain
}

/// Removes the user, the password and the query from a URL. Returns `None` if an `@` may belong to
/// the query, or may end a password that contains a space, or if the path may contain a token.
fn without_credentials(url: &str) -> Option<String> {
    let (scheme, rest) = url.split_at(url.find("://").map_or(0, |at| at + "://".len()));
    // A password may contain unescaped delimiters, so everything up to the last `@` is dropped.
    let (user, location) = rest.rsplit_once('@').unwrap_or(("", rest));
    if user.contains(['?', '#']) || (scheme.is_empty() && rest.contains('@')) {
        return None;
    }

    let location = location.split(['?', '#']).next().unwrap_or_default();
    if location.split('/').skip(1).any(may_be_token) {
        return None;
    }
    Some(format!("{scheme}{location}"))
}

fn pick(agent: &[(String, String)], allowed: &[&str]) -> Vec<(String, String)> {
    let matches = |name: &str| {
        allowed.iter().any(|pattern| match pattern.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix),
            None => name == *pattern,
        })
    };
    let mut picked: Vec<_> = agent.iter().filter(|(name, _)| matches(name)).cloned().collect();
    // `mpirun` describes its own job to the agent in these variables.
    if agent.iter().any(|(name, _)| name == "OMPI_COMM_WORLD_RANK") {
        picked.retain(|(name, _)| !name.starts_with("OMPI_MCA_"));
    }
    picked.sort();
    picked
}

/// Returns the `PATH` of a container: the environment's directories, then the agent's.
pub fn path_of(prefix: &[String], agent_path: Option<&str>) -> String {
    let rest = agent_path.filter(|path| !path.is_empty()).unwrap_or(DEFAULT_PATH);
    let mut parts: Vec<&str> = prefix.iter().map(String::as_str).collect();
    parts.push(rest);
    parts.join(":")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_variables_pass() {
        let agent: Vec<(String, String)> = [
            ("AWS_SECRET_ACCESS_KEY", "s"),
            ("HF_HOME", "/models"),
            ("HF_TOKEN", "s"),
            ("HOME", "/root"),
            ("LC_ALL", "C"),
            ("LC", "no"),
            ("LD_LIBRARY_PATH", "/opt/lib"),
            ("MUSTER_TOKEN", "s"),
            ("NCCL_DEBUG", "INFO"),
            ("PATH", "/bin"),
            ("https_proxy", "http://p:1"),
        ]
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .to_vec();
        let names = |variables: Vec<(String, String)>| {
            variables.into_iter().map(|(name, _)| name).collect::<Vec<_>>()
        };
        assert_eq!(
            names(portable_variables(&agent)),
            ["HF_HOME", "HOME", "LC_ALL", "NCCL_DEBUG", "https_proxy"]
        );
        assert_eq!(names(network_variables(&agent)), ["NCCL_DEBUG", "https_proxy"]);
        assert_eq!(names(host_variables(&agent)), ["LD_LIBRARY_PATH"]);
    }

    #[test]
    fn package_indexes_pass_without_their_credentials() {
        for (given, passed) in [
            ("https://mirror:8443/simple", "https://mirror:8443/simple"),
            ("https://token@mirror/simple", "https://mirror/simple"),
            ("https://ada:p@s/s@mirror/simple", "https://mirror/simple"),
            ("https://mirror/simple?key=secret", "https://mirror/simple"),
            ("lab=https://a:b@one/x  https://c:d@two/y", "lab=https://one/x https://two/y"),
        ] {
            let agent = [("UV_INDEX", given), ("UV_INDEX_LAB_PASSWORD", "secret")]
                .map(|(name, value)| (name.to_owned(), value.to_owned()));
            let expected = [("UV_INDEX".to_owned(), passed.to_owned())];
            assert_eq!(portable_variables(&agent), expected);
            assert_eq!(network_variables(&agent), expected);
        }
    }

    #[test]
    fn an_index_whose_credentials_cannot_be_told_apart_is_left_out() {
        for given in ["https://mirror/simple?user=a@b&key=secret", "https://a:open sesame@mirror"] {
            let agent = [("PIP_INDEX_URL".to_owned(), given.to_owned())];
            assert_eq!(portable_variables(&agent), []);
        }
    }

    #[test]
    fn an_index_with_a_token_in_its_path_is_withheld_and_reported() {
        let agent = |path: &str| [("PIP_INDEX_URL".to_owned(), format!("https://mirror/{path}"))];
        for path in [
            "Xk3fPq9LmT2a/lab/python/simple/",
            "t/ab-0b7e6f3a-12cd-4e5f-8a9b-c0d1e2f3a4b5/simple",
            "9f86d081884c7d659a2feaa0c55ad015/simple",
            "qwhzkfmvnbxcrtpl/simple",
        ] {
            assert_eq!(portable_variables(&agent(path)), []);
            let expected = PrivateIndex { variable: "PIP_INDEX_URL".into(), is_withheld: true };
            assert_eq!(private_indexes(&agent(path)), [expected]);
        }
        for path in ["artifactory/api/pypi/python-remote/simple", "root/wheels-cu128/+simple/"] {
            assert_eq!(portable_variables(&agent(path)), agent(path));
            assert_eq!(private_indexes(&agent(path)), []);
        }
        assert!(!private_indexes(&agent("simple?key=1"))[0].is_withheld);
    }

    #[test]
    fn the_settings_of_open_mpi_are_passed_on_unless_mpirun_has_started_the_agent() {
        let setting = [("OMPI_MCA_ess".to_owned(), "pmi".to_owned())];
        let rank = [("OMPI_COMM_WORLD_RANK".to_owned(), "0".to_owned())];
        assert_eq!(portable_variables(&setting), setting);
        assert_eq!(portable_variables(&[setting, rank].concat()), []);
    }

    #[test]
    fn the_environment_comes_first_in_the_path() {
        assert_eq!(path_of(&["/v/bin".into()], Some("/usr/bin")), "/v/bin:/usr/bin");
        assert_eq!(path_of(&[], Some("")), DEFAULT_PATH);
        assert_eq!(path_of(&[], None), DEFAULT_PATH);
    }
}
