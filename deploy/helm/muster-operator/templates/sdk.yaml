{{- /* What Kubeflow's TrainerClient reads outside the namespace of its user. */}}
{{- $kinds := include "muster.kinds" . | fromYaml }}
{{- if and $kinds.trainjob .Values.sdk.groups (empty .Values.watchNamespace) }}
{{- $subjects := list }}
{{- range .Values.sdk.groups }}
{{- $subjects = append $subjects (dict "apiGroup" "rbac.authorization.k8s.io" "kind" "Group" "name" .) }}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ .Release.Name }}-sdk
  labels:
    {{- include "muster.labels" . | nindent 4 }}
rules:
  - apiGroups: [trainer.kubeflow.org]
    resources: [clustertrainingruntimes]
    verbs: [get, list, watch]
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [kubeflow-trainer-public]
    verbs: [get]
---
# The role `edit` is bound within a namespace, so it cannot grant these.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ .Release.Name }}-sdk
  labels:
    {{- include "muster.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ .Release.Name }}-sdk
subjects: {{ toJson $subjects }}

{{- /* `helm template` cannot tell whether the SDK's default namespace exists, or whose it is. */}}
{{- $seesCluster := lookup "v1" "Namespace" "" "kube-system" }}
{{- $namespace := .Values.sdk.namespace | default (empty $seesCluster | ternary .Release.Namespace "kubeflow-system") }}
{{- if and $seesCluster (ne $namespace .Release.Namespace) (not (lookup "v1" "Namespace" "" $namespace)) }}
---
apiVersion: v1
kind: Namespace
metadata:
  name: {{ $namespace }}
  annotations:
    helm.sh/resource-policy: keep
{{- end }}

{{- /* Upstream's ConfigMap, or that of another release, serves as well. */}}
{{- $existing := lookup "v1" "ConfigMap" $namespace "kubeflow-trainer-public" }}
{{- $owner := dig "metadata" "annotations" "meta.helm.sh/release-name" "" $existing }}
{{- if or (empty $existing) (eq $owner .Release.Name) }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: kubeflow-trainer-public
  namespace: {{ $namespace }}
  labels:
    {{- include "muster.labels" . | nindent 4 }}
data:
  kubeflow_trainer_version: muster-{{ .Chart.AppVersion }}
{{- end }}
{{- end }}
