# A small image with hstore-server and hstore-cli; see docs/guide/deploy.md.

FROM rust:1.95-slim-bookworm AS build
WORKDIR /src
COPY . .
# The commit that `--version` shows: --build-arg HSTORE_COMMIT=$(git rev-parse HEAD)
ARG HSTORE_COMMIT
RUN cargo build --profile dist --locked --package hstore-server --package hstore-cli --bins \
    && mkdir /out \
    && strip -o /out/hstore-server target/dist/hstore-server \
    && strip -o /out/hstore-cli target/dist/hstore-cli

FROM debian:bookworm-slim
RUN useradd --system --uid 10001 --no-create-home --shell /usr/sbin/nologin hstore \
    && install --directory --owner=10001 --group=10001 --mode=0700 /var/lib/hstore
COPY --from=build /out/ /usr/local/bin/
USER 10001
WORKDIR /var/lib/hstore
VOLUME /var/lib/hstore
# The node registers in HSTORE_RUNTIME_DIR, where hstore-cli finds its address and credentials.
ENV HSTORE_DATA=/var/lib/hstore/data \
    HSTORE_RUNTIME_DIR=/tmp/hstore
EXPOSE 2379 2380
STOPSIGNAL SIGTERM
# Exit code 6 counts as healthy: the node responded, but requires credentials. With your own
# certificates, set HSTORE_CACERT so that the check uses TLS.
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s --retries=3 \
    CMD hstore-cli --timeout 3s status >/dev/null 2>&1 || [ "$?" -eq 6 ]
ENTRYPOINT ["hstore-server"]
CMD ["start"]
