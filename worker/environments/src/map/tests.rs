use muster_model::annotations::{IMAGE, PROCESS_PACKAGES};

use super::*;

fn resolve(image: &str) -> Resolution {
    ImageMap::builtin().resolve(image, &EnvironmentRequest::default()).expect("no wishes, no error")
}

/// An outcome on one line: `python 3.11: torch==2.4.1 numpy`, `host`.
fn outcome(resolution: &Resolution) -> String {
    match &resolution.target {
        Target::None => "none".to_owned(),
        Target::Host { .. } if resolution.warning.is_some() => "unmapped".to_owned(),
        Target::Host { .. } => "host".to_owned(),
        Target::Environment(spec) => {
            let python = spec.python.map_or("any".to_owned(), |p| p.to_string());
            let packages: Vec<String> = spec.packages.iter().map(ToString::to_string).collect();
            format!("{python}: {}", packages.join(" ")).trim_end().to_owned()
        }
    }
}

fn request(pairs: &[(&str, &str)]) -> Result<EnvironmentRequest, AnnotationError> {
    let annotations = pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
    EnvironmentRequest::from_annotations(&annotations, None)
}

#[test]
fn well_known_images_become_their_environments() {
    let table = include_str!("testdata/images.txt");
    let mut rows = 0;
    for line in table.lines().filter(|l| !l.starts_with('#') && !l.is_empty()) {
        let (image, expected) = line.split_once(" -> ").expect(line);
        assert_eq!(outcome(&resolve(image.trim())), expected.trim(), "{image}");
        rows += 1;
    }
    assert!(rows > 50, "the table was read");
}

#[test]
fn nvidias_months_stand_for_a_torch() {
    for (tag, torch) in [
        ("24.01-py3", "torch==2.2.2"),
        ("24.10-py3", "torch==2.5.1"),
        ("25.04-py3", "torch==2.7.1"),
        ("26.11-py3", "torch"),
    ] {
        let Target::Environment(spec) = resolve(&format!("nvcr.io/nvidia/pytorch:{tag}")).target
        else {
            panic!("an environment");
        };
        assert!(
            spec.packages.iter().any(|package| package.to_string() == torch),
            "{tag}: {spec:?}"
        );
    }
}

#[test]
fn a_gpu_machine_gets_the_gpu_packages() {
    let gpu = crate::spec::Gpu::Cuda { major: 12, is_before_turing: false };
    let Target::Environment(spec) = resolve("tensorflow/tensorflow:2.17.0-gpu").target else {
        panic!("an environment");
    };
    let list = |packages: Vec<Requirement>| -> Vec<String> {
        packages.iter().map(ToString::to_string).collect()
    };
    assert_eq!(list(spec.packages_for(&crate::spec::Gpu::None)), ["pip", "tensorflow==2.17.0"]);
    assert_eq!(list(spec.packages_for(&gpu)), ["pip", "tensorflow[and-cuda]==2.17.0"]);
}

#[test]
fn an_unmapped_image_runs_on_the_host_and_says_how_to_map_it() {
    let resolution = resolve("registry.example.org/team/trainer:7");
    assert_eq!(outcome(&resolution), "unmapped");
    let warning = resolution.warning.expect("a warning");
    for part in ["registry.example.org/team/trainer:7", "image map", PACKAGES, ENVIRONMENT] {
        assert!(warning.contains(part), "{part} in {warning}");
    }
}

