# The objects of the namespace `team` that table.txt asks for.
apiVersion: kubeflow.org/v1
kind: PyTorchJob
metadata: {name: vision-work}
spec:
  pytorchReplicaSpecs:
    Master:
      replicas: 1
      template:
        spec:
          containers:
            - name: pytorch
              image: busybox
              command: [sleep, "3600"]
              env: [$MARKER]
---
apiVersion: serving.kserve.io/v1beta1
kind: InferenceService
metadata: {name: vision-work}
spec:
  predictor:
    containers:
      - name: kserve-container
        image: busybox
        command: [python3, -m, http.server, "8080"]
        env: [$MARKER]
        resources: {requests: {cpu: 10m, memory: 16Mi}}
---
apiVersion: kubeflow.org/v1
kind: Notebook
metadata: {name: vision-work}
spec:
  template:
    spec:
      containers:
        - name: lab
          image: busybox
          command: [sh, -c, "mkdir -p .$NB_PREFIX && exec python3 -m http.server 8888"]
          env: [$MARKER]
---
apiVersion: muster.dev/v1
kind: PipelineExperiment
metadata: {name: vision-work}
spec: {displayName: vision-work}
---
apiVersion: pipelines.kubeflow.org/v2beta1
kind: Pipeline
metadata: {name: vision-work}
spec: {displayName: vision-work}
---
apiVersion: pipelines.kubeflow.org/v2beta1
kind: PipelineVersion
metadata: {name: vision-work}
spec: {pipelineName: vision-work, pipelineSpec: $SPEC}
---
apiVersion: muster.dev/v1
kind: PipelineRun
metadata: {name: vision-work}
spec: {displayName: vision-work, pipelineSpec: $SPEC}
---
apiVersion: muster.dev/v1
kind: RecurringRun
metadata: {name: vision-work}
spec: {displayName: vision-work, intervalSeconds: 86400, pipelineSpec: $SPEC}
