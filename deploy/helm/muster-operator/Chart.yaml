apiVersion: v2
name: muster-operator
description: Runs Kubeflow's training jobs as gangs of pods that start and restart together
type: application
version: 0.8.0
appVersion: 0.8.0
# ValidatingAdmissionPolicy is stable since 1.30.
kubeVersion: ">=1.30.0-0"
