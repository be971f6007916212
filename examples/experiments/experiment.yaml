# Twenty trials look for the best way to read handwritten digits. `muster search examples/experiments/experiment.yaml`, then
# `muster describe experiment digits` and `muster experiment plot digits`.
apiVersion: kubeflow.org/v1beta1
kind: Experiment
metadata:
  name: digits
spec:
  objective: {type: maximize, objectiveMetricName: accuracy}
  algorithm: {algorithmName: tpe}
  earlyStopping: {algorithmName: medianstop}
  parallelTrialCount: 2
  maxTrialCount: 20
  parameters:
    - name: lr
      parameterType: double
      feasibleSpace: {min: "0.0001", max: "0.1", distribution: logUniform}
    - {name: width, parameterType: int, feasibleSpace: {min: "4", max: "128"}}
    - {name: activation, parameterType: categorical, feasibleSpace: {list: [relu, tanh, logistic]}}
  trialTemplate:
    primaryContainerName: train
    trialParameters:
      - {name: lr, reference: lr}
      - {name: width, reference: width}
      - {name: activation, reference: activation}
    trialSpec:
      apiVersion: batch/v1
      kind: Job
      spec:
        template:
          metadata:
            annotations:
              muster.dev/packages: scikit-learn
          spec:
            restartPolicy: Never
            containers:
              - name: train
                image: python:3
                command: [python, train.py]
                args:
                  - --lr=${trialParameters.lr}
                  - --width=${trialParameters.width}
                  - --activation=${trialParameters.activation}