#[test]
fn users_rules_come_first_and_the_first_fit_wins() {
    let map = ImageMap::parse(
        "rules:\n\
         - image: pytorch/pytorch:2.4.1-*\n  packages: [\"torch==2.4.1\", einops]\n\
         - image: [\"python:*\", team/tool]\n  host: true\n  variables: {OMP_NUM_THREADS: 4}\n\
         - image: \"team/*\"\n  python: 3.10\n\
         - name: nlp\n  packages: [transformers]\n",
        "images.yaml",
    )
    .expect("a good file");
    let none = EnvironmentRequest::default();
    let get = |image: &str| map.resolve(image, &none).expect(image);
    assert_eq!(outcome(&get("pytorch/pytorch:2.4.1-cuda")), "any: torch==2.4.1 einops");
    assert_eq!(
        outcome(&get("pytorch/pytorch:2.6.0-cuda")),
        ">=3.9,<3.14: torch==2.6.0 torchvision numpy"
    );
    assert_eq!(outcome(&get("team/other")), "3.10:");
    assert_eq!(get("team/other").origin, "rule at images.yaml:7");
    let Target::Host { variables } = get("team/tool").target else {
        panic!("the host");
    };
    assert_eq!(variables["OMP_NUM_THREADS"], "4");
    let named = request(&[(ENVIRONMENT, "nlp")]).expect("a name");
    let resolution = map.resolve("team/tool", &named).expect("nlp is a rule");
    assert_eq!(outcome(&resolution), "any: transformers");
    assert_eq!(resolution.origin, "rule \"nlp\" (images.yaml:9)");
}

#[test]
fn annotations_add_packages_and_choose_environments() {
    let map = ImageMap::builtin();
    for (image, annotations, expected) in [
        (
            "pytorch/pytorch:2.8.0-cuda",
            vec![(PACKAGES, "scikit-learn, pandas==2.2")],
            ">=3.9,<3.14: torch==2.8.0 torchvision numpy scikit-learn pandas==2.2",
        ),
        (
            "pytorch/pytorch:2.8.0-cuda",
            vec![(PACKAGES, "Torch==2.7.0")],
            ">=3.9,<3.14: torchvision numpy torch==2.7.0",
        ),
        ("team/x", vec![(PACKAGES, "pandas>=2,<3")], "any: pandas<3,>=2"),
        ("busybox", vec![(PACKAGES, "six")], "any: six"),
        ("team/x", vec![(PACKAGES, " ")], "unmapped"),
        ("python:3.11", vec![(PROCESS_PACKAGES, "six")], "3.11: six"),
        (
            "python:3.11",
            vec![(PROCESS_PACKAGES, "kfp==2.14.3, pandas==1.0"), (PACKAGES, "six, Pandas")],
            "3.11: kfp==2.14.3 six pandas",
        ),
        ("python:3.11", vec![(PROCESS_PACKAGES, "six"), (ENVIRONMENT, "host")], "host"),
        ("pytorch/pytorch", vec![(ENVIRONMENT, "host")], "host"),
        ("pytorch/pytorch", vec![(ENVIRONMENT, "none")], "none"),
        ("team/x", vec![(ENVIRONMENT, "jax")], "any: jax numpy flax"),
        ("team/x", vec![(ENVIRONMENT, "python"), (PACKAGES, "six")], "any: six"),
        ("team/x", vec![("sidecar.istio.io/inject", "false")], "unmapped"),
    ] {
        let request = request(&annotations).expect("good annotations");
        let resolution = map.resolve(image, &request).expect("good wishes");
        assert_eq!(outcome(&resolution), expected, "{image} {annotations:?}");
    }
}

#[test]
fn annotations_that_cannot_be_followed_are_refused_with_a_reason() {
    let map = ImageMap::builtin();
    let refuse = |annotations: &[(&str, &str)]| {
        request(annotations)
            .and_then(|request| map.resolve("python:3.11", &request))
            .expect_err("a refusal")
    };
    assert_eq!(
        refuse(&[(ENVIRONMENT, "pytorhc")]),
        AnnotationError::UnknownEnvironment {
            name: "pytorhc".into(),
            nearest: Some("pytorch".into()),
        }
    );
    assert_eq!(
        refuse(&[(ENVIRONMENT, "host"), (PACKAGES, "six")]),
        AnnotationError::PackagesWithoutEnvironment { environment: "host".into() }
    );
    assert_eq!(
        refuse(&[(IMAGE, "yes")]).to_string(),
        r#"annotation muster.dev/image: "yes" cannot be used; use required"#
    );

    // Packages cannot be added to an unmapped image that is required.
    let both = request(&[(IMAGE, "required"), (PACKAGES, "six")]);
    assert_eq!(
        map.resolve("example.org/own:1", &both.expect("wishes")).expect_err("a refusal"),
        AnnotationError::PackagesForImage { image: "example.org/own:1".into() }
    );

    let AnnotationError::Packages(errors) =
        refuse(&[(PACKAGES, "six, -r evil.txt, x @ https://e.org/x.whl, requirements.txt")])
    else {
        panic!("packages");
    };

    assert_eq!(errors.len(), 3);
}

