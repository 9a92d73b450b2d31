# The Holdfast image. Build it from the root of the checkout:
#
#   docker build -f deploy/docker/Dockerfile -t holdfast -t holdfast:0.4.0 .
#       compiles the broker and RocksDB in the container
#
#   mkdir -p dist && cp PATH/TO/holdfast dist/ && docker build -f deploy/docker/Dockerfile --target prebuilt -t holdfast -t holdfast:0.4.0 .
#       copies the binary of `make package`, or one built with glibc 2.36 or older
#
# To select the architecture, pass --build-arg ARCH=arm64v8/ or ARCH=amd64/ (either builder), or
# --platform linux/arm64 (buildx). A different architecture than the host's requires qemu-user-static.
#
# The legacy builder is supported as well as BuildKit. It builds every stage above the target, so
# keep the order base, prebuilt, build, final, and do not use `RUN --mount`.
ARG ARCH=

FROM ${ARCH}debian:bookworm-slim AS base
# Bridges, sinks and identity providers are verified against these by default.
RUN apt-get update \
 && apt-get install -y --no-install-recommends ca-certificates \
 && rm -rf /var/lib/apt/lists/*
# A new named volume inherits the owner and mode of the data directory.
RUN groupadd --gid 10001 holdfast \
 && useradd --uid 10001 --gid 10001 --no-create-home --home-dir /var/lib/holdfast --shell /usr/sbin/nologin holdfast \
 && install -d -o holdfast -g holdfast -m 0750 /var/lib/holdfast \
 && install -d -m 0755 /etc/holdfast
# The default configuration is a single node that listens on all interfaces and rejects anonymous clients.
# Pass `-e HOLDFAST_AUTH__ANONYMOUS=true` to allow them, or mount a directory with your own
# holdfast.toml at /etc/holdfast.
RUN printf '%s\n' '[[listener]]' 'name = "tcp"' 'kind = "mqtt"' 'bind = "0.0.0.0:1883"' '' '[auth]' 'anonymous = false' \
    > /etc/holdfast/holdfast.toml
LABEL org.opencontainers.image.title="Holdfast" \
      org.opencontainers.image.description="A clustered MQTT broker whose persistent sessions survive the failure of a node" \
      org.opencontainers.image.licenses="Apache-2.0"
USER 10001:10001
WORKDIR /var/lib/holdfast
ENV HOLDFAST_NODE__DATA_DIR=/var/lib/holdfast
VOLUME /var/lib/holdfast
# MQTT, MQTT over TLS, admin (health, metrics, API), cluster.
EXPOSE 1883 8883 8080 7400
# SIGTERM drains the node: it transfers leadership and disconnects clients (docs/operations/drain.md).
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=5s --timeout=3s --start-period=30s --retries=3 CMD ["holdfast", "healthcheck", "--ready"]
ENTRYPOINT ["holdfast"]
CMD ["run", "--config", "/etc/holdfast/holdfast.toml"]

FROM base AS prebuilt
ARG BIN=dist/holdfast
COPY ${BIN} /usr/local/bin/holdfast

FROM ${ARCH}rust:1.100-bookworm AS build
# RocksDB's bindings are generated with libclang.
RUN apt-get update \
 && apt-get install -y --no-install-recommends g++ libclang-dev make pkg-config \
 && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY Cargo.toml Cargo.lock ./
COPY proto ./proto
COPY crates ./crates
# Cargo needs the manifests of all workspace members, although it does not build these.
COPY tests ./tests
COPY benches ./benches
# The unity build of RocksDB. The wrapper requires a path that ends in /scripts/unity.
COPY scripts/unity ./scripts/unity
# See scripts/env.sh.
ENV AARCH64_UNKNOWN_LINUX_GNU_JEMALLOC_SYS_WITH_LG_PAGE=16
# Printed by `holdfast version`: --build-arg REVISION="$(git rev-parse --short HEAD)"
ARG REVISION=unknown
RUN PATH="/src/scripts/unity:$PATH" HOLDFAST_REVISION="$REVISION" \
    cargo build --profile dist --locked --package node --bin holdfast \
 && install -m 0755 target/dist/holdfast /holdfast

FROM base AS final
COPY --from=build /holdfast /usr/local/bin/holdfast
