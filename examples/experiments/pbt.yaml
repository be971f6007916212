# Five models train in rounds. After each round, the worst continue from the checkpoints of the best.
# `muster cp TRIAL:/checkpoints .` copies the model of the best trial.
apiVersion: kubeflow.org/v1beta1
kind: Experiment
metadata:
  name: population
spec:
  objective: {type: minimize, objectiveMetricName: loss, additionalMetricNames: [steps]}
  algorithm:
    algorithmName: pbt
    algorithmSettings:
      - {name: suggestion_trial_dir, value: /checkpoints}
      - {name: n_population, value: "5"}
      - {name: truncation_threshold, value: "0.4"}
  parallelTrialCount: 2
  maxTrialCount: 20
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
            annotations: {muster.dev/packages: numpy}
          spec:
            restartPolicy: Never
            containers:
              - name: train
                image: python:3
                command:
                  - python
                  - regression.py
                  - --lr=${trialParameters.lr}
                  - --checkpoints=/checkpoints
