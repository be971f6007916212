{{- define "muster.selector" -}}
app.kubernetes.io/name: muster
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "muster.memberSelector" -}}
{{ include "muster.selector" . }}
app.kubernetes.io/component: member
{{- end }}

{{/* The metadata of the object RELEASE-SUFFIX. The arguments are the chart and the suffix. */}}
{{- define "muster.metadata" -}}
{{- $chart := first . -}}
name: {{ $chart.Release.Name }}-{{ last . }}
namespace: {{ $chart.Release.Namespace }}
labels:
  {{- include "muster.selector" $chart | nindent 2 }}
  app.kubernetes.io/version: {{ $chart.Chart.AppVersion | quote }}
{{- end }}

{{- define "muster.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "muster.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{/* The values that are not empty. The arguments are a map and the names of its fields. */}}
{{- define "muster.fields" }}
{{- $values := first . }}
{{- range $field := rest . }}
{{- with get $values $field }}
{{ $field }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{- define "muster.unprivilegedPod" -}}
runAsNonRoot: true
runAsUser: 65532
runAsGroup: 65532
fsGroup: 65532
# Otherwise each start would make the keys on the volume readable for the group.
fsGroupChangePolicy: OnRootMismatch
seccompProfile:
  type: RuntimeDefault
{{- end }}

{{- define "muster.unprivilegedContainer" -}}
allowPrivilegeEscalation: false
capabilities:
  drop: [ALL]
{{- end }}

{{/* The volume of a member or an agent. The argument is `members` or a pool. */}}
{{- define "muster.claimTemplate" -}}
- apiVersion: v1
  kind: PersistentVolumeClaim
  metadata:
    name: data
  spec:
    accessModes: [ReadWriteOnce]
    {{- include "muster.fields" (list . "storageClassName") | indent 4 }}
    resources:
      requests:
        storage: {{ .storage }}
{{- end }}

{{/* The agent's --capacity. The argument is a pool. */}}
{{- define "muster.capacity" }}
{{- /* These would be detected from the machine, although the pod has none. */}}
{{- $amounts := dict "hugepages-2Mi" 0 "hugepages-1Gi" 0 "vpc.amazonaws.com/efa" 0 }}
{{- $_ := set $amounts "ephemeral-storage" .storage }}
{{- if not (include "muster.hasGpus" .) }}
{{- $_ := set $amounts "nvidia.com/gpu" 0 }}
{{- $_ := set $amounts "amd.com/gpu" 0 }}
{{- end }}
{{- /* The container can open only its own GPUs, so the agent finds them and their health. */}}
{{- range $name, $amount := omit .resources "cpu" "memory" "ephemeral-storage" }}
{{- if not (regexMatch "^(nvidia|amd)\\.com/" $name) }}
{{- $_ := set $amounts $name $amount }}
{{- end }}
{{- end -}}
cpu=$(POD_MILLICORES)m,memory=$(POD_MEMORY)
{{- range $name, $amount := $amounts }},{{ $name }}={{ $amount }}{{ end }}
{{- end }}

{{/* Not empty if the pool has GPUs. */}}
{{- define "muster.hasGpus" }}
{{- range $name, $amount := .resources }}
{{- if and (regexMatch "^(nvidia|amd)\\.com/" $name) (int $amount) }}true{{ end }}
{{- end }}
{{- end }}
