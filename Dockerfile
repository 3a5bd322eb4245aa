# Images with static binaries, BusyBox and CA certificates; see docs/guide/deploy.md.
#
#   docker build --tag hstore:local .
#   docker build --tag etcd:0.6.0 --target etcd .
#
# The targets `tools` and `etcd-tools` add Debian's etcdctl and etcdutl to these.

FROM rust:1.95-slim-bookworm AS build
WORKDIR /src
COPY . .
# The commit that `--version` shows: --build-arg HSTORE_COMMIT=$(git rev-parse HEAD)
ARG HSTORE_COMMIT
RUN target=$(rustc --print host-tuple) \
    && cargo build --profile dist --locked --config packaging/static.toml --target "$target" \
        --package hstore-server --package hstore-cli \
    && install --strip -D -t /out/bin "target/$target/dist/hstore-server" "target/$target/dist/hstore-cli" \
    && cargo xtask notices /out

# To skip the compilation, unpack a static tarball and pass --build-context prefix=DIRECTORY.
FROM scratch AS prefix
COPY --from=build /out/ /

FROM debian:bookworm-slim AS system
RUN apt-get update && apt-get install --yes --no-install-recommends busybox-static ca-certificates
RUN mkdir /out /volume && mkdir -m 1777 /out/tmp \
    && cp --parents /bin/busybox /etc/ssl/certs/ca-certificates.crt \
        /usr/share/doc/busybox-static/copyright /usr/share/doc/ca-certificates/copyright \
        /usr/share/common-licenses/GPL-2 /usr/share/common-licenses/LGPL-2.1 /out \
    && for name in $(busybox --list | grep -vx busybox); do ln -s busybox "/out/bin/$name"; done \
    && printf 'root:x:0:0::/:/bin/sh\nhstore:x:10001:10001::/tmp:/bin/sh\n' >/out/etc/passwd \
    && printf 'root:x:0:\nhstore:x:10001:\n' >/out/etc/group \
    && mkdir -m 770 /volume/hstore && mkdir -p /out/var/lib

FROM debian:trixie-slim AS etcd-client
RUN apt-get update && apt-get install --yes --no-install-recommends etcd-client etcd-server
RUN install -D -t /out/usr/local/bin /usr/bin/etcdctl /usr/bin/etcdutl \
    && cp --parents $(ldd /out/usr/local/bin/* | grep -o '\s/\S*' | sort -u) \
        /usr/share/doc/etcd-client/copyright /usr/share/doc/libc6/copyright \
        /usr/share/common-licenses/Apache-2.0 /out

FROM scratch AS base
COPY --from=system /out/ /
COPY --from=prefix /bin/ /usr/local/bin/
COPY --from=prefix /share/licenses/ /usr/share/licenses/
# The node registers in HSTORE_RUNTIME_DIR, where hstore-cli finds its address and credentials.
ENV PATH=/usr/local/bin:/bin HSTORE_RUNTIME_DIR=/tmp/hstore
EXPOSE 2379 2380
STOPSIGNAL SIGTERM

# Like etcd's image, this one runs as root and has no entry point.
FROM base AS etcd
RUN ln -s hstore-server /usr/local/bin/etcd
CMD ["/usr/local/bin/etcd"]

FROM etcd AS etcd-tools
COPY --from=etcd-client /out/ /

FROM base AS node
# A UID that the platform assigns has group 0.
COPY --from=system --chown=10001:0 /volume/ /var/lib/
USER 10001
WORKDIR /var/lib/hstore
VOLUME /var/lib/hstore
ENV HSTORE_DATA=/var/lib/hstore/data
# Exit code 6 counts as healthy: the node responded, but requires credentials. With your own
# certificates, set HSTORE_CACERT so that the check uses TLS.
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s --retries=3 \
    CMD hstore-cli --timeout 3s status >/dev/null 2>&1 || [ "$?" -eq 6 ]
ENTRYPOINT ["hstore-server"]
CMD ["start"]

FROM node AS tools
COPY --from=etcd-client /out/ /

FROM node AS hstore
