{{- define "muster.selector" -}}
app.kubernetes.io/name: muster-operator
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "muster.labels" -}}
{{ include "muster.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
{{- end }}

{{/* The name of cluster-scoped objects, which releases for different namespaces must not share. */}}
{{- define "muster.clusterName" -}}
{{ list .Release.Name .Values.watchNamespace | compact | join "-" }}
{{- end }}

{{- define "muster.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{/* The entries of kinds.yaml that are enabled. */}}
{{- define "muster.kinds" -}}
{{- range $name, $kind := .Files.Get "kinds.yaml" | fromYaml }}
{{- if or (empty $.Values.kinds) (has $name $.Values.kinds) }}
{{ $name }}: {{ toJson $kind }}
{{- end }}
{{- end }}
{{- end }}