#[test]
fn every_mistake_of_a_file_is_reported_with_its_place() {
    let text = include_str!("testdata/mistakes.yaml");
    let error = ImageMap::parse(text, "images.yaml").expect_err("mistakes");
    assert_eq!(error.to_string(), include_str!("testdata/mistakes.txt").trim_end());
}

#[test]
fn files_that_are_no_map_say_so() {
    for (text, expected) in [
        ("- image: x\n", "images.yaml:1:1: the file must be a mapping with rules:, not a list"),
        ("rule: []\n", "images.yaml:1:1: rule: unknown key \"rule\"; did you mean rules?"),
        ("rules: 3\n", "images.yaml:1:8: rules: expected a list, not a single value"),
    ] {
        let error = ImageMap::parse(text, "images.yaml").expect_err(text);
        assert_eq!(error.to_string(), expected);
    }
    let error = ImageMap::parse("rules: [\n", "images.yaml").expect_err("a lost bracket");
    assert!(error.to_string().starts_with("images.yaml:"), "{error}");
    for empty in ["", "# nothing yet\n", "rules:\n", "rules: []\n"] {
        ImageMap::parse(empty, "images.yaml").expect("no rules are no mistake");
    }
    let missing = ImageMap::load(Path::new("/nonexistent/images.yaml")).expect_err("no file");
    assert!(missing.to_string().contains("/nonexistent/images.yaml"), "{missing}");
}

#[test]
fn the_owner_of_a_command_line_reads_about_flags() {
    let from_flags =
        EnvironmentRequest { origin: JobOrigin::CommandLine, ..EnvironmentRequest::default() };
    let resolution = ImageMap::builtin().resolve("example.org/own:1", &from_flags).unwrap();
    let warning = resolution.warning.expect("no rule maps the image");
    assert!(warning.ends_with("with --packages, or leave out --image"), "{warning}");
    let error = request(&[(PACKAGES, "a b c")]).unwrap_err();
    assert!(error.describe(JobOrigin::CommandLine).starts_with("--packages: "), "{error}");
}

#[test]
fn an_image_keeps_its_start_method_with_a_newer_python() {
    let newer = PythonMinor::parse("3.14").expect("a version");
    let restores_fork = |image: &str, origin| {
        let request = EnvironmentRequest { origin, ..EnvironmentRequest::default() };
        let target = ImageMap::builtin().resolve(image, &request).expect(image).target;
        matches!(target, Target::Environment(spec) if spec.loses_fork_with(newer))
    };
    for image in ["pytorch/pytorch:latest", "pytorch/pytorch:2.9.1", "python:3.11"] {
        assert!(restores_fork(image, JobOrigin::Manifest), "{image}");
    }
    assert!(!restores_fork("python:3.14", JobOrigin::Manifest));
    assert!(!restores_fork("pytorch/pytorch:latest", JobOrigin::CommandLine));
    assert!(restores_fork("pytorch/pytorch:2.9.1", JobOrigin::CommandLine));
}

#[test]
fn every_rule_for_an_image_of_others_knows_its_python() {
    for rule in ImageMap::builtin().rules {
        let name = rule.name.as_deref().expect("a name");
        let is_own = name.starts_with("serve-") || ["torchtune", "trl"].contains(&name);
        if let Target::Environment(spec) = rule.resolve(&Captures::new()).target {
            assert!(spec.image_python.is_some() || is_own || name == "python", "{name}");
        }
    }
}
