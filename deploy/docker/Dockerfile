# From the root of the repository: docker build -f deploy/docker/Dockerfile -t rumour:0.7.0 .
# To use the release archive's binary and compile nothing, unpack the archive and add --build-context release=FOLDER.

# The first and the last stage are of one Debian release, so that the binary finds the glibc it was linked against.
FROM rust:1.100-trixie AS build
WORKDIR /src
COPY . .
# The build context has no .git. Pass --build-arg RUMOUR_COMMIT="$(git rev-parse HEAD)" to have the binary name its commit.
ARG RUMOUR_COMMIT
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target \
    cargo build --locked --release -p rumour \
    && mkdir -p /out/bin /out/share/doc/rumour \
    && deploy/licences >/out/share/doc/rumour/libraries \
    && strip --strip-debug -o /out/bin/rumour target/release/rumour

# This stage has the layout of the release archive, which can therefore replace it.
FROM scratch AS release
COPY --from=build /out /

# The last stage has no program that could create a folder.
FROM scratch AS empty
WORKDIR /state

FROM gcr.io/distroless/cc-debian13:nonroot
LABEL org.opencontainers.image.title="rumour" \
      org.opencontainers.image.description="A peer-to-peer cache for Redis clients" \
      org.opencontainers.image.licenses="MIT OR Apache-2.0"
COPY --from=release --chmod=755 /bin/rumour /usr/bin/rumour
COPY LICENSE-APACHE LICENSE-MIT /usr/share/doc/rumour/
COPY --from=release /share/doc/rumour/libraries /usr/share/doc/rumour/
# A new volume takes its owner from the folder that it covers.
COPY --from=empty --chown=65532:65532 /state /var/lib/rumour
# The user is numeric, because Kubernetes cannot verify that a named user is not root.
USER 65532:65532
# A rumour.toml mounted here is read. The image sets no variable, which would override it, so its ports stay on loopback unless configured.
WORKDIR /etc/rumour
EXPOSE 7400/udp 6379/tcp
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s CMD ["/usr/bin/rumour", "health"]
ENTRYPOINT ["/usr/bin/rumour"]
CMD ["run"]
