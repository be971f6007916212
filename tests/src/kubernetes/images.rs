//! Container images for a cluster that cannot pull any.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use super::Kubernetes;
use super::containerd::MACHINE_USR;
use crate::binary::{Outcome, muster};
use crate::busybox::{file_system, named_image_archive, pack};
use crate::cache::environments;
use crate::python;
use crate::wait::until;

/// The working directory of an image, which holds its files.
const WORKSPACE: &str = "workspace";
const USERS: &str = "root:x:0:0::/root:/bin/sh\nsshd:x:100:100::/:/bin/false\n";
const POLICIES: &str = "/apis/admissionregistration.k8s.io/v1beta1";

/// An image with this machine's programs, and a Python environment in place of the real image's.
#[derive(Debug)]
pub struct Image {
    name: String,
    environment: PathBuf,
    /// The contents of files, by their paths without the leading slash.
    files: BTreeMap<PathBuf, Vec<u8>>,
}

impl Image {
    /// Describes an image whose `python` has the environment that Muster maps `name` to, plus
    /// `packages`, which are separated by commas. Builds the environment unless it is cached.
    pub fn python(name: &str, packages: &str) -> Self {
        let data = tempfile::tempdir().expect("a temporary directory");
        let mut build = muster();
        build.args(["env", "build", name, "--packages", packages]);
        build.env("MUSTER_DATA_DIR", data.path()).env("MUSTER_ENVIRONMENTS", environments());
        let built = Outcome::of(build.output().expect("muster runs")).ok();
        Self {
            name: name.to_owned(),
            environment: built.stdout.trim().into(),
            files: BTreeMap::new(),
        }
    }

    /// Returns the directory with the programs of the Python environment.
    pub fn programs(&self) -> PathBuf {
        self.environment.join("bin")
    }

    /// Gives the image another name.
    #[must_use]
    pub fn named(self, name: &str) -> Self {
        Self { name: name.to_owned(), ..self }
    }

    /// Adds a file to the image's working directory.
    #[must_use]
    pub fn with_file(mut self, path: impl AsRef<Path>) -> Self {
        let name = path.as_ref().file_name().expect("a file");
        self.files.insert(Path::new(WORKSPACE).join(name), fs::read(&path).expect("it exists"));
        self
    }

    /// Adds an executable file at an absolute path. A directory such as `/usr/sbin` that gets a
    /// file no longer shows this machine's.
    #[must_use]
    pub fn with_text(mut self, path: &str, text: &str) -> Self {
        self.files.insert(path.trim_start_matches('/').into(), text.into());
        self
    }
}

impl Kubernetes {
    /// An image that every cluster has. Its default command sleeps.
    pub const BUSYBOX: &str = "busybox:local";

    pub(super) fn load_busybox(&self) {
        let folder = tempfile::tempdir_in(self.path()).expect("a temporary directory");
        file_system(folder.path()).expect("busybox is installed");
        let config = json!({"Cmd": ["/bin/sleep", "365d"], "Env": ["PATH=/bin"]});
        self.import(&named_image_archive(folder.path(), Self::BUSYBOX, config));
    }

    /// Makes an image available to pods. It replaces an earlier one of the same name.
    pub fn load_image(&self, image: &Image) {
        let path = format!("PATH=/usr/local/bin:{}:/usr/bin", image.programs().display());
        // Otherwise each rank would start a thread for every core.
        let variables = [&*path, "OMP_NUM_THREADS=1"];
        let config = json!({"Env": variables, "WorkingDir": format!("/{WORKSPACE}")});
        self.load_files(&image.name, config, |root| {
            for directory in ["usr", "etc", "root", WORKSPACE] {
                fs::create_dir(root.join(directory))?;
            }
            fs::write(root.join("etc/passwd"), USERS)?;
            for (path, contents) in &image.files {
                let path = root.join(path);
                fs::create_dir_all(path.parent().unwrap_or(root))?;
                fs::write(&path, contents)?;
                fs::set_permissions(&path, Permissions::from_mode(0o755))?;
            }
            for name in ["bin", "lib", "lib64", "sbin", "share"] {
                let links = [root.join(name), root.join("usr").join(name)];
                for link in links.iter().filter(|link| !link.exists()) {
                    symlink(format!("{MACHINE_USR}/{name}"), link)?;
                }
            }
            copy_python(&image.environment, root)
        });
        if image.name.ends_with(":latest") || !image.name.contains(':') {
            self.forbid_pulls();
        }
    }

