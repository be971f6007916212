//! Builds with the real uv and the real pip.

use std::fs;

use muster_environments::{
    BuildContext, Cancel, EnvironmentStore, Error, Machine, Phase, PythonConstraint, Requirement,
};

use crate::support::{TestStore, python, spec, this_machine, uv};

#[test]
fn uv_builds_an_environment_once_and_finds_it_again() {
    let Some(fixture) = TestStore::new() else { return };
    let (built, reports) = fixture.ensure_with_reports("six==1.17.0, iniconfig");
    let built = built.expect("an environment");
    assert!(built.built_now);
    assert_eq!(python(&built.path, "import six; print(six.__version__)"), "1.17.0");
    assert_eq!(built.packages["six"], "1.17.0");
    assert!(built.packages.contains_key("pip"), "{:?}", built.packages);
    assert!(built.size > 1_000_000, "{}", built.size);
    assert_eq!(built.variables["VIRTUAL_ENV"], built.path.display().to_string());
    assert_eq!(built.variables["PYTHONNOUSERSITE"], "1");
    assert!(
        python(&built.path, "import sys; print(sys.version)").starts_with(&built.python_version)
    );
    let name = built.path.file_name().and_then(|n| n.to_str()).expect("a name");
    assert!(name.starts_with("iniconfig-py3"), "{name}");
    assert!(name.ends_with(built.key.short()), "{name}");

    // The phases come in order, and the size grows.
    let mut kinds: Vec<std::mem::Discriminant<Phase>> = Vec::new();
    for progress in &reports {
        let kind = std::mem::discriminant(&progress.phase);
        if kinds.last() != Some(&kind) {
            kinds.push(kind);
        }
    }
    assert_eq!(kinds.first(), Some(&std::mem::discriminant(&Phase::Creating)));
    assert_eq!(kinds.last(), Some(&std::mem::discriminant(&Phase::Done)));
    assert!(reports.iter().any(|p| matches!(p.phase, Phase::Checking { .. })), "{reports:?}");
    assert!(reports.last().is_some_and(|p| p.bytes_on_disk > 1_000_000), "{reports:?}");

    let (again, reports) = fixture.ensure_with_reports("iniconfig, six == 1.17.0");
    let again = again.expect("the same environment");
    assert!(!again.built_now);
    assert_eq!(again.path, built.path);
    assert_eq!(reports.len(), 1, "a hit says only that it is ready: {reports:?}");
}

#[test]
#[ignore = "long: builds a Python environment"]
fn pip_builds_the_same_where_uv_is_off() {
    let Some(fixture) = TestStore::with(&[("MUSTER_UV", "off")]) else { return };
    let (built, reports) = fixture.ensure_with_reports("six==1.16.0");
    let built = built.expect("an environment");
    assert_eq!(python(&built.path, "import six; print(six.__version__)"), "1.16.0");
    assert!(reports.iter().any(|p| matches!(p.phase, Phase::Installing { .. })), "{reports:?}");
    assert!(!fixture.root().join(".tools").exists(), "nothing was fetched");
}

#[test]
#[ignore = "verify: builds a Python environment"]
fn uv_is_fetched_once_where_the_machine_has_none() {
    if uv().is_none() {
        return;
    }
    let mut variables = this_machine();
    let path = variables.remove(std::ffi::OsStr::new("PATH")).unwrap_or_default();
    let without_uv: Vec<_> =
        std::env::split_paths(&path).filter(|folder| !folder.join("uv").exists()).collect();
    variables.insert("PATH".into(), std::env::join_paths(without_uv).expect("a path"));
    let fixture = TestStore::on(Machine::from_variables(variables));
    let (built, reports) = fixture.ensure_with_reports("six");
    built.expect("an environment");
    let fetches = reports.iter().filter(|p| p.phase == Phase::FetchingUv);
    assert!(fetches.count() > 0, "{reports:?}");
    assert!(fixture.root().join(".tools/uv").is_file());
    assert!(!fixture.root().join(".tools/fetch").exists(), "only uv is kept");
    let (built, reports) = fixture.ensure_with_reports("iniconfig");
    built.expect("an environment");
    assert!(reports.iter().all(|p| p.phase != Phase::FetchingUv), "{reports:?}");
}

