# One node without persistence, for application tests.
replicaCount: 1
persistence:
  enabled: false
podAntiAffinity: none
zoneSpread: false
config:
  auth:
    anonymous: true
