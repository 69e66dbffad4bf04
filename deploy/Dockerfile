# Build: docker build -f deploy/Dockerfile -t quorate .
FROM docker.io/library/rust:1.95-bookworm AS build
WORKDIR /src
COPY Cargo.toml Cargo.lock ./
COPY src src
COPY benches benches
# Cargo.toml names these.
COPY tests/skipped tests/skipped
COPY tests/upgrade/client.rs tests/upgrade/
RUN cargo build --profile dist --locked --bin quorate && strip target/dist/quorate && mkdir /data

# Contains only the C library, CA certificates and an unprivileged user: no shell, no package manager.
FROM gcr.io/distroless/cc-debian12:nonroot
COPY --from=build /src/target/dist/quorate /usr/bin/quorate
# For the member table and hints; the data itself is in memory. 65532 is the user of the image.
COPY --from=build --chown=65532:65532 /data /var/lib/quorate
ENV RUNTIME_DIRECTORY=/var/lib/quorate
USER 65532:65532
VOLUME /var/lib/quorate
EXPOSE 7379/tcp 7479/udp 7579/tcp
HEALTHCHECK --interval=5s --timeout=3s --start-period=10s --retries=3 \
  CMD ["/usr/bin/quorate", "health"]
STOPSIGNAL SIGTERM
ENTRYPOINT ["/usr/bin/quorate"]
CMD ["run", "--config", "/etc/quorate/quorate.toml"]