#[test]
#[ignore = "verify: builds a Python environment"]
fn a_plain_environment_needs_no_index_at_all() {
    // Nothing listens on the discard port.
    let nowhere = [("PIP_INDEX_URL", "http://127.0.0.1:9/simple"), ("UV_HTTP_RETRIES", "0")];
    let mut variables = this_machine();
    variables.extend(nowhere.map(|(k, v)| (k.into(), v.into())));
    variables.insert("MUSTER_UV".into(), "off".into());
    let fixture = TestStore::on(Machine::from_variables(variables));
    let built = fixture.ensure("").expect("a plain environment");
    assert!(python(&built.path, "import pip; print(pip.__file__)").starts_with(&site_path(&built)));

    let Some(fixture) = TestStore::with(&nowhere) else { return };
    let built = fixture.ensure("").expect("uv fails, Python itself does it");
    assert!(python(&built.path, "import pip; print(pip.__file__)").starts_with(&site_path(&built)));
}

fn site_path(environment: &muster_environments::Environment) -> String {
    environment.path.join("lib").display().to_string()
}

#[test]
fn pips_own_configuration_reaches_uv() {
    let Some(fixture) = TestStore::new() else { return };
    let wheels = tempfile::tempdir().expect("a temporary folder");
    let maker = fixture.ensure("").expect("a Python");

    // A wheel is a zip with three files of metadata in it.
    let script = format!(
        "import zipfile\n\
         z = zipfile.ZipFile('{}/muster_mirrored-1.0-py3-none-any.whl', 'w')\n\
         d = 'muster_mirrored-1.0.dist-info/'\n\
         z.writestr('muster_mirrored.py', 'answer = 42')\n\
         z.writestr(d + 'METADATA', 'Metadata-Version: 2.1\\nName: muster-mirrored\\nVersion: \
         1.0\\n')\n\
         z.writestr(d + 'WHEEL', 'Wheel-Version: 1.0\\nGenerator: x\\nRoot-Is-Purelib: true\\nTag: \
         py3-none-any\\n')\n\
         z.writestr(d + 'RECORD', 'muster_mirrored.py,,\\n' + d + 'METADATA,,\\n' + d + \
         'WHEEL,,\\n' + d + 'RECORD,,\\n')\n\
         z.close()\n",
        wheels.path().display()
    );
    python(&maker.path, &script);

    let home = tempfile::tempdir().expect("a temporary folder");
    let folder = home.path().join("pip");
    fs::create_dir(&folder).expect("a folder");
    let text =
        format!("[global]\nfind-links =\n    /nonexistent\n    {}\n", wheels.path().display());
    fs::write(folder.join("pip.conf"), text).expect("a file");

    let configured = [
        ("XDG_CONFIG_HOME", home.path().to_str().expect("text")),
        // Empty counts as not set: the file decides.
        ("PIP_FIND_LINKS", ""),
    ];

    let fixture = TestStore::with(&configured).expect("there was an index a moment ago");
    let built = fixture.ensure("muster-mirrored").expect("found by pip's configuration");
    assert_eq!(python(&built.path, "import muster_mirrored as m; print(m.answer)"), "42");
}

#[test]
#[ignore = "long: builds a Python environment"]
fn versions_that_cannot_be_had_are_told_with_the_tools_own_words() {
    for variables in [&[][..], &[("MUSTER_UV", "off")]] {
        let Some(fixture) = TestStore::with(variables) else { return };
        let error = fixture.ensure("six==99").expect_err("no such version");
        let Error::Unsatisfiable { output, .. } = &error else {
            panic!("{error}");
        };
        assert!(output.0.iter().any(|line| line.contains("six==99")), "{error}");
        assert!(error.to_string().contains("muster.dev/packages"), "{error}");
        let left = fs::read_dir(fixture.root()).expect("the root").flatten();
        let left: Vec<_> =
            left.filter(|e| !e.file_name().as_encoded_bytes().starts_with(b".")).collect();
        assert!(left.is_empty(), "{left:?}");
    }
}

#[test]
fn an_index_that_cannot_be_reached_is_told() {
    let nowhere = [("PIP_INDEX_URL", "http://127.0.0.1:9/simple"), ("UV_HTTP_RETRIES", "0")];
    let Some(fixture) = TestStore::with(&nowhere) else { return };
    let error = fixture.ensure("muster-never-cached").expect_err("no index");
    assert!(matches!(error, Error::NoNetwork { .. }), "{error}");
    assert!(!error.is_permanent());
    assert!(error.to_string().contains("PIP_INDEX_URL"), "{error}");
}

