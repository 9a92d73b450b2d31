# Adds two nodes to the running cluster of docker-compose.yml. See "Five nodes" in README.md.

x-node: &node
  image: ${HOLDFAST_IMAGE:-holdfast:latest}
  command:
    - run
    - --config
    - /etc/holdfast/holdfast.toml
    - --set
    - cluster.peers=["1@holdfast-1:7400","2@holdfast-2:7400","3@holdfast-3:7400","4@holdfast-4:7400","5@holdfast-5:7400"]
  restart: unless-stopped
  stop_grace_period: 90s
  user: "10001:10001"
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  tmpfs: ["/tmp:mode=1777,size=16m"]
  secrets: [cluster-secret, admin-tokens]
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
  holdfast-4:
    <<: *node
    hostname: holdfast-4
    environment: {HOLDFAST_NODE__ID: "4", HOLDFAST_TOKEN_FILE: /run/secrets/admin-tokens}
    ports:
      - "127.0.0.1:${HOLDFAST_MQTT_PORT_4:-1886}:1883"
      - "127.0.0.1:${HOLDFAST_ADMIN_PORT_4:-8083}:8080"
    volumes:
      - ./config:/etc/holdfast:ro
      - data-4:/var/lib/holdfast
  holdfast-5:
    <<: *node
    hostname: holdfast-5
    environment: {HOLDFAST_NODE__ID: "5", HOLDFAST_TOKEN_FILE: /run/secrets/admin-tokens}
    ports:
      - "127.0.0.1:${HOLDFAST_MQTT_PORT_5:-1887}:1883"
      - "127.0.0.1:${HOLDFAST_ADMIN_PORT_5:-8084}:8080"
    volumes:
      - ./config:/etc/holdfast:ro
      - data-5:/var/lib/holdfast

volumes:
  data-4: {}
  data-5: {}
