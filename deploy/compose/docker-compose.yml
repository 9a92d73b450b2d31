# Three nodes on one machine: MQTT on 127.0.0.1:1883, 1884, 1885; health, metrics and API on 8080, 8081, 8082.
# Requires the two files in secrets/ (see README.md). Works with Compose v2 and docker-compose 1.29.
# config/ is mounted as a directory: editors replace a file, and a file mount would keep the old one.

x-node: &node
  image: ${HOLDFAST_IMAGE:-holdfast:latest}
  command: ["run", "--config", "/etc/holdfast/holdfast.toml"]
  restart: unless-stopped
  # Must exceed shutdown.drain_timeout (60 s), or `docker stop` interrupts the drain.
  stop_grace_period: 90s
  user: "10001:10001"
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  tmpfs: ["/tmp:mode=1777,size=16m"]
  secrets: [cluster-secret, admin-tokens]
  # Healthy means part of a quorum. There is no depends_on, because a node becomes ready only
  # after it has connected to the others.
  healthcheck:
    test: ["CMD", "holdfast", "healthcheck", "--ready"]
    interval: 5s
    timeout: 3s
    retries: 3
    start_period: 30s
  networks: [holdfast]
  logging:
    driver: json-file
    options: {max-size: "10m", max-file: "3"}

services:
  holdfast-1:
    <<: *node
    # The other services use this image. Concurrent builds of one tag can fail.
    build:
      context: ../..
      dockerfile: deploy/docker/Dockerfile
      target: ${HOLDFAST_BUILD_TARGET:-final}
    hostname: holdfast-1
    environment: {HOLDFAST_NODE__ID: "1", HOLDFAST_TOKEN_FILE: /run/secrets/admin-tokens}
    ports:
      - "127.0.0.1:${HOLDFAST_MQTT_PORT_1:-1883}:1883"
      - "127.0.0.1:${HOLDFAST_ADMIN_PORT_1:-8080}:8080"
    volumes:
      - ./config:/etc/holdfast:ro
      - data-1:/var/lib/holdfast
  holdfast-2:
    <<: *node
    hostname: holdfast-2
    environment: {HOLDFAST_NODE__ID: "2", HOLDFAST_TOKEN_FILE: /run/secrets/admin-tokens}
    ports:
      - "127.0.0.1:${HOLDFAST_MQTT_PORT_2:-1884}:1883"
      - "127.0.0.1:${HOLDFAST_ADMIN_PORT_2:-8081}:8080"
    volumes:
      - ./config:/etc/holdfast:ro
      - data-2:/var/lib/holdfast
  holdfast-3:
    <<: *node
    hostname: holdfast-3
    environment: {HOLDFAST_NODE__ID: "3", HOLDFAST_TOKEN_FILE: /run/secrets/admin-tokens}
    ports:
      - "127.0.0.1:${HOLDFAST_MQTT_PORT_3:-1885}:1883"
      - "127.0.0.1:${HOLDFAST_ADMIN_PORT_3:-8082}:8080"
    volumes:
      - ./config:/etc/holdfast:ro
      - data-3:/var/lib/holdfast

networks:
  holdfast: {}

volumes:
  data-1: {}
  data-2: {}
  data-3: {}

secrets:
  cluster-secret:
    file: ./secrets/cluster-secret
  admin-tokens:
    file: ./secrets/admin-tokens
