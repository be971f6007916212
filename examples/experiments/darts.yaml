# One trial learns the weights of a network together with the best operation for each of its layers.
apiVersion: kubeflow.org/v1beta1
kind: Experiment
metadata:
  name: darts
spec:
  objective: {type: maximize, objectiveMetricName: Best-Genotype}
  metricsCollectorSpec:
    collector: {kind: StdOut}
    source:
      filter:
        metricsFormat: ['([\w-]+)=(Genotype.*)']
  algorithm:
    algorithmName: darts
    algorithmSettings:
      - {name: num_epochs, value: "20"}
      - {name: alpha_lr, value: "0.05"}
  parallelTrialCount: 1
  maxTrialCount: 1
  nasConfig:
    graphConfig: {numLayers: 2}
    operations:
      - operationType: convolution
        parameters:
          - {name: filter_size, parameterType: categorical, feasibleSpace: {list: ["1", "3"]}}
      - operationType: avg_pooling
        parameters:
          - {name: filter_size, parameterType: categorical, feasibleSpace: {list: ["3"]}}
      - operationType: skip_connection
  trialTemplate:
    primaryContainerName: train
    trialParameters:
      - {name: settings, reference: algorithm-settings}
      - {name: space, reference: search-space}
      - {name: layers, reference: num-layers}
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
                  - --algorithm-settings="${trialParameters.settings}"
                  - --search-space="${trialParameters.space}"
                  - --num-layers="${trialParameters.layers}"
