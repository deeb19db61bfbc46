# The image `once`: a voter, a client, and a binary to copy into application images. From the root
# of the checkout:
#   docker build -f examples/deploy/Dockerfile -t once .
FROM rust:1.95-slim AS build
WORKDIR /src
COPY Cargo.toml Cargo.lock LICENSE-APACHE LICENSE-MIT ./
COPY .cargo .cargo
COPY benches benches
COPY src src
COPY tests tests
# Static, so that it runs in any Linux image. glibc still resolves names by DNS and /etc/hosts.
RUN cargo install --path . --features cli --locked --root /out \
    --config 'build.rustflags=["-Ctarget-feature=+crt-static"]' \
    --target "$(uname -m)-unknown-linux-gnu"
# The image must include the licenses of everything in the binary.
RUN mkdir /out/state /out/licences \
    && cp LICENSE-* /usr/share/common-licenses/LGPL-2.1 /out/licences \
    && cp /usr/share/doc/libc6/copyright /out/licences/glibc \
    && cp "$(rustc --print sysroot)/share/doc/rust/COPYRIGHT-library.html" /out/licences \
    && cd /usr/local/cargo/registry/src/* \
    && find . -maxdepth 2 \( -iname 'licen[sc]e*' -o -iname 'copying*' -o -iname 'notice*' \) \
    -exec cp -r --parents {} /out/licences \; \
    && tar -czf /out/licences.tar.gz -C /out licences

FROM busybox:1.37-musl
COPY --from=build /out/bin/once /once
COPY --from=build /out/licences.tar.gz /licences.tar.gz
# The CA certificates for jobs that call HTTPS URLs.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
# A new volume inherits the owner of its mount point.
COPY --from=build --chown=65532:65532 /out/state /state
ENV ONCE_STATE_DIR=/state
USER 65532:65532
ENTRYPOINT ["/once"]