#[test]
fn an_environment_whose_modules_do_not_import_is_no_environment() {
    let Some(fixture) = TestStore::new() else { return };
    let mut wanted = spec("six");
    wanted.check = vec!["six".into(), "six.nonexistent".into()];
    let error = fixture
        .store
        .ensure(&wanted, &BuildContext::default(), &mut |_| {})
        .expect_err("it does not import");
    assert!(matches!(error, Error::Check { .. }), "{error}");
    assert!(error.to_string().contains("import six.nonexistent failed"), "{error}");
    assert!(error.to_string().contains("ModuleNotFoundError"), "{error}");
    assert!(fixture.store.list().expect("a list").is_empty());
}

#[test]
fn a_missing_python_version_is_a_notice_and_not_an_error() {
    let Some(fixture) = TestStore::new() else { return };
    let mut wanted = spec("");
    wanted.python = PythonConstraint::parse("3.77");
    let mut reports = Vec::new();
    for _ in 0..2 {
        let environment = fixture
            .store
            .ensure(&wanted, &BuildContext::default(), &mut |p| reports.push(p.phase))
            .expect("the machine's Python");
        let notices = environment.notices;
        assert!(notices.iter().any(|n| n.contains("Python 3.77")), "{notices:?}");
    }
    let reports: Vec<_> = reports.iter().filter(|p| matches!(p, Phase::Notice(_))).collect();
    assert_eq!(reports.len(), 1, "only the build tells it: {reports:?}");

    let plain = fixture.ensure("").expect("the same environment");
    assert!(plain.notices.is_empty(), "{:?}", plain.notices);
}

#[test]
fn a_cancelled_build_ends_soon_and_leaves_nothing() {
    let Some(fixture) = TestStore::new() else { return };
    let context = BuildContext { cancel: Cancel::default(), ..BuildContext::default() };
    let canceller = context.cancel.clone();
    let result = fixture.store.ensure(&spec("six, attrs"), &context, &mut |progress| {
        if progress.phase == Phase::Resolving {
            canceller.cancel();
        }
    });
    assert!(matches!(result, Err(Error::Cancelled)), "{result:?}");
    assert!(fixture.store.list().expect("a list").is_empty());
    fixture.ensure("six, attrs").expect("the next call is not cancelled");
}

#[test]
fn a_damaged_environment_is_built_again() {
    let Some(fixture) = TestStore::new() else { return };
    for damage in ["bin/python", "pyvenv.cfg", "complete.json"] {
        let built = fixture.ensure("six").expect("an environment");
        let file = built.path.join(damage);
        fs::remove_file(&file).expect("it was there");
        let again = fixture.ensure("six").expect("a new one");
        assert!(again.built_now, "{damage}");
        let has_notice = again.notices.iter().any(|n| n.contains("damaged"));
        assert_eq!(has_notice, damage != "complete.json", "{damage}");
        assert_eq!(python(&again.path, "import six; print(1)"), "1");
    }
}

#[test]
fn variables_of_the_spec_do_not_make_another_environment() {
    let Some(fixture) = TestStore::new() else { return };
    let first = fixture.ensure("six").expect("an environment");
    let mut wanted = spec("six");
    wanted.variables.insert("OMP_NUM_THREADS".into(), "4".into());
    let second = fixture
        .store
        .ensure(&wanted, &BuildContext::default(), &mut |_| {})
        .expect("the same environment");
    assert_eq!(second.path, first.path);
    assert_eq!(second.variables["OMP_NUM_THREADS"], "4");
}

#[test]
fn two_stores_with_other_roots_do_not_meet() {
    let Some(fixture) = TestStore::new() else { return };
    let other = TestStore::new().expect("there was an index a moment ago");
    let first = fixture.ensure("six").expect("an environment");
    let second = other.ensure("six").expect("an environment");
    assert_eq!(first.key, second.key);
    assert_ne!(first.path, second.path);
    assert!(second.built_now);
    let opened = EnvironmentStore::open(fixture.root()).expect("a store");
    assert_eq!(opened.list().expect("a list")[0].path, first.path);
    assert_eq!(
        opened.list().expect("a list")[0].requirements,
        [Requirement::parse("pip").expect("a package").to_string(), "six".to_owned()]
    );
}
