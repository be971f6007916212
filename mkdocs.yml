# `cargo xtask manual` serves the site, and `cargo xtask verify manual` builds and checks it.
site_name: Muster
site_description: Runs training jobs, searches, pipelines, model servers and notebooks
site_dir: target/manual
# Links name files, so that they work wherever the site is put.
use_directory_urls: false

theme:
  name: material
  # The site loads nothing from other hosts.
  font: false
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
  features:
    - content.code.copy
    - navigation.footer
    - navigation.prune
    - search.highlight

plugins:
  - search:
      # Punctuation separates words, so that `should_save` finds `muster.should_save()`.
      separator: '[\s\-.,:=/()\[\]]+'

hooks:
  - xtask/manual/complete_index.py
  - xtask/manual/repository_links.py

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      # The same anchors as on GitHub.
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

# Their index pages link to them.
not_in_nav: |
  /development/adr/[0-9]*.md
  /reference/errors/M*.md

# xtask/manual/repository_links.py makes the pages below repository/ from the files of that name.
nav:
  - Introduction: index.md
  - known-problems.md
  - Getting started:
      - getting-started/installation.md
      - getting-started/quick-start.md
      - getting-started/tutorial.md
  - Guides:
      - guides/training.md
      - guides/launchers.md
      - guides/data-sets.md
      - guides/checkpoints.md
      - guides/monitoring.md
      - guides/findings.md
      - guides/compare-runs.md
      - guides/scheduling.md
      - guides/slurm.md
      - guides/fine-tuning.md
      - guides/experiments.md
      - guides/pipelines.md
      - guides/serving.md
      - guides/notebooks.md
      - guides/python.md
      - guides/workstation.md
      - guides/from-torchrun.md
      - guides/from-slurm.md
      - guides/from-kubeflow.md
      - guides/troubleshooting.md
  - Concepts:
      - concepts/jobs.md
      - concepts/files.md
      - concepts/fault-tolerance.md
      - concepts/environments.md
      - concepts/scheduling.md
      - concepts/cluster.md
      - concepts/security.md
  - Operations:
      - operations/cluster.md
      - operations/nodes.md
      - operations/teams.md
      - operations/reverse-proxy.md
      - operations/monitoring.md
      - operations/upgrades.md
      - operations/backup-and-recovery.md
      - operations/kubernetes.md
      - operations/gpu-test.md
  - Reference:
      - reference/cli.md
      - reference/python.md
      - Training:
          - reference/training/running.md
          - reference/runs.md
          - reference/training/workspaces.md
          - reference/training/environments.md
          - reference/training/auto-resume.md
          - reference/training/checkpoints.md
          - reference/training/restarts.md
          - reference/training/warm-starts.md
          - reference/training/curves.md
          - reference/training/job-steps.md
          - reference/training/fine-tuning.md
          - reference/training/protocol.md
      - Scheduling:
          - reference/scheduling/job-options.md
          - reference/scheduling/queues.md
          - reference/scheduling/policy.md
          - reference/scheduling/placement.md
          - reference/scheduling/usage.md
          - reference/scheduling/notifications.md
      - reference/experiments.md
      - reference/pipelines.md
      - reference/pipeline-editor.md
      - Serving:
          - reference/serving/index.md
          - reference/serving/formats.md
          - reference/serving/language-models.md
          - reference/serving/sources.md
          - reference/serving/inference-service.md
          - reference/serving/gateway.md
      - reference/notebooks.md
      - reference/ssh.md
      - reference/web.md
      - Cluster:
          - reference/cluster/nodes.md
          - reference/cluster/gpus.md
          - reference/cluster/node-health.md
          - reference/cluster/node-checks.md
          - reference/cluster/storage.md
          - reference/cluster/limits.md
          - reference/cluster/machines.md
          - reference/cluster/retention.md
          - reference/cluster/backups.md
          - reference/cluster/metrics.md
      - Security:
          - reference/security/access.md
          - reference/security/people.md
          - reference/security/teams.md
          - reference/security/single-sign-on.md
          - reference/security/isolation.md
          - reference/security/certificates.md
          - reference/security/secrets.md
          - reference/security/audit-log.md
      - reference/kubernetes-operator.md
      - reference/helm-chart.md
      - reference/object-names.md
      - reference/addresses.md
      - reference/data-sets.md
      - reference/annotations.md
      - reference/environment-variables.md
      - Error codes: reference/errors/README.md
      - reference/examples.md
      - reference/benchmarks.md
      - reference/glossary.md
      - repository/CHANGELOG.md
  - Compatibility:
      - compatibility/index.md
      - compatibility/training-operator.md
      - compatibility/trainer.md
      - compatibility/katib.md
      - compatibility/pipelines.md
      - compatibility/kserve.md
      - compatibility/notebooks.md
      - compatibility/kueue.md
      - compatibility/kubernetes.md
      - compatibility/slurm.md
      - compatibility/ray.md
      - compatibility/torchft.md
  - Development:
      - repository/CONTRIBUTING.md
      - development/architecture.md
      - development/files.md
      - development/threat-model.md
      - development/testing.md
      - development/dependencies.md
      - development/releasing.md
      - Decision records: development/adr/README.md
      - repository/SECURITY.md
