# Generated from the Helm chart: UPDATE_DOCS=1 cargo test -p muster-tests --test cluster -- --ignored the_kustomize_folder
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: muster-operator
  namespace: muster-system
  labels:
    app.kubernetes.io/name: muster-operator
    app.kubernetes.io/instance: muster-operator
    app.kubernetes.io/version: "0.8.0"
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: kubeflow-trainer-public
  namespace: muster-system
  labels:
    app.kubernetes.io/name: muster-operator
    app.kubernetes.io/instance: muster-operator
    app.kubernetes.io/version: "0.8.0"
data:
  kubeflow_trainer_version: muster-0.8.0
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: muster-operator-jobs
  labels:
    app.kubernetes.io/name: muster-operator
    app.kubernetes.io/instance: muster-operator
    app.kubernetes.io/version: "0.8.0"
rules:
  - apiGroups: [kubeflow.org]
    resources: [jaxjobs]
    verbs: [get, list, watch, patch, delete]
  - apiGroups: [kubeflow.org]
    resources: [jaxjobs/status]
    verbs: [patch]
  - apiGroups: [kubeflow.org]
    resources: [jaxjobs/finalizers]
    verbs: [update]
  - apiGroups: [kubeflow.org]
    resources: [mpijobs]
    verbs: [get, list, watch, patch, delete]
  - apiGroups: [kubeflow.org]
    resources: [mpijobs/status]
    verbs: [patch]
  - apiGroups: [kubeflow.org]
    resources: [mpijobs/finalizers]
    verbs: [update]
  - apiGroups: [kubeflow.org]
    resources: [mxjobs]
    verbs: [get, list, watch, patch, delete]
  - apiGroups: [kubeflow.org]
    resources: [mxjobs/status]
    verbs: [patch]
  - apiGroups: [kubeflow.org]
    resources: [mxjobs/finalizers]
    verbs: [update]
  - apiGroups: [kubeflow.org]
    resources: [paddlejobs]
    verbs: [get, list, watch, patch, delete]
  - apiGroups: [kubeflow.org]
    resources: [paddlejobs/status]
    verbs: [patch]
  - apiGroups: [kubeflow.org]
    resources: [paddlejobs/finalizers]
    verbs: [update]
  - apiGroups: [kubeflow.org]
    resources: [pytorchjobs]
    verbs: [get, list, watch, patch, delete]
  - apiGroups: [kubeflow.org]
    resources: [pytorchjobs/status]
    verbs: [patch]
  - apiGroups: [kubeflow.org]
    resources: [pytorchjobs/finalizers]
    verbs: [update]
  - apiGroups: [kubeflow.org]
    resources: [tfjobs]
    verbs: [get, list, watch, patch, delete]
  - apiGroups: [kubeflow.org]
    resources: [tfjobs/status]
    verbs: [patch]
  - apiGroups: [kubeflow.org]
    resources: [tfjobs/finalizers]
    verbs: [update]
  - apiGroups: [trainer.kubeflow.org]
    resources: [trainjobs]
    verbs: [get, list, watch, patch, delete]
  - apiGroups: [trainer.kubeflow.org]
    resources: [trainjobs/status]
    verbs: [patch]
  - apiGroups: [trainer.kubeflow.org]
    resources: [trainjobs/finalizers]
    verbs: [update]
  - apiGroups: [kubeflow.org]
    resources: [xgboostjobs]
    verbs: [get, list, watch, patch, delete]
  - apiGroups: [kubeflow.org]
    resources: [xgboostjobs/status]
    verbs: [patch]
  - apiGroups: [kubeflow.org]
    resources: [xgboostjobs/finalizers]
    verbs: [update]
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [""]
    resources: [services]
    verbs: [get, create, delete]
  - apiGroups: [""]
    resources: [events]
    verbs: [create]
  - apiGroups: [scheduling.volcano.sh, scheduling.x-k8s.io]
    resources: [podgroups]
    verbs: [get, create, patch, delete]
  # The host file and the SSH key of MPI. No Secret can be read.
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [get, create, patch]
  - apiGroups: [""]
    resources: [secrets]
    verbs: [create]
  # The Jobs that upstream's operators have left behind.
  - apiGroups: [batch]
    resources: [jobs]
    verbs: [get, delete]
  - apiGroups: [jobset.x-k8s.io]
    resources: [jobsets]
    verbs: [get, delete]
  - apiGroups: [trainer.kubeflow.org]
    resources: [trainingruntimes]
    verbs: [get, list]
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [get, create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: muster-operator-cluster
  labels:
    app.kubernetes.io/name: muster-operator
    app.kubernetes.io/instance: muster-operator
    app.kubernetes.io/version: "0.8.0"
rules:
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get, list, watch]
  - apiGroups: [trainer.kubeflow.org]
    resources: [clustertrainingruntimes]
    verbs: [get, list]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: muster-operator-edit
  labels:
    app.kubernetes.io/name: muster-operator
    app.kubernetes.io/instance: muster-operator
    app.kubernetes.io/version: "0.8.0"
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.kubeflow.org/aggregate-to-kubeflow-edit: "true"
rules:
  - apiGroups: [kubeflow.org]
    resources: [jaxjobs]
    verbs: [create, update, patch, delete, deletecollection]
  - apiGroups: [kubeflow.org]
    resources: [mpijobs]
    verbs: [create, update, patch, delete, deletecollection]
  - apiGroups: [kubeflow.org]
    resources: [mxjobs]
    verbs: [create, update, patch, delete, deletecollection]
  - apiGroups: [kubeflow.org]
    resources: [paddlejobs]
    verbs: [create, update, patch, delete, deletecollection]
  - apiGroups: [kubeflow.org]
    resources: [pytorchjobs]
    verbs: [create, update, patch, delete, deletecollection]
  - apiGroups: [kubeflow.org]
    resources: [tfjobs]
    verbs: [create, update, patch, delete, deletecollection]
  - apiGroups: [trainer.kubeflow.org]
    resources: [trainjobs, trainingruntimes]
    verbs: [create, update, patch, delete, deletecollection]
  - apiGroups: [kubeflow.org]
    resources: [xgboostjobs]
    verbs: [create, update, patch, delete, deletecollection]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: muster-operator-view
  labels:
    app.kubernetes.io/name: muster-operator
    app.kubernetes.io/instance: muster-operator
    app.kubernetes.io/version: "0.8.0"
    rbac.authorization.k8s.io/aggregate-to-view: "true"
    rbac.authorization.kubeflow.org/aggregate-to-kubeflow-view: "true"
