# A pipeline that sets every field that has an effect.
schemaVersion: 2.1.0
pipelineInfo: {name: every-field}
defaultPipelineRoot: /artifacts
root:
  inputDefinitions:
    parameters:
      word: {parameterType: STRING, defaultValue: a, literals: [a, a1]}
      items: {parameterType: LIST, defaultValue: [{k: 1}, {k: 2}]}
      labels: {parameterType: STRUCT, defaultValue: {key: pool}}
  dag:
    tasks:
      make:
        taskInfo: {name: Make}
        componentRef: {name: make}
        cachingOptions: {enableCache: true, cacheKey: own}
        inputs:
          parameters:
            text: {runtimeValue: {constant: 1}}
            old: {runtimeValue: {constantValue: {intValue: "2"}}}
            named: {runtimeValue: {runtimeParameter: word}}
      import:
        componentRef: {name: import}
      each-value:
        componentRef: {name: each-value}
        inputs: {parameters: {list: {componentInputParameter: items}}}
        parameterIterator: {items: {inputParameter: list}, itemInput: item}
        iteratorPolicy: {parallelismLimit: 1}
      each-constant:
        componentRef: {name: use}
        parameterIterator: {items: {raw: "[1]"}, itemInput: value}
      each-artifact:
        componentRef: {name: each-artifact}
        inputs:
          artifacts: {list: {taskOutputArtifact: {producerTask: make, outputArtifactKey: model}}}
        artifactIterator: {items: {inputArtifact: list}, itemInput: item}
      fail:
        componentRef: {name: fail}
        dependentTasks: [make]
        retryPolicy:
          {maxRetryCount: 3, backoffDuration: 1s, backoffFactor: 3, backoffMaxDuration: 5s}
      not-retried:
        componentRef: {name: fail}
        retryPolicy: {maxRetryCount: 1, policy: POLICY_ON_ERROR}
      exit:
        componentRef: {name: use}
        triggerPolicy: {strategy: ALL_UPSTREAM_TASKS_COMPLETED}
        inputs: {parameters: {value: {taskFinalStatus: {producerTask: fail}}}}
      incomplete:
        componentRef: {name: needs-data}
      never:
        componentRef: {name: use}
        triggerPolicy: {condition: 1 == 2}
      configured:
        componentRef: {name: configured}
        inputs:
          parameters:
            value: {taskOutputParameter: {producerTask: make, outputParameterKey: number}}
components:
  make:
    executorLabel: make
    inputDefinitions:
      parameters: {text: {parameterType: STRING}, old: {type: INT}}
    outputDefinitions:
      parameters: {number: {parameterType: STRING}, old: {type: STRING}}
      artifacts:
        model: {artifactType: {schemaTitle: system.Model}, metadata: {framework: torch}}
        parts: {isArtifactList: true}
  import:
    executorLabel: import
    outputDefinitions: {artifacts: {artifact: {}}}
  use:
    executorLabel: use
    inputDefinitions:
      parameters: {value: {isOptional: true}}
      artifacts: {data: {isOptional: true}}
  fail:
    executorLabel: fail
    taskConfigPassthroughs: [{field: RESOURCES, applyToTask: true}]
    inputDefinitions: {parameters: {config: {parameterType: TASK_CONFIG}}}
  needs-data:
    executorLabel: use
    inputDefinitions: {artifacts: {data: {}}}
  configured:
    executorLabel: configured
  each-value:
    outputDefinitions: {parameters: {one: {}, either: {}}, artifacts: {models: {}}}
    dag:
      tasks:
        make:
          componentRef: {name: make}
          inputs:
            parameters:
              text:
                componentInputParameter: item
                parameterExpressionSelector: parseJson(string_value)["k"]
              old: {runtimeValue: {constant: 1}}
      outputs:
        parameters:
          one: {valueFromParameter: {producerSubtask: make, outputParameterKey: number}}
          either:
            valueFromOneof: {parameterSelectors: [{producerSubtask: make, outputParameterKey: old}]}
        artifacts:
          models: {artifactSelectors: [{producerSubtask: make, outputArtifactKey: model}]}
  each-artifact:
    dag:
      tasks:
        use:
          componentRef: {name: use}
          inputs: {artifacts: {data: {componentInputArtifact: item}}}
