image:
  # Where you have pushed the image of `cargo xtask image`.
  repository: muster
  # By default, the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

clusterDomain: cluster.local

# Whether only the pods of this release may connect to the agents and their jobs.
networkPolicy: true

# Single sign-on. It needs publicUrl, and publicUrl/sign-in as the client's redirect URL.
oidc:
  # The provider's issuer URL, and the ID of Muster's client there.
  issuer: ""
  clientId: ""
  # A Secret of yours with the key `client-secret`. A public client has none.
  clientSecretName: ""
  # A ConfigMap of yours with the key `ca.crt`, if the provider has a private authority.
  caConfigMapName: ""
  # These are the flags --oidc-name-claim and so on. An empty value keeps the default.
  nameClaim: ""
  groupsClaim: ""
  scopes: []
  allowedGroups: []
  allowedDomains: []
  loginTtl: ""
  groupsTtl: ""

members:
  # Three members tolerate the loss of one, five the loss of two.
  replicas: 3
  # The size and the class of each member's volume. By default, the cluster's default class.
  storage: 10Gi
  storageClassName: ""
  resources:
    requests:
      cpu: 100m
      memory: 256Mi
  # Further flags of `muster coordinator`, such as [--backup-dir=s3://BUCKET/muster].
  extraArgs: []
  # The remaining values are fields of the container or of the pod.
  env: []
  envFrom: []
  volumes: []
  volumeMounts: []
  podAnnotations: {}
  priorityClassName: ""
  nodeSelector: {}
  tolerations: []
  # By default, members prefer different machines.
  affinity: {}

# The defaults of all pools.
agents:
  replicas: 2
  # What each agent's pod is given, as requests and limits, and offers to jobs. Add GPUs as
  # nvidia.com/gpu or amd.com/gpu.
  resources:
    cpu: 2
    memory: 4Gi
  # The system that jobs run on. It needs sh, mount, Python 3.9 or newer, and a glibc that is as new
  # as that of the machine that built Muster. Muster is added when the pod starts.
  image: python:3.12
  # With true, an agent is root with CAP_SYS_ADMIN, and runs each job as its own account. With
  # false it meets the Pod Security level `restricted`, but jobs get no images, mounts or limits.
  isolateUsers: true
  # Each agent's volume, for environments, images, logs and claims.
  storage: 100Gi
  storageClassName: ""
  # A ReadWriteMany claim in this namespace that holds the claims of jobs for all agents.
  sharedClaim: ""
  # Replacing an agent's pod restarts its jobs. With OnDelete, you choose when.
  updateStrategy: RollingUpdate
  # Further flags of `muster agent`, such as [--disk-budget=50GB].
  extraArgs: []
  # The remaining values are fields of the container or of the pod.
  env: []
  envFrom: []
  volumes: []
  volumeMounts: []
  podAnnotations: {}
  priorityClassName: ""
  runtimeClassName: ""
  nodeSelector: {}
  tolerations: []
  affinity: {}

# Each pool is a StatefulSet of agents. Its values replace those of `agents`.
pools:
  agent: {}

# The URL at which people reach port 7451 of the API's Service, such as https://muster.example.org:7451.
publicUrl: ""

# The URL at which people reach port 7450. By default, the host of publicUrl with that port.
publicGrpcUrl: ""
# Secrets of the type kubernetes.io/tls with the site's certificates for the API, page and gateway.
tlsSecrets: []

# The Service of the gRPC and HTTP APIs.
api:
  type: ClusterIP
  annotations: {}

# The Service of the gateway to models.
gateway:
  type: ClusterIP
  annotations: {}
  # The URL at which clients reach it. By default, the Service's name in the cluster.
  url: ""
