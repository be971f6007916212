# Two nodes of Paddle's launcher train together. `muster run examples/paddlejob/paddlejob.yaml`
apiVersion: kubeflow.org/v1
kind: PaddleJob
metadata:
  name: paddle
spec:
  paddleReplicaSpecs:
    Worker:
      replicas: 2
      restartPolicy: OnFailure
      template:
        metadata:
          annotations:
            muster.dev/packages: paddlepaddle, setuptools
        spec:
          containers:
            - name: paddle
              image: python:3
              # The launcher would write its logs beside the script.
              command: [python, -m, paddle.distributed.launch, --log_dir, /tmp/muster-paddle, train.py]