deploymentSpec:
  executors:
    make:
      container:
        image: python
        command: [echo]
        args: ["{{$}}"]
        env: [{name: A, value: b}]
        resources:
          resourceCpuLimit: "2"
          resourceCpuRequest: "1"
          resourceMemoryLimit: 2G
          resourceMemoryRequest: 1G
          accelerator: {resourceType: amd.com/gpu, resourceCount: "1"}
    fail:
      container:
        image: fail
        resources:
          cpuLimit: 2
          cpuRequest: 1
          memoryLimit: 2
          memoryRequest: 1
          accelerator: {type: NVIDIA_L4, count: 1}
    use: {container: {image: python}}
    configured: {container: {image: python, args: ["{{$.workspace_path}}"]}}
    import:
      importer:
        artifactUri: {constant: /data}
        typeSchema: {schemaTitle: system.Dataset}
        metadata: {rows: 3}
        reimport: true
---
platforms:
  kubernetes:
    pipelineConfig: {activeDeadlineSeconds: 60, workspace: {kubernetes: {}}}
    deploymentSpec:
      executors:
        configured:
          activeDeadlineSeconds: 5
          imagePullPolicy: Always
          imagePullSecret:
            - {secretName: a}
            - {secretNameParameter: &word {componentInputParameter: word}}
          podMetadata: {labels: {a: b}, annotations: {c: d}}
          securityContext: {runAsUser: 1, runAsGroup: 2, runAsNonRoot: true}
          secretAsVolume:
            - {secretName: a, mountPath: /a, optional: true}
            - {secretNameParameter: *word, mountPath: /b}
          secretAsEnv:
            - {secretName: a, optional: true, keyToEnv: [{secretKey: a, envVar: A}]}
            - {secretNameParameter: *word, keyToEnv: [{secretKey: b, envVar: B}]}
          configMapAsVolume:
            - {configMapName: a, mountPath: /c, optional: true}
            - {configMapNameParameter: *word, mountPath: /d}
          configMapAsEnv:
            - {configMapName: a, optional: true, keyToEnv: [{configMapKey: a, envVar: C}]}
            - {configMapNameParameter: *word, keyToEnv: [{configMapKey: b, envVar: D}]}
          fieldPathAsEnv: [{name: E, fieldPath: metadata.name}]
          pvcMount:
            - {constant: a, mountPath: /e, subPath: part}
            - {componentInputParameter: word, mountPath: /f}
            - {taskOutputParameter: {producerTask: make, outputParameterKey: number}, mountPath: /g}
            - {pvcNameParameter: *word, mountPath: /h}
          emptyDirMounts: [{volumeName: scratch, mountPath: /i, medium: Memory, sizeLimit: 1Gi}]
          genericEphemeralVolume: [{volumeName: disk, mountPath: /j}]
          enabledSharedMemory: {volumeName: shm, size: 1Gi}
          nodeSelector: {labels: {pool: a}}
          tolerations:
            - {key: a, operator: Equal, value: b, effect: NoExecute, tolerationSeconds: 5}
            - {tolerationJson: &labels {componentInputParameter: labels}}
          nodeAffinity:
            - matchExpressions: [{key: a, operator: In, values: [b]}]
              matchFields: [{key: metadata.name, operator: In, values: [c]}]
              weight: 1
            - {nodeAffinityJson: *labels}
          initContainers:
            - name: prepare
              image: busybox
              command: [touch]
              args: [/i/ready]
              env: [{name: A, value: b}]
              volumeMounts: [{volumeName: scratch, mountPath: /i}]
              restartPolicy: Always
              resources: {requests: {cpu: "1"}, limits: {cpu: "1"}}
        use:
          nodeSelector: {nodeSelectorJson: *labels}
