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
{{- range $vendor := list "nvidia.com" "amd.com" }}
{{- if not (include "muster.hasGpus" (list $ $vendor)) }}
{{- $_ := set $amounts (print $vendor "/gpu") 0 }}
{{- end }}
{{- end }}
{{- /* The container can open only its own GPUs, so the agent finds them and their health. */}}
{{- range $name, $amount := omit .resources "cpu" "memory" "ephemeral-storage" }}
{{- if not (include "muster.isGpu" $name) }}
{{- $_ := set $amounts $name $amount }}
{{- end }}
{{- end -}}
cpu=$(POD_MILLICORES)m,memory=$(POD_MEMORY)
{{- range $name, $amount := $amounts }},{{ $name }}={{ $amount }}{{ end }}
{{- end }}

{{/* Not empty if the resource is a GPU. Network adapters have names such as nvidia.com/hostdev. */}}
{{- define "muster.isGpu" }}
{{- if regexMatch "^(nvidia\\.com/(gpu|gpu\\.shared|mig-.+)|amd\\.com/(gpu|.px_nps.))$" . }}true{{ end }}
{{- end }}

{{/* Not empty if a pool has GPUs of a vendor. The arguments are the pool and the vendor's domain. */}}
{{- define "muster.hasGpus" }}
{{- range $name, $amount := (first .).resources }}
{{- if and (hasPrefix (last $) $name) (include "muster.isGpu" $name) (int $amount) }}true{{ end }}
{{- end }}
{{- end }}
