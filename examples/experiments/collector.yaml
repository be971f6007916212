# A container of your own turns the predictions of each trial into a metric.
apiVersion: kubeflow.org/v1beta1
kind: Experiment
metadata:
  name: collected
spec:
  objective: {type: maximize, objectiveMetricName: accuracy}
  algorithm: {algorithmName: random}
  parallelTrialCount: 2
  maxTrialCount: 2
  metricsCollectorSpec:
    source:
      fileSystemPath: {kind: File, path: /results/predictions.txt}
    collector:
      kind: Custom
      customCollector:
        name: score
        image: python:3
        command: [python, collector.py, /results/predictions.txt]
  parameters:
    - name: lr
      parameterType: double
      feasibleSpace: {min: "0.01", max: "1", distribution: logUniform}
  trialTemplate:
    primaryContainerName: train
    trialParameters:
      - {name: lr, reference: lr}
    trialSpec:
      apiVersion: batch/v1
      kind: Job
      spec:
        backoffLimit: 0
        template:
          metadata:
            annotations: {muster.dev/packages: "numpy, kubeflow-katib"}
          spec:
            restartPolicy: Never
            containers:
              - name: train
                image: python:3
                command:
                  - python
                  - regression.py
                  - --lr=${trialParameters.lr}
                  - --predictions=/results/predictions.txt
