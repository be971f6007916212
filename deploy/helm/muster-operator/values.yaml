image:
  # Where you have pushed the image of `cargo xtask operator-image`.
  repository: muster-operator
  # By default, the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# One replica acts, and the others stand by.
replicas: 1

# The only namespace whose jobs run. By default, all.
watchNamespace: ""

# The kinds whose jobs run, such as [pytorchjob, trainjob]. By default, all.
kinds: []

# `volcano`, or the name of a scheduler of scheduler-plugins. Each job then gets a PodGroup.
gangSchedulerName: ""

clusterDomain: cluster.local

sidecar:
  # Whether jobs without the annotation muster.dev/sidecar get the sidecar.
  byDefault: false

# The launcher of an MPIJob of kubeflow.org/v1 uses `kubectl exec`. To allow that, the operator
# must itself be allowed to create Roles and to exec into pods.
mpiV1:
  enabled: false
  # Any image with sh and kubectl. By default, the training operator's.
  kubectlImage: ""

rbac:
  # With watchNamespace: whether the operator may read Nodes and ClusterTrainingRuntimes.
  readClusterObjects: true
  # Without watchNamespace: whether the roles admin, edit and view cover training jobs.
  aggregateToUserRoles: true

# Without watchNamespace: what Kubeflow's TrainerClient reads outside the namespace of its user.
sdk:
  # Who may read ClusterTrainingRuntimes and the ConfigMap kubeflow-trainer-public.
  groups: ["system:authenticated"]
  # The ConfigMap's namespace. By default kubeflow-system, where the SDK looks, or with
  # `helm template` that of the release.
  namespace: ""

# Whether the API server refuses invalid jobs. Otherwise they are stored, and fail at once.
admissionPolicies: true

# Further flags of muster-operator, such as [--node-timeout-seconds=120].
extraArgs: []

resources:
  requests:
    cpu: 50m
    memory: 64Mi
podAnnotations: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []
affinity: {}
