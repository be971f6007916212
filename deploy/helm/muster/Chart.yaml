apiVersion: v2
name: muster
description: A Muster cluster for training, experiments, pipelines, serving and notebooks
type: application
version: 0.8.0
appVersion: 0.8.0
# The field appArmorProfile exists since 1.30.
kubeVersion: ">=1.30.0-0"
