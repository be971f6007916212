# Makes `images` also replace the sidecar's image, which the operator reads from a variable.
images:
  - kind: Deployment
    path: spec/template/spec/containers[]/env[]/value
