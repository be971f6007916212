# Settings, a key and a shared directory: muster run examples/volumes/job.yaml
# All four documents are taken together, or none is.
apiVersion: v1
kind: ConfigMap
metadata: {name: training-settings}
data:
  train.yaml: |
    epochs: 3
    learning-rate: 0.1
---
apiVersion: v1
kind: Secret
metadata: {name: training-key}
stringData:
  token: replace-me
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: training-data}
spec:
  accessModes: [ReadWriteMany]
  resources: {requests: {storage: 1Gi}}
---
apiVersion: batch/v1
kind: Job
metadata: {name: volumes}
spec:
  completions: 2
  parallelism: 2
  completionMode: Indexed
  template:
    spec:
      restartPolicy: Never
      containers:
      - name: main
        image: busybox
        command:
        - sh
        - -c
        - |
          grep epochs /settings/train.yaml
          echo "a key of ${#TOKEN} characters"
          date >> /data/runs && echo "run $(wc -l < /data/runs) with this data"
        env:
        - name: TOKEN
          valueFrom: {secretKeyRef: {name: training-key, key: token}}
        volumeMounts:
        - {name: settings, mountPath: /settings}
        - {name: data, mountPath: /data}
      volumes:
      - name: settings
        configMap: {name: training-settings}
      - name: data
        persistentVolumeClaim: {claimName: training-data}
