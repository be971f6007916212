{{- $members := .Values.members }}
{{- $hasOidcFiles := or .Values.oidc.clientSecretName .Values.oidc.caConfigMapName }}
{{- $domain := include "muster.domain" . }}
{{- if gt (len .Release.Name) 30 }}
{{- fail "the release's name is part of the pods' labels; choose one of at most 30 characters" }}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "muster.metadata" (list . "member") | nindent 2 }}
spec:
  replicas: {{ $members.replicas }}
  serviceName: {{ .Release.Name }}-member
  # A member is ready once it knows a leader, so a majority must be able to start together.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels:
      {{- include "muster.memberSelector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "muster.memberSelector" . | nindent 8 }}
      annotations:
        {{- $scrape := dict "prometheus.io/scrape" "true" "prometheus.io/port" "7451" "prometheus.io/scheme" "https" }}
        {{- merge (dict) $members.podAnnotations $scrape | toYaml | nindent 8 }}
    spec:
      serviceAccountName: {{ .Release.Name }}-member
      enableServiceLinks: false
      securityContext:
        {{- include "muster.unprivilegedPod" . | nindent 8 }}
      {{- include "muster.fields" (list .Values "imagePullSecrets") | indent 6 }}
      {{- include "muster.fields" (list $members "priorityClassName" "nodeSelector" "tolerations" "affinity") | indent 6 }}
      {{- if not $members.affinity }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "muster.memberSelector" . | nindent 20 }}
      {{- end }}
      containers:
        - name: member
          image: {{ include "muster.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - coordinator
            - --listen=0.0.0.0:7450
            - --http-listen=0.0.0.0:7451
            - --gateway-listen=0.0.0.0:7447
            - --gateway-url={{ .Values.gateway.url | default (printf "https://%s-gateway.%s:7447" .Release.Name $domain) }}
            - --advertise=$(POD_NAME).{{ .Release.Name }}-member.{{ $domain }}:7450
            - --join={{ .Release.Name }}-api.{{ $domain }}:7450
            - --join-secrets={{ .Release.Name }}-join
            {{- with .Values.publicUrl }}
            - --public-url={{ . }}
            {{- end }}
            {{- if .Values.publicGrpcUrl }}
            - --public-grpc-url={{ .Values.publicGrpcUrl }}
            {{- else if .Values.publicUrl }}
            - --public-grpc-url={{ regexReplaceAll "(:[0-9]+)?/?$" .Values.publicUrl "" }}:7450
            {{- end }}
            {{- range $index, $_ := .Values.tlsSecrets }}
            - --tls-cert=/etc/muster/tls/{{ $index }}/tls.crt
            - --tls-key=/etc/muster/tls/{{ $index }}/tls.key
            {{- end }}
            {{- with include "muster.oidcFlags" . }}
            {{- trim . | nindent 12 }}
            {{- end }}
            {{- range $members.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - name: MUSTER_DATA_DIR
              value: /var/lib/muster/data
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            {{- range $members.env }}
            - {{ toJson . }}
            {{- end }}
          {{- include "muster.fields" (list $members "envFrom" "resources") | indent 10 }}
          ports:
            - name: grpc
              containerPort: 7450
            - name: https
              containerPort: 7451
            - name: gateway
              containerPort: 7447
          readinessProbe:
            httpGet:
              path: /readyz
              port: https
              scheme: HTTPS
            periodSeconds: 2
            timeoutSeconds: 5
          securityContext:
            {{- include "muster.unprivilegedContainer" . | nindent 12 }}
            readOnlyRootFilesystem: true
          volumeMounts:
            - name: data
              mountPath: /var/lib/muster
            - name: tmp
              mountPath: /tmp
            {{- range $index, $_ := .Values.tlsSecrets }}
            - name: tls-{{ $index }}
              mountPath: /etc/muster/tls/{{ $index }}
              readOnly: true
            {{- end }}
            {{- if $hasOidcFiles }}
            - name: oidc
              mountPath: /etc/muster/oidc
              readOnly: true
            {{- end }}
            {{- range $members.volumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - name: tmp
          emptyDir: {}
        {{- range $index, $secret := .Values.tlsSecrets }}
        - name: tls-{{ $index }}
          secret:
            secretName: {{ quote $secret }}
            defaultMode: 0440
        {{- end }}
        {{- if $hasOidcFiles }}
        {{- include "muster.oidcVolume" .Values.oidc | trim | nindent 8 }}
        {{- end }}
        {{- range $members.volumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    {{- include "muster.claimTemplate" $members | nindent 4 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "muster.metadata" (list . "member") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "muster.memberSelector" . | nindent 6 }}
