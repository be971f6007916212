{{- /* The leader fills these Secrets. They have no data here, so an upgrade leaves theirs alone. */}}
{{- range $role := list "agent" "member" }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "muster.metadata" (list $ (print "join-" $role)) | nindent 2 }}
  {{- if eq $role "member" }}
  annotations:
    # Its token shows that a cluster exists, so it must last as long as the members' claims.
    helm.sh/resource-policy: keep
  {{- end }}
{{- end }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "muster.metadata" (list . "member") | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "muster.metadata" (list . "member") | nindent 2 }}
rules:
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ .Release.Name }}-join-agent, {{ .Release.Name }}-join-member]
    verbs: [get, patch]
  # For the label of the leader.
  - apiGroups: [""]
    resources: [pods]
    resourceNames:
      {{- range until (int .Values.members.replicas) }}
      - {{ $.Release.Name }}-member-{{ . }}
      {{- end }}
    verbs: [patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "muster.metadata" (list . "member") | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ .Release.Name }}-member
subjects:
  - kind: ServiceAccount
    name: {{ .Release.Name }}-member
    namespace: {{ .Release.Namespace }}
