# train.py on Kubernetes, with muster-operator. Delete any of the pods, and the gang resumes from its checkpoint.
#
#   kubectl create configmap train-script --from-file train.py
#   kubectl apply -f kubernetes.yaml
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: checkpoints
spec:
  accessModes: [ReadWriteMany] # ReadWriteOnce is enough on a cluster of one node.
  resources:
    requests: {storage: 1Gi}
---
apiVersion: kubeflow.org/v1
kind: PyTorchJob
metadata:
  name: train
  annotations:
    muster.dev/sidecar: "true"
spec:
  pytorchReplicaSpecs:
    Master:
      replicas: 1
      restartPolicy: OnFailure
      template: &rank
        spec:
          securityContext:
            runAsNonRoot: true
            runAsUser: 1000
            fsGroup: 1000
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: pytorch
              image: pytorch/pytorch:latest
              imagePullPolicy: IfNotPresent
              command: [python, /script/train.py]
              args: [--steps=20000]
              # The script writes to `checkpoints` in its working directory.
              workingDir: /data
              env:
                # torch looks up the user's name, and the image has none for this id.
                - {name: USER, value: trainer}
              securityContext:
                allowPrivilegeEscalation: false
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: script, mountPath: /script}
                - {name: data, mountPath: /data}
          volumes:
            - name: script
              configMap: {name: train-script}
            - name: data
              persistentVolumeClaim: {claimName: checkpoints}
    Worker:
      replicas: 1
      restartPolicy: OnFailure
      template: *rank
