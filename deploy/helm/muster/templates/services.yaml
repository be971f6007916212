apiVersion: v1
kind: Service
metadata:
  {{- include "muster.metadata" (list . "member") | nindent 2 }}
spec:
  clusterIP: None
  # Members must find each other before they can be ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "muster.memberSelector" . | nindent 4 }}
  ports:
    - name: grpc
      port: 7450
---
apiVersion: v1
kind: Service
metadata:
  {{- include "muster.metadata" (list . "api") | nindent 2 }}
  {{- include "muster.fields" (list .Values.api "annotations") | indent 2 }}
spec:
  type: {{ .Values.api.type }}
  selector:
    {{- include "muster.memberSelector" . | nindent 4 }}
    # A follower would redirect clients to a name that resolves only in the cluster.
    raft-role: leader
  ports:
    - name: grpc
      port: 7450
    - name: https
      port: 7451
---
apiVersion: v1
kind: Service
metadata:
  {{- include "muster.metadata" (list . "gateway") | nindent 2 }}
  {{- include "muster.fields" (list .Values.gateway "annotations") | indent 2 }}
spec:
  type: {{ .Values.gateway.type }}
  selector:
    {{- include "muster.memberSelector" . | nindent 4 }}
  ports:
    - name: https
      port: 7447
{{- if .Values.networkPolicy }}
---
# Ranks talk to each other without authentication.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "muster.metadata" (list . "agents") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "muster.selector" . | nindent 6 }}
      app.kubernetes.io/component: agent
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              {{- include "muster.selector" . | nindent 14 }}
{{- end }}