rules:
  - apiGroups: [kubeflow.org]
    resources: [jaxjobs]
    verbs: [get, list, watch]
  - apiGroups: [kubeflow.org]
    resources: [mpijobs]
    verbs: [get, list, watch]
  - apiGroups: [kubeflow.org]
    resources: [mxjobs]
    verbs: [get, list, watch]
  - apiGroups: [kubeflow.org]
    resources: [paddlejobs]
    verbs: [get, list, watch]
  - apiGroups: [kubeflow.org]
    resources: [pytorchjobs]
    verbs: [get, list, watch]
  - apiGroups: [kubeflow.org]
    resources: [tfjobs]
    verbs: [get, list, watch]
  - apiGroups: [trainer.kubeflow.org]
    resources: [trainjobs, trainingruntimes]
    verbs: [get, list, watch]
  - apiGroups: [kubeflow.org]
    resources: [xgboostjobs]
    verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: muster-operator-sdk
  labels:
    app.kubernetes.io/name: muster-operator
    app.kubernetes.io/instance: muster-operator
    app.kubernetes.io/version: "0.8.0"
rules:
  - apiGroups: [trainer.kubeflow.org]
    resources: [clustertrainingruntimes]
    verbs: [get, list, watch]
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [kubeflow-trainer-public]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: muster-operator-jobs
  labels:
    app.kubernetes.io/name: muster-operator
    app.kubernetes.io/instance: muster-operator
    app.kubernetes.io/version: "0.8.0"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: muster-operator-jobs
subjects:
  - kind: ServiceAccount
    name: muster-operator
    namespace: muster-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: muster-operator-cluster
  labels:
    app.kubernetes.io/name: muster-operator
    app.kubernetes.io/instance: muster-operator
    app.kubernetes.io/version: "0.8.0"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: muster-operator-cluster
subjects:
  - kind: ServiceAccount
    name: muster-operator
    namespace: muster-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: muster-operator-sdk
  labels:
    app.kubernetes.io/name: muster-operator
    app.kubernetes.io/instance: muster-operator
    app.kubernetes.io/version: "0.8.0"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: muster-operator-sdk
