# The image of Holdfast. From the root of the checkout:
#
#   docker build -f deploy/docker/Dockerfile -t holdfast .
#       compiles everything in the container (RocksDB: about 20 minutes on two cores)
#
#   mkdir -p dist && cp PATH/TO/holdfast dist/ && docker build -f deploy/docker/Dockerfile --target prebuilt -t holdfast .
#       takes the binary of `make package`, or one made on a host with glibc 2.36 or older: seconds
#
# For 64-bit Arm: --build-arg ARCH=arm64v8/ (either builder; amd64 by name: ARCH=amd64/), or with
# buildx --platform linux/arm64. It runs on a machine of that architecture, or on one that emulates it
# (qemu-user-static).
#
# Built by BuildKit and by the legacy builder, which builds every stage that stands above its target:
# hence the order base, prebuilt, build, final, and no `RUN --mount`.
ARG ARCH=

FROM ${ARCH}debian:bookworm-slim AS base
# The folder is there with its owner before the volume is: a new named volume starts as a copy of it.
RUN groupadd --gid 10001 holdfast \
 && useradd --uid 10001 --gid 10001 --no-create-home --home-dir /var/lib/holdfast --shell /usr/sbin/nologin holdfast \
 && install -d -o holdfast -g holdfast -m 0750 /var/lib/holdfast \
 && install -d -m 0755 /etc/holdfast
# Without another configuration: one node that can be reached from outside of the container and admits
# nobody until it is told whom. `-e HOLDFAST_AUTH__ANONYMOUS=true` admits everybody who reaches the port;
# a folder mounted as /etc/holdfast brings a holdfast.toml of its own.
RUN printf '%s\n' '[[listener]]' 'name = "tcp"' 'kind = "mqtt"' 'bind = "0.0.0.0:1883"' '' '[auth]' 'anonymous = false' \
    > /etc/holdfast/holdfast.toml
LABEL org.opencontainers.image.title="Holdfast" \
      org.opencontainers.image.description="A clustered MQTT broker that neither loses nor repeats messages when a node dies" \
      org.opencontainers.image.licenses="Apache-2.0"
USER 10001:10001
WORKDIR /var/lib/holdfast
ENV HOLDFAST_NODE__DATA_DIR=/var/lib/holdfast
VOLUME /var/lib/holdfast
# MQTT, MQTT over TLS, admin (health, metrics, API), cluster.
EXPOSE 1883 8883 8080 7400
# SIGTERM drains: leaderships are handed over, clients are told to go elsewhere. See docs/operations/drain.md.
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=5s --timeout=3s --start-period=30s --retries=3 CMD ["holdfast", "healthcheck", "--ready"]
ENTRYPOINT ["holdfast"]
CMD ["run", "--config", "/etc/holdfast/holdfast.toml"]

FROM base AS prebuilt
ARG BIN=dist/holdfast
COPY ${BIN} /usr/local/bin/holdfast

FROM ${ARCH}rust:1.95-bookworm AS build
# RocksDB's bindings are generated with libclang.
RUN apt-get update \
 && apt-get install -y --no-install-recommends g++ libclang-dev make pkg-config \
 && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY Cargo.toml Cargo.lock ./
COPY proto ./proto
COPY crates ./crates
# Members of the workspace: cargo wants their manifests, and builds none of them.
COPY tests ./tests
COPY benches ./benches
# What `holdfast version` says: --build-arg REVISION="$(git rev-parse --short HEAD)"
ARG REVISION=unknown
RUN HOLDFAST_REVISION="$REVISION" \
    cargo build --release --locked --package node --bin holdfast \
 && install -m 0755 target/release/holdfast /holdfast

FROM base AS final
COPY --from=build /holdfast /usr/local/bin/holdfast
