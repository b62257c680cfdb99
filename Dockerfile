# The image holds the server and the three libraries that it is linked to: no shell, no package manager.
#
#   docker build -t emberkeep .
#   docker run -p 127.0.0.1:8080:8080 -v emberkeep:/data emberkeep --insecure-no-auth
#
# deploy/README.md says how to run it with a key, and describes the variant `--target redis`.
FROM rust:1.100-slim-bookworm AS build
WORKDIR /src
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/src/target \
    cargo build --release --locked && deploy/image-root target/release/emberkeep /image && mkdir /data

# This variant replaces the official Redis image, so it has a shell, redis-cli, and the same user and directory.
# The group of /data lets root write there without capabilities.
FROM debian:bookworm-slim AS redis
RUN groupadd --system --gid 999 redis && useradd --system --gid redis --uid 999 --home-dir /data redis && \
    apt-get update && apt-get install --yes --no-install-recommends redis-tools ca-certificates && rm -rf /var/lib/apt/lists/* && \
    install -d -m 775 -o redis -g root /data && \
    ln -s redis-server /usr/local/bin/valkey-server && ln -s /usr/bin/redis-cli /usr/local/bin/valkey-cli
COPY --from=build /image/emberkeep /usr/local/bin/
COPY --from=build /image/usr/share/doc /usr/share/doc
COPY deploy/redis-image/docker-entrypoint.sh deploy/redis-image/redis-server /usr/local/bin/
COPY deploy/redis-image/defaults.conf /etc/emberkeep/
VOLUME /data
WORKDIR /data
EXPOSE 6379
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["redis-server"]

FROM scratch
COPY --from=build /image /
COPY --from=build --chown=65532:65532 /data /data
# By number, so that Kubernetes can see that it is not root.
USER 65532:65532
# Without -v the data is in a volume without a name, not in the container: it survives a restart and a crash.
VOLUME /data
# Other containers and published ports reach only this address. The server refuses it without a key, unless it is
# told that none is needed.
ENV EMBERKEEP_BIND=0.0.0.0 EMBERKEEP_DATA_DIR=/data
# A key takes as much memory here as outside: it is the same program with the same allocator (glibc, which the server
# tunes itself; musl needs more and is slower). No MALLOC_ variable is set, because those would override that.
EXPOSE 8080 6379
# Failures do not count while the server loads its data.
HEALTHCHECK --interval=5s --timeout=3s --start-period=10m CMD ["/emberkeep", "health", "--ready"]
ENTRYPOINT ["/emberkeep"]
