# The job kinds, and what their admission policies check. The operator validates the rest.
#
# specs:     the field with the replica specs
# types:     the replica types
# anyCase:   whether types are case-insensitive
# container: the name of the main container
# required:  the types that a job must have
# single:    the types that have exactly one replica
# nonEmpty:  the types that have at least one replica
jaxjob:
  group: kubeflow.org
  specs: jaxReplicaSpecs
  types: [Worker]
  container: jax
mpijob:
  group: kubeflow.org
  specs: mpiReplicaSpecs
  types: [Launcher, Worker]
  required: [Launcher]
  single: [Launcher]
mxjob:
  group: kubeflow.org
  specs: mxReplicaSpecs
  types: [Scheduler, Server, Worker, TunerTracker, TunerServer, Tuner]
  anyCase: true
  container: mxnet
paddlejob:
  group: kubeflow.org
  specs: paddleReplicaSpecs
  types: [Master, Worker]
  container: paddle
pytorchjob:
  group: kubeflow.org
  specs: pytorchReplicaSpecs
  types: [Master, Worker]
  container: pytorch
  single: [Master]
  nonEmpty: [Worker]
tfjob:
  group: kubeflow.org
  specs: tfReplicaSpecs
  types: [Chief, Master, Worker, PS, Evaluator]
  anyCase: true
  container: tensorflow
trainjob:
  group: trainer.kubeflow.org
xgboostjob:
  group: kubeflow.org
  specs: xgbReplicaSpecs
  types: [Master, Worker]
  container: xgboost
  required: [Master]
  single: [Master]
