# The defaults that each valuesVersion added to values.yaml.
#
# `helm upgrade --reuse-values` replaces values.yaml with that of the installed chart, so the templates
# fill in newer values from here. To add a value, raise valuesVersion and append an entry; a test
# compares this file with values.yaml.
- valuesVersion: 2
  membersRemoved: false
  ingress: {enabled: false, listener: ws, className: "", host: "", path: /mqtt, tlsSecret: "", annotations: {}}
  podSecurityContext:
    runAsNonRoot: true
    runAsUser: 10001
    runAsGroup: 10001
    fsGroup: 10001
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: {type: RuntimeDefault}
  metrics:
    serviceMonitor: {tokenKey: operator-token}
- valuesVersion: 3
  maintenance: false
  secret: {cliTokenKey: ""}
  backup: {enabled: false, schedule: "0 3 * * *", keep: 7, existingClaim: ""}
  upgradeCheck: {enabled: true}
  jobs:
    resources:
      requests: {cpu: 10m, memory: 64Mi}
      limits: {memory: 512Mi}
    podAnnotations: {}
    podLabels: {}
- valuesVersion: 4
  sinks: []
