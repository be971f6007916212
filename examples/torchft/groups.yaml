# Two replica groups that train one model. `muster apply -f examples/torchft/groups.yaml`
apiVersion: kubeflow.org/v1
kind: PyTorchJob
metadata:
  name: group-0
spec:
  pytorchReplicaSpecs:
    Master:
      replicas: 1
      restartPolicy: OnFailure
      template:
        metadata:
          annotations:
            muster.dev/lighthouse: demo
            muster.dev/packages: torchft==0.2.0, opentelemetry-sdk==1.39.1
        spec:
          containers:
            - name: pytorch
              image: pytorch/pytorch:latest
              command: [python, train.py]
---
apiVersion: kubeflow.org/v1
kind: PyTorchJob
metadata:
  name: group-1
spec:
  pytorchReplicaSpecs:
    Master:
      replicas: 1
      restartPolicy: OnFailure
      template:
        metadata:
          annotations:
            muster.dev/lighthouse: demo
            muster.dev/packages: torchft==0.2.0, opentelemetry-sdk==1.39.1
        spec:
          containers:
            - name: pytorch
              image: pytorch/pytorch:latest
              command: [python, train.py]
