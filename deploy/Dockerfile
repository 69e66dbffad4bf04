# Build: docker build -f deploy/Dockerfile -t quorate .
# Run:   docker run -e QUORATE_RESP_PASSWORD=... -p 127.0.0.1:7379:7379 quorate
ARG BUILD_IMAGE=docker.io/library/rust:1.100-trixie
# Contains only the C library, CA certificates and an unprivileged user: no shell, no package manager.
ARG BASE_IMAGE=gcr.io/distroless/cc-debian13:nonroot

FROM ${BUILD_IMAGE} AS build
# `release` builds faster, because it does not optimise across crates.
ARG PROFILE=dist
WORKDIR /src
COPY Cargo.toml Cargo.lock ./
COPY src src
COPY benches benches
# Cargo.toml names these.
COPY tests/skipped tests/skipped
COPY tests/support tests/support
COPY tests/upgrade/client.rs tests/upgrade/
# The caches keep the compiled dependencies for the next build.
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/src/target \
  cargo build --profile "$PROFILE" --locked --package quorate && strip -o /quorate "target/$PROFILE/quorate"
# For the member table, hints and saved data. 65532 is the user of the image, and any user of group 0 may take its place.
RUN mkdir /data && install -d -o 65532 -g 0 -m 775 /data/quorate

FROM ${BASE_IMAGE}
COPY --from=build /quorate /usr/bin/quorate
# COPY keeps the owner and mode only of what is inside a directory.
COPY --from=build /data /var/lib
ENV RUNTIME_DIRECTORY=/var/lib/quorate
# Arguments of `docker run` replace CMD, but not this.
ENV QUORATE_CONTAINER=true
WORKDIR /var/lib/quorate
USER 65532:65532
VOLUME /var/lib/quorate
EXPOSE 7379/tcp 7479/udp 7579/tcp
HEALTHCHECK --interval=5s --timeout=3s --start-period=10s --retries=3 \
  CMD ["/usr/bin/quorate", "health"]
STOPSIGNAL SIGTERM
ENTRYPOINT ["/usr/bin/quorate"]
# A single node on all addresses, which needs a password, or the node whose bundle is mounted at /etc/quorate.
CMD ["run", "--container"]
