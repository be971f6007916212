# A job of ten minutes that needs twice its team's quota. It saves its step in its workspace. See teams.yaml.
apiVersion: batch/v1
kind: Job
metadata:
  name: long
  namespace: vision
spec:
  template:
    metadata:
      # A container would lose the saved step together with its own files.
      annotations: {muster.dev/environment: host}
    spec:
      restartPolicy: Never
      containers:
        - name: train
          image: busybox
          resources:
            requests: {cpu: 2}
          command:
            - sh
            - -c
            - |
              step=0
              if [ -f vision.step ]; then read step < vision.step; echo "resuming after step $step"; fi
              trap 'echo $step > vision.step; echo "saved step $step"; exit 143' TERM
              while [ $step -lt 600 ]; do step=$((step + 1)); echo "step $step"; sleep 1; done
              rm -f vision.step
