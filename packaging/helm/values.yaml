# See docs/guide/kubernetes.md.

# Build the Dockerfile, push the image to your registry and name it here.
image: hstore:local
imagePullSecrets: []

# The number of voters: 1, 3, 5, 7 or 9.
replicas: 3
# Whether only `helm upgrade` changes the number of members. Turn this off if you apply the output of
# `helm template`, and then remove members yourself before you scale down.
managedScaling: true

# A Secret whose key `secret` admits nodes to the cluster. By default, the chart generates one.
existingSecret: ""
# More names for the nodes' certificates, such as a load balancer's. Wildcards are not supported.
hosts: []
clusterDomain: cluster.local
serviceType: ClusterIP

# Kubernetes does not allow changing these later. An empty class is the cluster's default, and "-" is none.
persistence:
  size: 10Gi
  storageClass: ""

# The node sizes its memory budgets to the limit.
resources:
  requests: {cpu: 250m, memory: 1Gi}
  limits: {memory: 1Gi}

# The pods prefer different values of this node label or, if `required`, insist on them.
antiAffinity:
  topologyKey: kubernetes.io/hostname
  required: false
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}

# Additions to the pods, for HSTORE_* settings, S3 credentials or a backup directory.
env: []
volumes: []
volumeMounts: []

monitoring:
  # Creates a PodMonitor and a PrometheusRule, with `labels`, for the Prometheus Operator.
  operator: false
  labels: {}
  # Creates a ConfigMap for Grafana's dashboard sidecar.
  dashboard: false
