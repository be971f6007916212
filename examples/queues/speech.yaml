# A short job within its team's quota. See teams.yaml.
apiVersion: batch/v1
kind: Job
metadata:
  name: short
  namespace: speech
spec:
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: evaluate
          image: busybox
          resources:
            requests: {cpu: 1}
          command: [echo, "the speech team has its core"]