subjects: [{"apiGroup":"rbac.authorization.k8s.io","kind":"Group","name":"system:authenticated"}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: muster-operator-lease
  namespace: muster-system
  labels:
    app.kubernetes.io/name: muster-operator
    app.kubernetes.io/instance: muster-operator
    app.kubernetes.io/version: "0.8.0"
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [muster-operator]
    verbs: [get, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: muster-operator-lease
  namespace: muster-system
  labels:
    app.kubernetes.io/name: muster-operator
    app.kubernetes.io/instance: muster-operator
    app.kubernetes.io/version: "0.8.0"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: muster-operator-lease
subjects:
  - kind: ServiceAccount
    name: muster-operator
    namespace: muster-system
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: muster-operator
  namespace: muster-system
  labels:
    app.kubernetes.io/name: muster-operator
    app.kubernetes.io/instance: muster-operator
    app.kubernetes.io/version: "0.8.0"
spec:
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: muster-operator
      app.kubernetes.io/instance: muster-operator
  template:
    metadata:
      labels:
        app.kubernetes.io/name: muster-operator
        app.kubernetes.io/instance: muster-operator
        app.kubernetes.io/version: "0.8.0"
      annotations:
        prometheus.io/port: "8080"
        prometheus.io/scrape: "true"
    spec:
      serviceAccountName: muster-operator
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: operator
          image: "muster-operator:0.8.0"
          imagePullPolicy: IfNotPresent
          env:
            - name: SIDECAR_IMAGE
              value: "muster-operator:0.8.0"
          args:
            - --metrics-bind-address=:8080
            - --health-probe-bind-address=:8081
            - --leader-election-id=muster-operator
            - --cluster-domain=cluster.local
            - --sidecar-image=$(SIDECAR_IMAGE)
            - --sidecar-pull-policy=IfNotPresent
          ports:
            - name: metrics
              containerPort: 8080
            - name: probes
              containerPort: 8081
          livenessProbe:
            httpGet:
              path: /healthz
              port: probes
            timeoutSeconds: 5
          readinessProbe:
            httpGet:
              path: /readyz
              port: probes
            periodSeconds: 2
            timeoutSeconds: 5
          resources:
            requests:
              cpu: 50m
              memory: 64Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: muster-operator-jaxjob
  labels:
    app.kubernetes.io/name: muster-operator
    app.kubernetes.io/instance: muster-operator
    app.kubernetes.io/version: "0.8.0"
spec:
  # The operator validates every job, too.
  failurePolicy: Ignore
  matchConstraints:
    resourceRules:
      - apiGroups: [kubeflow.org]
        apiVersions: ["*"]
        resources: [jaxjobs]
        operations: [CREATE, UPDATE]
  matchConditions:
    # An invalid job that is older than the policy can still be labelled and finalized.
    - name: spec-is-new
      expression: oldObject == null || object.?spec != oldObject.?spec
  variables:
    - name: specs
      expression: object.?spec.?jaxReplicaSpecs.orValue({})
    - name: counts
      expression: >-
        variables.specs.map(t, {'type': dyn(t), 'count': dyn(variables.specs[t].?replicas.orValue(1))})
    - name: roleProblems
      expression: >-
        (variables.counts.exists(r, r.count != 0) ? [] :
          ['spec.jaxReplicaSpecs: Required value: describe at least one replica of Worker'])
        + variables.specs.filter(t, !(t in ["Worker"])).map(t,
          'spec.jaxReplicaSpecs.' + t + ': Unsupported value: the replica types are Worker')
        + variables.counts.filter(r, r.count < 0).map(r,
          'spec.jaxReplicaSpecs.' + r.type + '.replicas: Invalid value: must not be negative')
        + variables.specs.filter(t, !(variables.specs[t].?restartPolicy.orValue('') in ['', 'Always', 'OnFailure', 'Never', 'ExitCode'])).map(t,
          'spec.jaxReplicaSpecs.' + t + '.restartPolicy: Unsupported value: use Always, OnFailure, Never or ExitCode')
    - name: podProblems
      expression: >-
        variables.specs.filter(t, !variables.specs[t].?template.?spec.?containers.orValue([]).exists(c,
          c.?name.orValue('') == 'jax')).map(t,
          'spec.jaxReplicaSpecs.' + t + '.template.spec.containers: Required value: must have a container named jax')
        + variables.specs.filter(t, variables.specs[t].?template.?spec.?containers.orValue([]).exists(c, c.?image.orValue('') == '')).map(t,
          'spec.jaxReplicaSpecs.' + t + '.template.spec.containers: Required value: every container needs an image')
    - name: policyProblems
      expression: >-
        ['activeDeadlineSeconds', 'backoffLimit', 'ttlSecondsAfterFinished'].filter(f, object.?spec.?runPolicy[?f].orValue(0) < 0).map(f,
          'spec.runPolicy.' + f + ': Invalid value: must not be negative')
        + (object.?spec.?runPolicy.?cleanPodPolicy.orValue('None') in ['None', 'Running', 'All'] ? [] :
          ['spec.runPolicy.cleanPodPolicy: Unsupported value: use None, Running or All'])
        + (oldObject == null || object.?spec.?runPolicy.?managedBy.orValue('') == oldObject.?spec.?runPolicy.?managedBy.orValue('') ? [] :
          ['spec.runPolicy.managedBy: Invalid value: field is immutable'])
    - name: specProblems
      expression: variables.roleProblems + variables.podProblems + variables.policyProblems
    - name: podNames
      expression: >-
        variables.counts.filter(r, r.count > 0).map(r,
          object.metadata.name + '-' + r.type.lowerAscii() + (r.type == 'Launcher' ? '' : '-' + string(r.count - 1)))
    - name: problems
      expression: >-
        (object.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$') ? [] :
          ['metadata.name: Invalid value: use lower-case letters, digits and hyphens, and start with a letter'])
        + variables.podNames.filter(n, size(n) > 63).map(n,
          'metadata.name: Too long: the pod ' + n + ' would have more than 63 characters')
        + variables.specProblems
  validations:
    - expression: size(variables.problems) == 0
      messageExpression: variables.problems.join('; ')
      reason: Invalid
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: muster-operator-mpijob
  labels:
    app.kubernetes.io/name: muster-operator
    app.kubernetes.io/instance: muster-operator
    app.kubernetes.io/version: "0.8.0"
spec:
  # The operator validates every job, too.
  failurePolicy: Ignore
  matchConstraints:
    resourceRules:
      - apiGroups: [kubeflow.org]
        apiVersions: ["*"]
        resources: [mpijobs]
        operations: [CREATE, UPDATE]
  matchConditions:
    # An invalid job that is older than the policy can still be labelled and finalized.
    - name: spec-is-new
      expression: oldObject == null || object.?spec != oldObject.?spec
  variables:
    - name: specs
      expression: object.?spec.?mpiReplicaSpecs.orValue({})
    - name: counts
      expression: >-
        variables.specs.map(t, {'type': dyn(t), 'count': dyn(variables.specs[t].?replicas.orValue(1))})
    - name: roleProblems
      expression: >-
        (variables.counts.exists(r, r.count != 0) ? [] :
          ['spec.mpiReplicaSpecs: Required value: describe at least one replica of Launcher, Worker'])
        + variables.specs.filter(t, !(t in ["Launcher","Worker"])).map(t,
          'spec.mpiReplicaSpecs.' + t + ': Unsupported value: the replica types are Launcher, Worker')
        + variables.counts.filter(r, r.count < 0).map(r,
          'spec.mpiReplicaSpecs.' + r.type + '.replicas: Invalid value: must not be negative')
        + ('Launcher' in variables.specs ? [] : ['spec.mpiReplicaSpecs.Launcher: Required value: must be present'])
        + variables.counts.filter(r, r.type == 'Launcher' && (r.count == 0 || r.count > 1)).map(r,
          'spec.mpiReplicaSpecs.Launcher.replicas: Invalid value: must be 1')
        + variables.specs.filter(t, !(variables.specs[t].?restartPolicy.orValue('') in ['', 'Always', 'OnFailure', 'Never', 'ExitCode'])).map(t,
          'spec.mpiReplicaSpecs.' + t + '.restartPolicy: Unsupported value: use Always, OnFailure, Never or ExitCode')
    - name: podProblems
      expression: >-
        variables.specs.filter(t, !variables.specs[t].?template.?spec.?containers.orValue([]).exists(c,
          true)).map(t,
          'spec.mpiReplicaSpecs.' + t + '.template.spec.containers: Required value: must have a container')
        + variables.specs.filter(t, variables.specs[t].?template.?spec.?containers.orValue([]).exists(c, c.?image.orValue('') == '')).map(t,
          'spec.mpiReplicaSpecs.' + t + '.template.spec.containers: Required value: every container needs an image')
    - name: policyProblems
      expression: >-
        ['activeDeadlineSeconds', 'backoffLimit', 'ttlSecondsAfterFinished'].filter(f, object.?spec.?runPolicy[?f].orValue(0) < 0).map(f,
          'spec.runPolicy.' + f + ': Invalid value: must not be negative')
        + (object.?spec.?runPolicy.?cleanPodPolicy.orValue('None') in ['None', 'Running', 'All'] ? [] :
          ['spec.runPolicy.cleanPodPolicy: Unsupported value: use None, Running or All'])
        + (oldObject == null || object.?spec.?runPolicy.?managedBy.orValue('') == oldObject.?spec.?runPolicy.?managedBy.orValue('') ? [] :
          ['spec.runPolicy.managedBy: Invalid value: field is immutable'])
    - name: specProblems
      expression: variables.roleProblems + variables.podProblems + variables.policyProblems
    - name: podNames
      expression: >-
        variables.counts.filter(r, r.count > 0).map(r,
          object.metadata.name + '-' + r.type.lowerAscii() + (r.type == 'Launcher' ? '' : '-' + string(r.count - 1)))
    - name: problems
      expression: >-
        (object.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$') ? [] :
          ['metadata.name: Invalid value: use lower-case letters, digits and hyphens, and start with a letter'])
        + variables.podNames.filter(n, size(n) > 63).map(n,
          'metadata.name: Too long: the pod ' + n + ' would have more than 63 characters')
        + variables.specProblems
  validations:
    - expression: size(variables.problems) == 0
      messageExpression: variables.problems.join('; ')
      reason: Invalid
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: muster-operator-mxjob
  labels:
    app.kubernetes.io/name: muster-operator
    app.kubernetes.io/instance: muster-operator
    app.kubernetes.io/version: "0.8.0"
spec:
  # The operator validates every job, too.
  failurePolicy: Ignore
  matchConstraints:
    resourceRules:
      - apiGroups: [kubeflow.org]
        apiVersions: ["*"]
        resources: [mxjobs]
        operations: [CREATE, UPDATE]
  matchConditions:
    # An invalid job that is older than the policy can still be labelled and finalized.
    - name: spec-is-new
      expression: oldObject == null || object.?spec != oldObject.?spec
  variables:
    - name: specs
      expression: object.?spec.?mxReplicaSpecs.orValue({})
    - name: counts
      expression: >-
        variables.specs.map(t, {'type': dyn(t), 'count': dyn(variables.specs[t].?replicas.orValue(1))})
    - name: roleProblems
      expression: >-
        (variables.counts.exists(r, r.count != 0) ? [] :
          ['spec.mxReplicaSpecs: Required value: describe at least one replica of Scheduler, Server, Worker, TunerTracker, TunerServer, Tuner'])
        + variables.specs.filter(t, !(t.lowerAscii() in ["scheduler","server","worker","tunertracker","tunerserver","tuner"])).map(t,
          'spec.mxReplicaSpecs.' + t + ': Unsupported value: the replica types are Scheduler, Server, Worker, TunerTracker, TunerServer, Tuner')
        + variables.counts.filter(r, r.count < 0).map(r,
          'spec.mxReplicaSpecs.' + r.type + '.replicas: Invalid value: must not be negative')
        + variables.specs.filter(t, !(variables.specs[t].?restartPolicy.orValue('') in ['', 'Always', 'OnFailure', 'Never', 'ExitCode'])).map(t,
          'spec.mxReplicaSpecs.' + t + '.restartPolicy: Unsupported value: use Always, OnFailure, Never or ExitCode')
    - name: podProblems
      expression: >-
        variables.specs.filter(t, !variables.specs[t].?template.?spec.?containers.orValue([]).exists(c,
          c.?name.orValue('') == 'mxnet')).map(t,
          'spec.mxReplicaSpecs.' + t + '.template.spec.containers: Required value: must have a container named mxnet')
        + variables.specs.filter(t, variables.specs[t].?template.?spec.?containers.orValue([]).exists(c, c.?image.orValue('') == '')).map(t,
          'spec.mxReplicaSpecs.' + t + '.template.spec.containers: Required value: every container needs an image')
    - name: policyProblems
      expression: >-
        ['activeDeadlineSeconds', 'backoffLimit', 'ttlSecondsAfterFinished'].filter(f, object.?spec.?runPolicy[?f].orValue(0) < 0).map(f,
          'spec.runPolicy.' + f + ': Invalid value: must not be negative')
        + (object.?spec.?runPolicy.?cleanPodPolicy.orValue('None') in ['None', 'Running', 'All'] ? [] :
          ['spec.runPolicy.cleanPodPolicy: Unsupported value: use None, Running or All'])
        + (oldObject == null || object.?spec.?runPolicy.?managedBy.orValue('') == oldObject.?spec.?runPolicy.?managedBy.orValue('') ? [] :
          ['spec.runPolicy.managedBy: Invalid value: field is immutable'])
    - name: specProblems
      expression: variables.roleProblems + variables.podProblems + variables.policyProblems
    - name: podNames
      expression: >-
        variables.counts.filter(r, r.count > 0).map(r,
          object.metadata.name + '-' + r.type.lowerAscii() + (r.type == 'Launcher' ? '' : '-' + string(r.count - 1)))
    - name: problems
      expression: >-
        (object.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$') ? [] :
          ['metadata.name: Invalid value: use lower-case letters, digits and hyphens, and start with a letter'])
        + variables.podNames.filter(n, size(n) > 63).map(n,
          'metadata.name: Too long: the pod ' + n + ' would have more than 63 characters')
        + variables.specProblems
  validations:
    - expression: size(variables.problems) == 0
      messageExpression: variables.problems.join('; ')
      reason: Invalid
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: muster-operator-paddlejob
  labels:
    app.kubernetes.io/name: muster-operator
    app.kubernetes.io/instance: muster-operator
    app.kubernetes.io/version: "0.8.0"
spec:
  # The operator validates every job, too.
  failurePolicy: Ignore
  matchConstraints:
    resourceRules:
      - apiGroups: [kubeflow.org]
        apiVersions: ["*"]
        resources: [paddlejobs]
        operations: [CREATE, UPDATE]
  matchConditions:
    # An invalid job that is older than the policy can still be labelled and finalized.
    - name: spec-is-new
      expression: oldObject == null || object.?spec != oldObject.?spec
  variables:
    - name: specs
      expression: object.?spec.?paddleReplicaSpecs.orValue({})
    - name: counts
      expression: >-
        variables.specs.map(t, {'type': dyn(t), 'count': dyn(variables.specs[t].?replicas.orValue(1))})
    - name: roleProblems
      expression: >-
        (variables.counts.exists(r, r.count != 0) ? [] :
          ['spec.paddleReplicaSpecs: Required value: describe at least one replica of Master, Worker'])
        + variables.specs.filter(t, !(t in ["Master","Worker"])).map(t,
          'spec.paddleReplicaSpecs.' + t + ': Unsupported value: the replica types are Master, Worker')
        + variables.counts.filter(r, r.count < 0).map(r,
          'spec.paddleReplicaSpecs.' + r.type + '.replicas: Invalid value: must not be negative')
        + variables.specs.filter(t, !(variables.specs[t].?restartPolicy.orValue('') in ['', 'Always', 'OnFailure', 'Never', 'ExitCode'])).map(t,
          'spec.paddleReplicaSpecs.' + t + '.restartPolicy: Unsupported value: use Always, OnFailure, Never or ExitCode')
    - name: podProblems
      expression: >-
        variables.specs.filter(t, !variables.specs[t].?template.?spec.?containers.orValue([]).exists(c,
          c.?name.orValue('') == 'paddle')).map(t,
          'spec.paddleReplicaSpecs.' + t + '.template.spec.containers: Required value: must have a container named paddle')
        + variables.specs.filter(t, variables.specs[t].?template.?spec.?containers.orValue([]).exists(c, c.?image.orValue('') == '')).map(t,
          'spec.paddleReplicaSpecs.' + t + '.template.spec.containers: Required value: every container needs an image')
    - name: policyProblems
      expression: >-
        ['activeDeadlineSeconds', 'backoffLimit', 'ttlSecondsAfterFinished'].filter(f, object.?spec.?runPolicy[?f].orValue(0) < 0).map(f,
          'spec.runPolicy.' + f + ': Invalid value: must not be negative')
        + (object.?spec.?runPolicy.?cleanPodPolicy.orValue('None') in ['None', 'Running', 'All'] ? [] :
          ['spec.runPolicy.cleanPodPolicy: Unsupported value: use None, Running or All'])
        + (oldObject == null || object.?spec.?runPolicy.?managedBy.orValue('') == oldObject.?spec.?runPolicy.?managedBy.orValue('') ? [] :
          ['spec.runPolicy.managedBy: Invalid value: field is immutable'])
    - name: specProblems
      expression: variables.roleProblems + variables.podProblems + variables.policyProblems
    - name: podNames
      expression: >-
        variables.counts.filter(r, r.count > 0).map(r,
          object.metadata.name + '-' + r.type.lowerAscii() + (r.type == 'Launcher' ? '' : '-' + string(r.count - 1)))
    - name: problems
      expression: >-
        (object.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$') ? [] :
          ['metadata.name: Invalid value: use lower-case letters, digits and hyphens, and start with a letter'])
        + variables.podNames.filter(n, size(n) > 63).map(n,
          'metadata.name: Too long: the pod ' + n + ' would have more than 63 characters')
        + variables.specProblems
  validations:
    - expression: size(variables.problems) == 0
      messageExpression: variables.problems.join('; ')
      reason: Invalid
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: muster-operator-pytorchjob
  labels:
    app.kubernetes.io/name: muster-operator
    app.kubernetes.io/instance: muster-operator
    app.kubernetes.io/version: "0.8.0"
spec:
  # The operator validates every job, too.
  failurePolicy: Ignore
  matchConstraints:
    resourceRules:
      - apiGroups: [kubeflow.org]
        apiVersions: ["*"]
        resources: [pytorchjobs]
        operations: [CREATE, UPDATE]
  matchConditions:
    # An invalid job that is older than the policy can still be labelled and finalized.
    - name: spec-is-new
      expression: oldObject == null || object.?spec != oldObject.?spec
  variables:
    - name: specs
      expression: object.?spec.?pytorchReplicaSpecs.orValue({})
    - name: counts
      expression: >-
        variables.specs.map(t, {'type': dyn(t), 'count': dyn(variables.specs[t].?replicas.orValue(1))})
    - name: roleProblems
      expression: >-
        (variables.counts.exists(r, r.count != 0) ? [] :
          ['spec.pytorchReplicaSpecs: Required value: describe at least one replica of Master, Worker'])
        + variables.specs.filter(t, !(t in ["Master","Worker"])).map(t,
          'spec.pytorchReplicaSpecs.' + t + ': Unsupported value: the replica types are Master, Worker')
        + variables.counts.filter(r, r.count < 0).map(r,
          'spec.pytorchReplicaSpecs.' + r.type + '.replicas: Invalid value: must not be negative')
        + variables.counts.filter(r, r.type == 'Master' && (r.count == 0 || r.count > 1)).map(r,
          'spec.pytorchReplicaSpecs.Master.replicas: Invalid value: must be 1')
        + variables.counts.filter(r, r.type == 'Worker' && r.count == 0).map(r,
          'spec.pytorchReplicaSpecs.Worker.replicas: Invalid value: must be at least 1')
        + variables.specs.filter(t, !(variables.specs[t].?restartPolicy.orValue('') in ['', 'Always', 'OnFailure', 'Never', 'ExitCode'])).map(t,
          'spec.pytorchReplicaSpecs.' + t + '.restartPolicy: Unsupported value: use Always, OnFailure, Never or ExitCode')
    - name: podProblems
      expression: >-
        variables.specs.filter(t, !variables.specs[t].?template.?spec.?containers.orValue([]).exists(c,
          c.?name.orValue('') == 'pytorch')).map(t,
          'spec.pytorchReplicaSpecs.' + t + '.template.spec.containers: Required value: must have a container named pytorch')
        + variables.specs.filter(t, variables.specs[t].?template.?spec.?containers.orValue([]).exists(c, c.?image.orValue('') == '')).map(t,
          'spec.pytorchReplicaSpecs.' + t + '.template.spec.containers: Required value: every container needs an image')
    - name: policyProblems
      expression: >-
        ['activeDeadlineSeconds', 'backoffLimit', 'ttlSecondsAfterFinished'].filter(f, object.?spec.?runPolicy[?f].orValue(0) < 0).map(f,
          'spec.runPolicy.' + f + ': Invalid value: must not be negative')
        + (object.?spec.?runPolicy.?cleanPodPolicy.orValue('None') in ['None', 'Running', 'All'] ? [] :
          ['spec.runPolicy.cleanPodPolicy: Unsupported value: use None, Running or All'])
        + (oldObject == null || object.?spec.?runPolicy.?managedBy.orValue('') == oldObject.?spec.?runPolicy.?managedBy.orValue('') ? [] :
          ['spec.runPolicy.managedBy: Invalid value: field is immutable'])
    - name: specProblems
      expression: variables.roleProblems + variables.podProblems + variables.policyProblems
    - name: podNames
      expression: >-
        variables.counts.filter(r, r.count > 0).map(r,
          object.metadata.name + '-' + r.type.lowerAscii() + (r.type == 'Launcher' ? '' : '-' + string(r.count - 1)))
    - name: problems
      expression: >-
        (object.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$') ? [] :
          ['metadata.name: Invalid value: use lower-case letters, digits and hyphens, and start with a letter'])
        + variables.podNames.filter(n, size(n) > 63).map(n,
          'metadata.name: Too long: the pod ' + n + ' would have more than 63 characters')
        + variables.specProblems
  validations:
    - expression: size(variables.problems) == 0
      messageExpression: variables.problems.join('; ')
      reason: Invalid
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: muster-operator-tfjob
  labels:
    app.kubernetes.io/name: muster-operator
    app.kubernetes.io/instance: muster-operator
    app.kubernetes.io/version: "0.8.0"
spec:
  # The operator validates every job, too.
  failurePolicy: Ignore
  matchConstraints:
    resourceRules:
      - apiGroups: [kubeflow.org]
        apiVersions: ["*"]
        resources: [tfjobs]
        operations: [CREATE, UPDATE]
  matchConditions:
    # An invalid job that is older than the policy can still be labelled and finalized.
    - name: spec-is-new
      expression: oldObject == null || object.?spec != oldObject.?spec
  variables:
    - name: specs
      expression: object.?spec.?tfReplicaSpecs.orValue({})
    - name: counts
      expression: >-
        variables.specs.map(t, {'type': dyn(t), 'count': dyn(variables.specs[t].?replicas.orValue(1))})
    - name: roleProblems
      expression: >-
        (variables.counts.exists(r, r.count != 0) ? [] :
          ['spec.tfReplicaSpecs: Required value: describe at least one replica of Chief, Master, Worker, PS, Evaluator'])
        + variables.specs.filter(t, !(t.lowerAscii() in ["chief","master","worker","ps","evaluator"])).map(t,
          'spec.tfReplicaSpecs.' + t + ': Unsupported value: the replica types are Chief, Master, Worker, PS, Evaluator')
        + variables.counts.filter(r, r.count < 0).map(r,
          'spec.tfReplicaSpecs.' + r.type + '.replicas: Invalid value: must not be negative')
        + variables.specs.filter(t, !(variables.specs[t].?restartPolicy.orValue('') in ['', 'Always', 'OnFailure', 'Never', 'ExitCode'])).map(t,
          'spec.tfReplicaSpecs.' + t + '.restartPolicy: Unsupported value: use Always, OnFailure, Never or ExitCode')
    - name: podProblems
      expression: >-
        variables.specs.filter(t, !variables.specs[t].?template.?spec.?containers.orValue([]).exists(c,
          c.?name.orValue('') == 'tensorflow')).map(t,
          'spec.tfReplicaSpecs.' + t + '.template.spec.containers: Required value: must have a container named tensorflow')
        + variables.specs.filter(t, variables.specs[t].?template.?spec.?containers.orValue([]).exists(c, c.?image.orValue('') == '')).map(t,
          'spec.tfReplicaSpecs.' + t + '.template.spec.containers: Required value: every container needs an image')
    - name: policyProblems
      expression: >-
        ['activeDeadlineSeconds', 'backoffLimit', 'ttlSecondsAfterFinished'].filter(f, object.?spec.?runPolicy[?f].orValue(0) < 0).map(f,
          'spec.runPolicy.' + f + ': Invalid value: must not be negative')
        + (object.?spec.?runPolicy.?cleanPodPolicy.orValue('None') in ['None', 'Running', 'All'] ? [] :
          ['spec.runPolicy.cleanPodPolicy: Unsupported value: use None, Running or All'])
        + (oldObject == null || object.?spec.?runPolicy.?managedBy.orValue('') == oldObject.?spec.?runPolicy.?managedBy.orValue('') ? [] :
          ['spec.runPolicy.managedBy: Invalid value: field is immutable'])
    - name: specProblems
      expression: variables.roleProblems + variables.podProblems + variables.policyProblems
    - name: podNames
      expression: >-
        variables.counts.filter(r, r.count > 0).map(r,
          object.metadata.name + '-' + r.type.lowerAscii() + (r.type == 'Launcher' ? '' : '-' + string(r.count - 1)))
    - name: problems
      expression: >-
        (object.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$') ? [] :
          ['metadata.name: Invalid value: use lower-case letters, digits and hyphens, and start with a letter'])
        + variables.podNames.filter(n, size(n) > 63).map(n,
          'metadata.name: Too long: the pod ' + n + ' would have more than 63 characters')
        + variables.specProblems
  validations:
    - expression: size(variables.problems) == 0
      messageExpression: variables.problems.join('; ')
      reason: Invalid
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: muster-operator-trainjob
  labels:
    app.kubernetes.io/name: muster-operator
    app.kubernetes.io/instance: muster-operator
    app.kubernetes.io/version: "0.8.0"
spec:
  # The operator validates every job, too.
  failurePolicy: Ignore
  matchConstraints:
    resourceRules:
      - apiGroups: [trainer.kubeflow.org]
        apiVersions: ["*"]
        resources: [trainjobs]
        operations: [CREATE, UPDATE]
  matchConditions:
    # An invalid job that is older than the policy can still be labelled and finalized.
    - name: spec-is-new
      expression: oldObject == null || object.?spec != oldObject.?spec
  variables:
    - name: nodes
      expression: object.?spec.?trainer.?numNodes.orValue(1)
    - name: specProblems
      expression: >-
        (object.?spec.?runtimeRef.?name.orValue('') != '' ? [] :
          ['spec.runtimeRef.name: Required value: name a runtime, such as torch-distributed'])
        + (variables.nodes >= 1 ? [] : ['spec.trainer.numNodes: Invalid value: must be at least 1'])
        + (object.?spec.?activeDeadlineSeconds.orValue(1) >= 1 ? [] :
          ['spec.activeDeadlineSeconds: Invalid value: must be at least 1'])
        + (oldObject == null ? [] : ['runtimeRef', 'managedBy'].filter(f, object.?spec[?f] != oldObject.?spec[?f]).map(f,
          'spec.' + f + ': Invalid value: field is immutable'))
    - name: podNames
      expression: >-
        [object.metadata.name + '-node-0-' + string(variables.nodes - 1)]
    - name: problems
      expression: >-
        (object.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$') ? [] :
          ['metadata.name: Invalid value: use lower-case letters, digits and hyphens, and start with a letter'])
        + variables.podNames.filter(n, size(n) > 63).map(n,
          'metadata.name: Too long: the pod ' + n + ' would have more than 63 characters')
        + variables.specProblems
  validations:
    - expression: size(variables.problems) == 0
      messageExpression: variables.problems.join('; ')
      reason: Invalid
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: muster-operator-xgboostjob
  labels:
    app.kubernetes.io/name: muster-operator
    app.kubernetes.io/instance: muster-operator
    app.kubernetes.io/version: "0.8.0"
spec:
  # The operator validates every job, too.
  failurePolicy: Ignore
  matchConstraints:
    resourceRules:
      - apiGroups: [kubeflow.org]
        apiVersions: ["*"]
        resources: [xgboostjobs]
        operations: [CREATE, UPDATE]
  matchConditions:
    # An invalid job that is older than the policy can still be labelled and finalized.
    - name: spec-is-new
      expression: oldObject == null || object.?spec != oldObject.?spec
  variables:
    - name: specs
      expression: object.?spec.?xgbReplicaSpecs.orValue({})
    - name: counts
      expression: >-
        variables.specs.map(t, {'type': dyn(t), 'count': dyn(variables.specs[t].?replicas.orValue(1))})
    - name: roleProblems
      expression: >-
        (variables.counts.exists(r, r.count != 0) ? [] :
          ['spec.xgbReplicaSpecs: Required value: describe at least one replica of Master, Worker'])
        + variables.specs.filter(t, !(t in ["Master","Worker"])).map(t,
          'spec.xgbReplicaSpecs.' + t + ': Unsupported value: the replica types are Master, Worker')
        + variables.counts.filter(r, r.count < 0).map(r,
          'spec.xgbReplicaSpecs.' + r.type + '.replicas: Invalid value: must not be negative')
        + ('Master' in variables.specs ? [] : ['spec.xgbReplicaSpecs.Master: Required value: must be present'])
        + variables.counts.filter(r, r.type == 'Master' && (r.count == 0 || r.count > 1)).map(r,
          'spec.xgbReplicaSpecs.Master.replicas: Invalid value: must be 1')
        + variables.specs.filter(t, !(variables.specs[t].?restartPolicy.orValue('') in ['', 'Always', 'OnFailure', 'Never', 'ExitCode'])).map(t,
          'spec.xgbReplicaSpecs.' + t + '.restartPolicy: Unsupported value: use Always, OnFailure, Never or ExitCode')
    - name: podProblems
      expression: >-
        variables.specs.filter(t, !variables.specs[t].?template.?spec.?containers.orValue([]).exists(c,
          c.?name.orValue('') == 'xgboost')).map(t,
          'spec.xgbReplicaSpecs.' + t + '.template.spec.containers: Required value: must have a container named xgboost')
        + variables.specs.filter(t, variables.specs[t].?template.?spec.?containers.orValue([]).exists(c, c.?image.orValue('') == '')).map(t,
          'spec.xgbReplicaSpecs.' + t + '.template.spec.containers: Required value: every container needs an image')
    - name: policyProblems
      expression: >-
        ['activeDeadlineSeconds', 'backoffLimit', 'ttlSecondsAfterFinished'].filter(f, object.?spec.?runPolicy[?f].orValue(0) < 0).map(f,
          'spec.runPolicy.' + f + ': Invalid value: must not be negative')
        + (object.?spec.?runPolicy.?cleanPodPolicy.orValue('None') in ['None', 'Running', 'All'] ? [] :
          ['spec.runPolicy.cleanPodPolicy: Unsupported value: use None, Running or All'])
        + (oldObject == null || object.?spec.?runPolicy.?managedBy.orValue('') == oldObject.?spec.?runPolicy.?managedBy.orValue('') ? [] :
          ['spec.runPolicy.managedBy: Invalid value: field is immutable'])
    - name: specProblems
      expression: variables.roleProblems + variables.podProblems + variables.policyProblems
    - name: podNames
      expression: >-
        variables.counts.filter(r, r.count > 0).map(r,
          object.metadata.name + '-' + r.type.lowerAscii() + (r.type == 'Launcher' ? '' : '-' + string(r.count - 1)))
    - name: problems
      expression: >-
        (object.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$') ? [] :
          ['metadata.name: Invalid value: use lower-case letters, digits and hyphens, and start with a letter'])
        + variables.podNames.filter(n, size(n) > 63).map(n,
          'metadata.name: Too long: the pod ' + n + ' would have more than 63 characters')
        + variables.specProblems
  validations:
    - expression: size(variables.problems) == 0
      messageExpression: variables.problems.join('; ')
      reason: Invalid
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: muster-operator-jaxjob
  labels:
    app.kubernetes.io/name: muster-operator
    app.kubernetes.io/instance: muster-operator
    app.kubernetes.io/version: "0.8.0"
spec:
  policyName: muster-operator-jaxjob
  validationActions: [Deny]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: muster-operator-mpijob
  labels:
    app.kubernetes.io/name: muster-operator
    app.kubernetes.io/instance: muster-operator
    app.kubernetes.io/version: "0.8.0"
spec:
  policyName: muster-operator-mpijob
  validationActions: [Deny]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: muster-operator-mxjob
  labels:
    app.kubernetes.io/name: muster-operator
    app.kubernetes.io/instance: muster-operator
    app.kubernetes.io/version: "0.8.0"
spec:
  policyName: muster-operator-mxjob
  validationActions: [Deny]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: muster-operator-paddlejob
  labels:
    app.kubernetes.io/name: muster-operator
    app.kubernetes.io/instance: muster-operator
    app.kubernetes.io/version: "0.8.0"
spec:
  policyName: muster-operator-paddlejob
  validationActions: [Deny]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: muster-operator-pytorchjob
  labels:
    app.kubernetes.io/name: muster-operator
    app.kubernetes.io/instance: muster-operator
    app.kubernetes.io/version: "0.8.0"
spec:
  policyName: muster-operator-pytorchjob
  validationActions: [Deny]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: muster-operator-tfjob
  labels:
    app.kubernetes.io/name: muster-operator
    app.kubernetes.io/instance: muster-operator
    app.kubernetes.io/version: "0.8.0"
spec:
  policyName: muster-operator-tfjob
  validationActions: [Deny]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: muster-operator-trainjob
  labels:
    app.kubernetes.io/name: muster-operator
    app.kubernetes.io/instance: muster-operator
    app.kubernetes.io/version: "0.8.0"
spec:
  policyName: muster-operator-trainjob
  validationActions: [Deny]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: muster-operator-xgboostjob
  labels:
    app.kubernetes.io/name: muster-operator
    app.kubernetes.io/instance: muster-operator
    app.kubernetes.io/version: "0.8.0"
spec:
  policyName: muster-operator-xgboostjob
  validationActions: [Deny]
