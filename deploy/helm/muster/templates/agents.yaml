{{- range $name, $own := .Values.pools }}
{{- if eq $name "member" }}
{{- fail "pools.member: the members' StatefulSet has this name; choose another" }}
{{- end }}
{{- $pool := deepCopy $.Values.agents }}
{{- range $field, $value := $own }}
{{- $_ := set $pool $field $value }}
{{- end }}
{{- $labels := printf "%s\napp.kubernetes.io/component: agent\npool: %q" (include "muster.selector" $) $name }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "muster.metadata" (list $ $name) | nindent 2 }}
spec:
  replicas: {{ $pool.replicas }}
  # Agents announce their addresses, so this Service need not exist.
  serviceName: {{ $.Release.Name }}-{{ $name }}
  podManagementPolicy: Parallel
  updateStrategy:
    type: {{ $pool.updateStrategy }}
  selector:
    matchLabels:
      {{- $labels | nindent 6 }}
  template:
    metadata:
      labels:
        {{- $labels | nindent 8 }}
      {{- with $pool.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      # Jobs run in this pod.
      automountServiceAccountToken: false
      enableServiceLinks: false
      # The pod's first process then reaps orphans.
      shareProcessNamespace: true
      {{- if not $pool.isolateUsers }}
      securityContext:
        {{- include "muster.unprivilegedPod" $ | nindent 8 }}
      {{- end }}
      {{- include "muster.fields" (list $.Values "imagePullSecrets") | indent 6 }}
      {{- include "muster.fields" (list $pool "priorityClassName" "runtimeClassName" "nodeSelector" "tolerations" "affinity") | indent 6 }}
      initContainers:
        - name: install
          image: {{ include "muster.image" $ | quote }}
          imagePullPolicy: {{ $.Values.image.pullPolicy }}
          args: [copy-self, /opt/muster/muster]
          resources:
            limits: {{ pick $pool.resources "cpu" "memory" | toJson }}
          securityContext:
            {{- include "muster.unprivilegedContainer" $ | nindent 12 }}
          volumeMounts:
            - name: program
              mountPath: /opt/muster
      containers:
        - name: agent
          image: {{ $pool.image | quote }}
          command:
            - sh
            - -c
            - |
              {{- $.Files.Get "start-agent.sh" | trim | nindent 14 }}
            - start-agent
          args:
            - --server=https://{{ $.Release.Name }}-member.{{ include "muster.domain" $ }}:7450
            - --address=$(POD_IP)
            - --witness-port=7452
            - --capacity={{ include "muster.capacity" $pool }}
            {{- if $pool.isolateUsers }}
            - --isolate-users
            - --join-token-file=/etc/muster/join/token
            {{- else }}
            - --join-token-file=/tmp/join-token
            {{- end }}
            {{- if $pool.sharedClaim }}
            - --claims-dir=/var/lib/muster-claims
            {{- end }}
            {{- range $pool.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - name: MUSTER_DATA_DIR
              value: /var/lib/muster/data
            {{- if not $pool.isolateUsers }}
            - name: HOME
              value: /var/lib/muster/home
            # Some libraries need a name, and the image has none for this user.
            - name: USER
              value: muster
            # The pod's account is nobody's own, so the pool serves all users.
            - name: MUSTER_ALLOW_OTHER_USERS
              value: "true"
            {{- end }}
            {{- if not (include "muster.hasGpus" (list $pool "nvidia.com")) }}
            # CUDA images ask for all GPUs of the machine with this variable.
            - name: NVIDIA_VISIBLE_DEVICES
              value: void
            {{- end }}
            - name: POD_IP
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
            - name: POD_MILLICORES
              valueFrom:
                resourceFieldRef:
                  resource: limits.cpu
                  divisor: 1m
            - name: POD_MEMORY
              valueFrom:
                resourceFieldRef:
                  resource: limits.memory
            {{- range $pool.env }}
            - {{ toJson . }}
            {{- end }}
          {{- include "muster.fields" (list $pool "envFrom") | indent 10 }}
          resources:
            requests: {{ toJson $pool.resources }}
            limits: {{ toJson $pool.resources }}
          # The agent opens this port once it has a certificate.
          readinessProbe:
            tcpSocket:
              port: 7452
            periodSeconds: 5
          securityContext:
            {{- if $pool.isolateUsers }}
            # A privileged container would see all GPUs and control groups of the machine.
            runAsUser: 0
            runAsGroup: 0
            capabilities:
              drop: [ALL]
              add: [CHOWN, DAC_OVERRIDE, FOWNER, FSETID, IPC_LOCK, KILL, MKNOD, NET_BIND_SERVICE,
                SETFCAP, SETGID, SETPCAP, SETUID, SYS_ADMIN, SYS_CHROOT, SYS_PTRACE]
            seccompProfile:
              type: Unconfined
            appArmorProfile:
              type: Unconfined
            {{- else }}
            {{- include "muster.unprivilegedContainer" $ | nindent 12 }}
            {{- end }}
          volumeMounts:
            - name: data
              mountPath: /var/lib/muster
            - name: program
              mountPath: /opt/muster
              readOnly: true
            - name: join
              mountPath: /etc/muster/join
              readOnly: true
            - name: shared-memory
              mountPath: /dev/shm
            {{- if $pool.sharedClaim }}
            - name: claims
              mountPath: /var/lib/muster-claims
            {{- end }}
            {{- range $pool.volumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - name: program
          emptyDir: {}
        # The pod does not start until the leader has added this key.
        - name: join
          secret:
            secretName: {{ $.Release.Name }}-join-agent
            defaultMode: 0400
            items:
              - key: token
                path: token
        - name: shared-memory
          emptyDir:
            medium: Memory
        {{- with $pool.sharedClaim }}
        - name: claims
          persistentVolumeClaim:
            claimName: {{ . }}
        {{- end }}
        {{- range $pool.volumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    {{- include "muster.claimTemplate" $pool | nindent 4 }}
{{- end }}
