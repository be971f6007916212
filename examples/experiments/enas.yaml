# A controller proposes networks, and learns from the accuracy of each.
apiVersion: kubeflow.org/v1beta1
kind: Experiment
metadata:
  name: enas
spec:
  objective: {type: maximize, objectiveMetricName: accuracy}
  algorithm: {algorithmName: enas}
  parallelTrialCount: 2
  maxTrialCount: 4
  nasConfig:
    graphConfig: {numLayers: 2, inputSizes: [8, 8, 1], outputSizes: [2]}
    operations:
      - operationType: convolution
        parameters:
          - {name: filter_size, parameterType: categorical, feasibleSpace: {list: ["1", "3"]}}
      - operationType: avg_pooling
        parameters:
          - {name: filter_size, parameterType: categorical, feasibleSpace: {list: ["3"]}}
  trialTemplate:
    primaryContainerName: train
    trialParameters:
      - {name: architecture, reference: architecture}
      - {name: config, reference: nn_config}
    trialSpec:
      apiVersion: batch/v1
      kind: Job
      spec:
        backoffLimit: 0
        template:
          spec:
            restartPolicy: Never
            containers:
              - name: train
                image: pytorch/pytorch
                command:
                  - python
                  - architecture.py
                  - --architecture="${trialParameters.architecture}"
                  - --nn_config="${trialParameters.config}"
