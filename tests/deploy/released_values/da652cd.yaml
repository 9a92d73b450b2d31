# values.yaml of the chart at da652cd, without comments.
replicaCount: 3
membersRemoved: false
maintenance: false
image:
  repository: holdfast
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []
nameOverride: ""
fullnameOverride: ""
clusterDomain: cluster.local
config:
  cluster:
    name: holdfast
  auth:
    anonymous: false
  shutdown:
    grace: 5s
    drain_timeout: 60s
acl: []
sinks: []
listeners:
  - name: tcp
    kind: mqtt
    port: 1883
secret:
  existingSecret: ""
  cliTokenKey: ""
service:
  type: ClusterIP
  annotations: {}
  externalTrafficPolicy: ""
  loadBalancerSourceRanges: []
ingress:
  enabled: false
  listener: ws
  className: ""
  host: ""
  path: /mqtt
  tlsSecret: ""
  annotations: {}
persistence:
  enabled: true
  size: 10Gi
  storageClass: ""
  accessModes: [ReadWriteOnce]
  annotations: {}
backup:
  enabled: false
  schedule: "0 3 * * *"
  keep: 7
  existingClaim: ""
upgradeCheck:
  enabled: true
jobs:
  resources:
    requests: {cpu: 10m, memory: 64Mi}
    limits: {memory: 512Mi}
  podAnnotations: {}
  podLabels: {}
podDisruptionBudget:
  enabled: true
  maxUnavailable: 1
podAntiAffinity: preferred
zoneSpread: true
affinity: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
resources:
  requests: {cpu: 500m, memory: 1Gi}
  limits: {memory: 2Gi}
terminationGracePeriodSeconds: 120
drain:
  enabled: true
  timeout: 60s
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
serviceAccount:
  create: true
  name: ""
  annotations: {}
networkPolicy:
  enabled: false
  clients: []
  admin: []
metrics:
  serviceMonitor:
    enabled: false
    interval: 15s
    labels: {}
    tokenKey: operator-token
  prometheusRule:
    enabled: false
    labels: {}
podAnnotations: {}
podLabels: {}
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
valuesVersion: 4