    /// Loads an image whose files `populate` puts below the given root.
    pub(super) fn load_files(
        &self,
        name: &str,
        config: Value,
        populate: impl FnOnce(&Path) -> std::io::Result<()>,
    ) {
        let folder = tempfile::tempdir_in(self.path()).expect("a temporary directory");
        let root = folder.path().join("root");
        fs::create_dir_all(root.join("tmp"))
            .and_then(|()| fs::set_permissions(root.join("tmp"), Permissions::from_mode(0o1777)))
            .and_then(|()| populate(&root))
            .expect("the image's files can be written");
        pack(&folder.path().join("layer.tar"), &root, &["."]);
        self.import(&named_image_archive(folder.path(), name, config));
    }

    fn import(&self, archive: &Path) {
        self.ctr(&["images", "import", &archive.to_string_lossy()]).expect("the image is valid");
    }

    /// Overrides the pull policy of all pods. The default for the tag `latest` is to pull always.
    fn forbid_pulls(&self) {
        let policies = format!("{POLICIES}/mutatingadmissionpolicies");
        if self.exists(&format!("{policies}/never-pull")) {
            return;
        }
        let expression = "Object{spec: Object.spec{containers: object.spec.containers.map(c, \
                          Object.spec.containers{name: c.name, imagePullPolicy: 'Never'})}}";
        let pods = json!({
            "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"], "operations": ["CREATE"],
        });
        let spec = json!({
            "matchConstraints": {"resourceRules": [pods]},
            "reinvocationPolicy": "Never",
            "mutations": [{"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}}],
        });
        let metadata = json!({"name": "never-pull"});
        self.post(&policies, &json!({"metadata": metadata, "spec": spec})).ok();
        let binding = json!({"metadata": metadata, "spec": {"policyName": "never-pull"}});
        self.post(&format!("{POLICIES}/mutatingadmissionpolicybindings"), &binding).ok();
        let pod =
            json!({"metadata": metadata, "spec": {"containers": [{"name": "a", "image": "a"}]}});
        until("the pull policy is overridden", || {
            let admitted = self.post("/api/v1/namespaces/kube-system/pods?dryRun=All", &pod).json();
            (admitted["spec"]["containers"][0]["imagePullPolicy"] == "Never").then_some(())
        });
    }
}

/// Copies the Python of an environment below `root`, unless every container sees it anyway.
fn copy_python(environment: &Path, root: &Path) -> std::io::Result<()> {
    let installation = python::installation_of(&environment.join("bin/python"));
    let mounted = [Path::new("/usr"), python::default_installation(), &environments()];
    if !mounted.iter().any(|folder| installation.starts_with(folder)) {
        let target = root.join(installation.strip_prefix("/").expect("an absolute path"));
        fs::create_dir_all(&target)?;
        let mut copy = Command::new("cp");
        copy.arg("-aT").arg(installation.canonicalize()?).arg(target);
        Outcome::of(copy.output()?).ok();
    }
    Ok(())
}

/// Copies a program to `usr/bin` below `root`, with the shared libraries that it loads.
pub(super) fn copy_program(program: &Path, root: &Path) -> std::io::Result<()> {
    let copy = |from: &Path, to: PathBuf| {
        fs::create_dir_all(to.parent().unwrap_or(root))?;
        fs::copy(from, to).map(drop)
    };
    copy(program, root.join("usr/bin").join(program.file_name().unwrap_or_default()))?;
    let libraries = Outcome::of(Command::new("ldd").arg(program).output()?).stdout;
    for library in libraries.split_whitespace().filter(|word| word.starts_with('/')) {
        copy(Path::new(library), root.join(library.trim_start_matches('/')))?;
    }
    // The dynamic linker needs its cache to find a library outside its default folders.
    copy(Path::new("/etc/ld.so.cache"), root.join("etc/ld.so.cache"))?;
    Ok(())
}
