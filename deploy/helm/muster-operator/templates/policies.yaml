{{- /* Each expression is a list of problems, so that one refusal names them all. */}}

{{- define "muster.replicaProblems" }}
{{- $path := print "spec." .specs }}
- name: specs
  expression: object.?spec.?{{ .specs }}.orValue({})
- name: counts
  expression: >-
    variables.specs.map(t, {'type': dyn(t), 'count': dyn(variables.specs[t].?replicas.orValue(1))})
- name: roleProblems
  expression: >-
    (variables.counts.exists(r, r.count != 0) ? [] :
      ['{{ $path }}: Required value: describe at least one replica of {{ join ", " .types }}'])
    + variables.specs.filter(t, !(t{{ if .anyCase }}.lowerAscii() in {{ toJson .types | lower }}{{ else }} in {{ toJson .types }}{{ end }})).map(t,
      '{{ $path }}.' + t + ': Unsupported value: the replica types are {{ join ", " .types }}')
    + variables.counts.filter(r, r.count < 0).map(r,
      '{{ $path }}.' + r.type + '.replicas: Invalid value: must not be negative')
    {{- range .required }}
    + ('{{ . }}' in variables.specs ? [] : ['{{ $path }}.{{ . }}: Required value: must be present'])
    {{- end }}
    {{- range .single }}
    + variables.counts.filter(r, r.type == '{{ . }}' && (r.count == 0 || r.count > 1)).map(r,
      '{{ $path }}.{{ . }}.replicas: Invalid value: must be 1')
    {{- end }}
    {{- range .nonEmpty }}
    + variables.counts.filter(r, r.type == '{{ . }}' && r.count == 0).map(r,
      '{{ $path }}.{{ . }}.replicas: Invalid value: must be at least 1')
    {{- end }}
    + variables.specs.filter(t, !(variables.specs[t].?restartPolicy.orValue('') in ['', 'Always', 'OnFailure', 'Never', 'ExitCode'])).map(t,
      '{{ $path }}.' + t + '.restartPolicy: Unsupported value: use Always, OnFailure, Never or ExitCode')
- name: podProblems
  expression: >-
    variables.specs.filter(t, !variables.specs[t].?template.?spec.?containers.orValue([]).exists(c,
      {{ with .container }}c.?name.orValue('') == '{{ . }}'{{ else }}true{{ end }})).map(t,
      '{{ $path }}.' + t + '.template.spec.containers: Required value: must have a container{{ with .container }} named {{ . }}{{ end }}')
    + variables.specs.filter(t, variables.specs[t].?template.?spec.?containers.orValue([]).exists(c, c.?image.orValue('') == '')).map(t,
      '{{ $path }}.' + t + '.template.spec.containers: Required value: every container needs an image')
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
{{- end }}

{{- define "muster.trainJobProblems" }}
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
{{- end }}

{{- if .Values.admissionPolicies }}
{{- range $name, $kind := include "muster.kinds" . | fromYaml }}
{{- $policy := print (include "muster.clusterName" $) "-" $name }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $policy }}
  labels:
    {{- include "muster.labels" $ | nindent 4 }}
spec:
  # The operator validates every job, too.
  failurePolicy: Ignore
  matchConstraints:
    resourceRules:
      - apiGroups: [{{ $kind.group }}]
        apiVersions: ["*"]
        resources: [{{ $name }}s]
        operations: [CREATE, UPDATE]
  matchConditions:
    # An invalid job that is older than the policy can still be labelled and finalized.
    - name: spec-is-new
      expression: oldObject == null || object.?spec != oldObject.?spec
  variables:
    {{- include (hasKey $kind "specs" | ternary "muster.replicaProblems" "muster.trainJobProblems") $kind | trim | nindent 4 }}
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
  name: {{ $policy }}
  labels:
    {{- include "muster.labels" $ | nindent 4 }}
spec:
  policyName: {{ $policy }}
  validationActions: [Deny]
  {{- with $.Values.watchNamespace }}
  matchResources:
    namespaceSelector:
      matchLabels:
        kubernetes.io/metadata.name: {{ . }}
  {{- end }}
{{- end }}
{{- end }}
