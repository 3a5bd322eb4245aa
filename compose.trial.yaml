# A three-node cluster for a trial, without TLS or authentication. It is published on loopback only,
# but every user of this host has full access. For real data, use compose.yaml.
#
#   docker compose -f compose.trial.yaml up --wait
#   curl -X PUT -d '{"foo":"bar"}' localhost:8080/api/test
#   curl localhost:8080/api/test

name: hstore-trial

x-node: &node
  build: .
  command: >-
    start --insecure --no-mdns --listen *:2379 --peer-listen *:2380
    --cluster trial --bootstrap-expect 3 --seeds n1:2379,n2:2379,n3:2379
  # Makes `up --wait` last until the cluster accepts writes.
  healthcheck:
    test: [CMD, wget, -qO-, "http://127.0.0.1:2379/readyz"]
    interval: 2s
    start_period: 60s

services:
  n1:
    <<: *node
    hostname: n1
    environment: {HSTORE_NAME: n1, HSTORE_ADVERTISE: n1}
    volumes: ["n1:/var/lib/hstore"]
    ports: ["127.0.0.1:8080:2379"]

  n2:
    <<: *node
    hostname: n2
    environment: {HSTORE_NAME: n2, HSTORE_ADVERTISE: n2}
    volumes: ["n2:/var/lib/hstore"]

  n3:
    <<: *node
    hostname: n3
    environment: {HSTORE_NAME: n3, HSTORE_ADVERTISE: n3}
    volumes: ["n3:/var/lib/hstore"]

volumes:
  n1:
  n2:
  n3:
