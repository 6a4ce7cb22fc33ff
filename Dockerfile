# A node in a container, with all engines. Clients from outside are let in once there is a password:
#   docker build -t nodedb-node .
#   docker run -d -p 6379:6379 -v nodedb:/data -v $PWD/password:/password:ro -e NODEDB_CLIENTS_PASSWORD_FILE=/password nodedb-node
FROM debian:12-slim AS build
RUN apt-get update && apt-get install -y --no-install-recommends \
    ca-certificates libc6-dev liblmdb-dev liburing-dev libssl-dev liblua5.1-0-dev libxxhash-dev \
    libutf8proc-dev libngtcp2-dev libngtcp2-crypto-gnutls-dev libgnutls28-dev libibverbs-dev xz-utils
COPY --from=mambaorg/micromamba:2 /bin/micromamba /usr/local/bin/micromamba
COPY . /src
RUN /src/tools/toolchain /opt/toolchain
ENV PATH=/opt/toolchain/bin:$PATH
# Debian 12's own LMDB fails on hosts with pages larger than 4 KiB.
RUN /src/tools/lmdb /opt/lmdb
RUN /opt/toolchain/python/bin/python -m venv /opt/nodedb-node && /opt/nodedb-node/bin/pip install --no-cache-dir -c /src/constraints.txt '/src[all]'

FROM debian:12-slim
RUN apt-get update && apt-get install -y --no-install-recommends \
    ca-certificates liburing2 libssl3 liblua5.1-0 libutf8proc2 libngtcp2-9 libngtcp2-crypto-gnutls2 \
    libgnutls30 libibverbs1 ibverbs-providers \
    && rm -rf /var/lib/apt/lists/* && useradd --system --uid 999 nodedb && install -d -o nodedb -m 700 /data
COPY --from=build /opt/lmdb /opt/lmdb
RUN echo /opt/lmdb >/etc/ld.so.conf.d/lmdb.conf && ldconfig
COPY --from=build /opt/toolchain/python /opt/toolchain/python
COPY --from=build /opt/nodedb-node /opt/nodedb-node
ENV PATH=/opt/nodedb-node/bin:$PATH NODEDB_NODE_DATA_DIR=/data NODEDB_NODE_BIND=0.0.0.0
USER nodedb
WORKDIR /data
VOLUME /data
EXPOSE 6379 6480
HEALTHCHECK --interval=30s --start-period=60s CMD ["nodedb-node", "status", "--data-dir", "/data"]
CMD ["nodedb-node", "start"]
