name: Bug report
description: Muster fails, gives a wrong result, or differs from its manual
body:
  - type: markdown
    attributes:
      value: Do not report a vulnerability here. SECURITY.md says how to report one privately.
  - type: textarea
    id: problem
    attributes:
      label: What happened, and what did you expect?
      description: Include the exact output. Say so if work was lost, or if a wrong result was reported as a success.
    validations:
      required: true
  - type: textarea
    id: steps
    attributes:
      label: How can it be reproduced?
      description: The commands, and the smallest manifest or script that shows the problem.
    validations:
      required: true
  - type: input
    id: version
    attributes:
      label: Version
      description: The output of `muster version`.
    validations:
      required: true
  - type: textarea
    id: cluster
    attributes:
      label: Cluster
      description: The number of machines, their Linux distribution, their GPUs and driver, and whether they run Kubernetes.
  - type: textarea
    id: bundle
    attributes:
      label: Logs
      description: >-
        `muster debug bundle DIR` collects logs and state, without the values of variables, commands and annotations. Issues are
        public, so look through the directory before you attach an archive of it.
