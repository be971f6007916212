# Two teams with one CPU core each, which lend each other what they do not use. With GPUs, write nvidia.com/gpu for cpu.
#
#   muster apply -f examples/queues/teams.yaml
#   muster apply -f examples/queues/vision.yaml    # borrows the core of the speech team
#   muster run examples/queues/speech.yaml         # takes it back; the vision job saves, and resumes afterwards
#   muster queue
apiVersion: kueue.x-k8s.io/v1beta2
kind: ResourceFlavor
metadata:
  name: default
---
apiVersion: kueue.x-k8s.io/v1beta2
kind: ClusterQueue
metadata:
  name: vision
spec:
  cohortName: lab
  namespaceSelector: {}
  preemption:
    reclaimWithinCohort: Any
    withinClusterQueue: LowerPriority
  resourceGroups:
    - coveredResources: [cpu]
      flavors:
        - name: default
          resources:
            - {name: cpu, nominalQuota: 1}
---
apiVersion: kueue.x-k8s.io/v1beta2
kind: ClusterQueue
metadata:
  name: speech
spec:
  cohortName: lab
  namespaceSelector: {}
  preemption:
    reclaimWithinCohort: Any
    withinClusterQueue: LowerPriority
  resourceGroups:
    - coveredResources: [cpu]
      flavors:
        - name: default
          resources:
            - {name: cpu, nominalQuota: 1}
---
# Jobs that name no queue use the LocalQueue called default.
apiVersion: kueue.x-k8s.io/v1beta2
kind: LocalQueue
metadata:
  name: default
  namespace: vision
spec:
  clusterQueue: vision
---
apiVersion: kueue.x-k8s.io/v1beta2
kind: LocalQueue
metadata:
  name: default
  namespace: speech
spec:
  clusterQueue: speech
---
# Only for this demonstration: jobs can be preempted as soon as they have started.
apiVersion: muster.dev/v1
kind: SchedulerConfig
metadata:
  name: default
spec:
  minRunTime: 0s
