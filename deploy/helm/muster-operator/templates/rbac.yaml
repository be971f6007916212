{{- $kinds := include "muster.kinds" . | fromYaml }}
{{- $namespace := .Values.watchNamespace }}
{{- $clusterName := include "muster.clusterName" . }}

{{- define "muster.jobRules" }}
{{- $kinds := include "muster.kinds" . | fromYaml }}
{{- range $name, $kind := $kinds }}
- apiGroups: [{{ $kind.group }}]
  resources: [{{ $name }}s]
  verbs: [get, list, watch, patch, delete]
- apiGroups: [{{ $kind.group }}]
  resources: [{{ $name }}s/status]
  verbs: [patch]
- apiGroups: [{{ $kind.group }}]
  resources: [{{ $name }}s/finalizers]
  verbs: [update]
{{- end }}
- apiGroups: [""]
  resources: [pods]
  verbs: [get, list, watch, create, patch, delete]
- apiGroups: [""]
  resources: [services]
  verbs: [get, create, delete]
- apiGroups: [""]
  resources: [events]
  verbs: [create]
{{- if or .Values.gangSchedulerName $kinds.trainjob }}
- apiGroups: [scheduling.volcano.sh, scheduling.x-k8s.io]
  resources: [podgroups]
  verbs: [get, create, patch, delete]
{{- end }}
{{- if or $kinds.mpijob $kinds.trainjob }}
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
{{- end }}
{{- if $kinds.trainjob }}
- apiGroups: [jobset.x-k8s.io]
  resources: [jobsets]
  verbs: [get, delete]
- apiGroups: [trainer.kubeflow.org]
  resources: [trainingruntimes]
  verbs: [get, list]
- apiGroups: [""]
  resources: [persistentvolumeclaims]
  verbs: [get, create]
{{- end }}
{{- if .Values.mpiV1.enabled }}
- apiGroups: [""]
  resources: [serviceaccounts]
  verbs: [get, create, patch]
- apiGroups: [rbac.authorization.k8s.io]
  resources: [roles, rolebindings]
  verbs: [get, create, patch]
- apiGroups: [""]
  resources: [pods/exec]
  verbs: [get, create]
{{- end }}
{{- end }}

{{- /* A Role in .namespace, or a ClusterRole, and its binding to the operator's account. */}}
{{- define "muster.grant" }}
{{- $kind := empty .namespace | ternary "ClusterRole" "Role" }}
{{- range $suffix := list "" "Binding" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}{{ $suffix }}
metadata:
  name: {{ $.name }}
  {{- with $.namespace }}
  namespace: {{ . }}
  {{- end }}
  labels:
    {{- include "muster.labels" $.chart | nindent 4 }}
{{- if $suffix }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: {{ $kind }}
  name: {{ $.name }}
subjects:
  - kind: ServiceAccount
    name: {{ $.chart.Release.Name }}
    namespace: {{ $.chart.Release.Namespace }}
{{- else }}
rules:
  {{- trim $.rules | nindent 2 }}
{{- end }}
{{- end }}
{{- end }}

{{- define "muster.leaseRules" }}
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  verbs: [create]
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  resourceNames: [{{ .Release.Name }}]
  verbs: [get, update]
{{- end }}

{{- define "muster.clusterRules" }}
- apiGroups: [""]
  resources: [nodes]
  verbs: [get, list, watch]
- apiGroups: [trainer.kubeflow.org]
  resources: [clustertrainingruntimes]
  verbs: [get, list]
{{- end -}}

apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ .Release.Name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "muster.labels" . | nindent 4 }}
{{- include "muster.grant" (dict "chart" . "name" (print .Release.Name "-lease") "namespace" .Release.Namespace "rules" (include "muster.leaseRules" .)) }}
{{- include "muster.grant" (dict "chart" . "name" (print .Release.Name "-jobs") "namespace" $namespace "rules" (include "muster.jobRules" .)) }}
{{- if or (empty $namespace) .Values.rbac.readClusterObjects }}
{{- include "muster.grant" (dict "chart" . "name" (print $clusterName "-cluster") "rules" (include "muster.clusterRules" .)) }}
{{- end }}

{{- if and (empty $namespace) .Values.rbac.aggregateToUserRoles }}
{{- range $role, $verbs := dict "edit" "create, update, patch, delete, deletecollection" "view" "get, list, watch" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $clusterName }}-{{ $role }}
  labels:
    {{- include "muster.labels" $ | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-{{ $role }}: "true"
    rbac.authorization.kubeflow.org/aggregate-to-kubeflow-{{ $role }}: "true"
rules:
  {{- range $name, $kind := $kinds }}
  - apiGroups: [{{ $kind.group }}]
    resources: [{{ $name }}s{{ if eq $name "trainjob" }}, trainingruntimes{{ end }}]
    verbs: [{{ $verbs }}]
  {{- end }}
{{- end }}
{{- end }}
