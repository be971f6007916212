# The Helm chart with its default values. Name your image in an overlay:
#
#   resources: [path/to/deploy/kustomize]
#   images: [{name: muster-operator, newName: registry.example.com/muster-operator}]
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: muster-system
resources:
  - namespace.yaml
  - operator.yaml
configurations:
  - images.yaml
