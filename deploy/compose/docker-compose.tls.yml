# Adds MQTT over TLS on 127.0.0.1:8883, 8884 and 8885:
#   docker compose -f docker-compose.yml -f docker-compose.tls.yml up -d
# Requires the certificate in config/tls. See "TLS" in README.md.

x-listener: &listener
  HOLDFAST_LISTENER__1__NAME: tls
  HOLDFAST_LISTENER__1__KIND: mqtts
  HOLDFAST_LISTENER__1__BIND: "0.0.0.0:8883"
  HOLDFAST_LISTENER__1__CERT: /etc/holdfast/tls/server.pem
  HOLDFAST_LISTENER__1__KEY: /etc/holdfast/tls/server.key

services:
  holdfast-1:
    environment: {<<: *listener}
    ports: ["127.0.0.1:${HOLDFAST_TLS_PORT_1:-8883}:8883"]
  holdfast-2:
    environment: {<<: *listener}
    ports: ["127.0.0.1:${HOLDFAST_TLS_PORT_2:-8884}:8883"]
  holdfast-3:
    environment: {<<: *listener}
    ports: ["127.0.0.1:${HOLDFAST_TLS_PORT_3:-8885}:8883"]
