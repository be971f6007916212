# An uploaded pipeline whose step writes a matrix and a ROC curve, two reports, and a model folder.
apiVersion: pipelines.kubeflow.org/v2beta1
kind: Pipeline
metadata: {name: report}
spec: {displayName: Weekly report}
---
apiVersion: pipelines.kubeflow.org/v2beta1
kind: PipelineVersion
metadata: {name: report-1}
spec:
  pipelineName: report
  pipelineSpec:
    pipelineInfo: {name: report}
    schemaVersion: 2.1.0
    root:
      inputDefinitions:
        parameters:
          epochs: {parameterType: NUMBER_INTEGER, defaultValue: 3, isOptional: true}
          note: {parameterType: STRING, defaultValue: unchanged, isOptional: true}
      dag:
        tasks:
          evaluate:
            taskInfo: {name: Final evaluation}
            componentRef: {name: evaluate}
            inputs: {parameters: {epochs: {componentInputParameter: epochs}}}
    components:
      evaluate:
        executorLabel: evaluate
        inputDefinitions: {parameters: {epochs: {parameterType: NUMBER_INTEGER}}}
        outputDefinitions:
          artifacts:
            curves: {artifactType: {schemaTitle: system.ClassificationMetrics}}
            model: {artifactType: {schemaTitle: system.Model}}
            page: {artifactType: {schemaTitle: system.HTML}}
            summary: {artifactType: {schemaTitle: system.Markdown}}
    deploymentSpec:
      executors:
        evaluate:
          container:
            image: busybox
            command:
            - sh
            - -ec
            - |
              mkdir -p "$1"
              echo weights > "$1/layer"
              printf '# Results\n<img src=x> after %s epochs\n' "$0" > "$2"
              echo '<script>
                let session;
                try { session = localStorage.session } catch { session = "no session" }
                parent.postMessage(origin + ", " + session, "*")
              </script>' > "$3"
              echo '{"artifacts": {"curves": {"artifacts": [{"metadata": {
                "confusionMatrix": {
                  "annotationSpecs": [{"displayName": "cat"}, {"displayName": "dog"}],
                  "rows": [{"row": [9, 1]}, {"row": [2, 8]}]
                },
                "confidenceMetrics": [
                  {"falsePositiveRate": 0, "recall": 0.5}, {"falsePositiveRate": 1, "recall": 1}
                ]
              } } ] } } }' > "$4"
            args:
            - "{{$.inputs.parameters['epochs']}}"
            - "{{$.outputs.artifacts['model'].path}}"
            - "{{$.outputs.artifacts['summary'].path}}"
            - "{{$.outputs.artifacts['page'].path}}"
            - "{{$.outputs.output_file}}"
