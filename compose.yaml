# A three-node cluster on one host, with TLS and authentication. The client port of n1 is published,
# on loopback only. See docs/guide/deploy.md.
#
#   mkdir -m 700 secrets && openssl rand -hex 32 >secrets/cluster && chmod 644 secrets/cluster
#   docker compose up --build --wait
#   docker compose exec n1 hstore-cli set foo bar

name: hstore

x-node: &node
  build: .
  # The same on every node and at every start. The nodes create a cluster only if all three are
  # empty, so one that loses its volume rejoins.
  command: [start, --bootstrap-expect, "3", --seeds, "n1:2379,n2:2379,n3:2379"]
  secrets: [cluster]
  restart: unless-stopped
  stop_grace_period: 30s

x-settings: &settings
  HSTORE_CLUSTER: compose
  HSTORE_LISTEN: "*:2379"
  HSTORE_PEER_LISTEN: "*:2380"
  HSTORE_SECRET_FILE: /run/secrets/cluster
  HSTORE_NO_MDNS: "true"

# With `hostname`, hstore-cli and the health check reach their own node without DNS.
services:
  n1:
    <<: *node
    hostname: n1
    environment: {<<: *settings, HSTORE_NAME: n1, HSTORE_ADVERTISE: n1}
    volumes: ["n1:/var/lib/hstore"]
    ports: ["127.0.0.1:2379:2379"]

  n2:
    <<: *node
    hostname: n2
    environment: {<<: *settings, HSTORE_NAME: n2, HSTORE_ADVERTISE: n2}
    volumes: ["n2:/var/lib/hstore"]

  n3:
    <<: *node
    hostname: n3
    environment: {<<: *settings, HSTORE_NAME: n3, HSTORE_ADVERTISE: n3}
    volumes: ["n3:/var/lib/hstore"]

secrets:
  # Compose mounts the file with its mode on the host, so UID 10001 must be able to read it. The
  # directory keeps other users of the host out.
  cluster:
    file: ./secrets/cluster

volumes:
  n1:
  n2:
  n3:
