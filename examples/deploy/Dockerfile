# The image `once`: a voter, a client, and a binary to copy into application images. From the root
# of the checkout:
#   docker build -f examples/deploy/Dockerfile -t once .
FROM rust:1.100-slim AS build
WORKDIR /src
COPY Cargo.toml Cargo.lock LICENSE-APACHE LICENSE-MIT README.md ./
COPY .cargo .cargo
COPY .ci/dist .ci/dist
COPY benches benches
COPY docs docs
COPY src src
COPY tests tests
# The binary is static, so that it runs in any Linux image. It resolves names by /etc/hosts and DNS.
ARG PROFILE=release
RUN .ci/dist/archive "$PROFILE"
# The image must include the licenses of everything in the binary, and that of the next stage's base.
COPY --from=busybox:1.37-musl /bin/busybox /tmp/busybox
RUN mkdir -p /out/state \
    && tar -xzf target/archives/*.tar.gz -C /out --strip-components 1 \
    && .ci/dist/busybox-license /tmp/busybox /out/licenses/busybox \
    && tar -czf /out/licences.tar.gz -C /out LICENSE-APACHE LICENSE-MIT licenses

FROM busybox:1.37-musl
COPY --from=build /out/once /once
COPY --from=build /out/licences.tar.gz /licences.tar.gz
# The CA certificates for jobs that call HTTPS URLs.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
# A new volume inherits the owner of its mount point.
COPY --from=build --chown=65532:65532 /out/state /state
# This makes /state the default directory, which `once` refuses without a volume. It would accept
# one that ONCE_STATE_DIR names.
RUN mkdir -p /var/state && ln -s /state /var/state/once
ENV XDG_STATE_HOME=/var/state
USER 65532:65532
ENTRYPOINT ["/once"]
