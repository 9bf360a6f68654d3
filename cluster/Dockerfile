# The image of the sidecar, the manager and the load balancer, which also carries the adapter and the scheduler for Cloudburst.
# Build it from the root of the repository:
#   docker build --file cluster/Dockerfile --tag aft-sidecar:0.10.0 .

FROM rust:1.100-slim-trixie AS build
# libzmq is compiled from source.
RUN apt-get update && apt-get install --yes --no-install-recommends g++
WORKDIR /source
COPY Cargo.toml Cargo.lock ./
COPY .cargo .cargo
COPY crates crates
COPY src src
# Leave out stores to make the build faster and the image smaller.
ARG FEATURES=anna,redis,postgres,dynamodb,s3
RUN cargo build --release --locked --no-default-features --features "$FEATURES" --bin aft

FROM debian:trixie-slim
# The certificates are for stores with TLS. A new volume inherits the owner and the mode of its directory.
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates libstdc++6 \
    && rm -rf /var/lib/apt/lists/* \
    && groupadd --gid 10001 aft \
    && useradd --uid 10001 --gid aft --home-dir /var/lib/aft --no-create-home --shell /usr/sbin/nologin aft \
    && install --directory --owner aft --group aft --mode 2770 /requests \
    && install --directory --owner aft --group aft --mode 0700 /var/lib/aft /var/lib/aft-key
COPY --from=build /source/target/release/aft /usr/local/bin/aft
# An init container copies this folder into Cloudburst's pods, whose own Python runs it.
COPY python/aft_cloudburst /usr/share/aft/adapter/aft_cloudburst
COPY cluster/kubernetes/overlays/cloudburst/bash-env.sh /usr/share/aft/adapter/bash-env.sh
# A scheduler's pod also copies this folder, and follows its links, so that the binary runs in Cloudburst's older image.
COPY cluster/kubernetes/overlays/cloudburst/portable-aft.sh /usr/share/aft/portable/aft
RUN mkdir /usr/share/aft/portable/lib \
    && ln --symbolic /usr/local/bin/aft $(ldd /usr/local/bin/aft | grep --only-matching '/[^ ]*') /usr/share/aft/portable/lib
COPY LICENSE /usr/share/doc/aft-sidecar/copyright
COPY THIRD-PARTY-NOTICES /usr/share/doc/aft-sidecar/THIRD-PARTY-NOTICES
# COPY keeps the modes of the checkout, which may be readable only for its owner.
RUN chmod a+x /usr/share/aft/portable/aft && chmod -R a+rX /usr/share/aft /usr/share/doc/aft-sidecar
# Kubernetes can tell only from a number that the user is not root.
USER 10001:10001
ENV AFT_ADMIN=0.0.0.0:9464
EXPOSE 9464
HEALTHCHECK --interval=10s --timeout=10s --start-period=60s CMD ["aft", "health"]
ENTRYPOINT ["aft"]
CMD ["sidecar"]
