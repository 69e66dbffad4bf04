# Three nodes on one machine, to try a ring with containers.
#
#   quorate certs init --dir certs --cluster compose
#   for n in 1 2 3; do quorate certs issue --dir certs --node cache-$n; done
#   sudo chown 65532 certs/cache-?.key    # only the owner may read the keys
#   docker compose -f deploy/compose.yaml up --build
#
# Run an application in the network of its node (`network_mode: "service:host-1"`): it connects to
# 127.0.0.1:7379 with any Redis client, as with a sidecar.
#
# A mounted file does not follow its replacement: restart a node after you renew its certificate.
#
# To import, export or restore keys, see docs/getting-started.md#move-keys-with-compose.
name: quorate

# An idle container owns each network, as in a pod, so that an application keeps it when its node restarts.
x-host: &host
  image: busybox:1.38
  command: [sleep, infinity]
  init: true
  user: "65532"
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]

x-node: &node
  # Only cache-1 builds it: parallel builds of one tag can fail.
  image: quorate
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 40s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits:
    nofile: 65536
  mem_limit: 1g
  command: ["run"]

x-environment: &environment
  QUORATE_CLUSTER: compose
  QUORATE_CA_FILE: /etc/quorate/certs/ca.pem
  QUORATE_CERT_FILE: /etc/quorate/certs/node.pem
  QUORATE_KEY_FILE: /etc/quorate/certs/node.key
  QUORATE_DATA_DIR: /var/lib/quorate
  QUORATE_QUIC_LISTEN: 0.0.0.0:7479
  QUORATE_SEEDS: cache-1:7479,cache-2:7479,cache-3:7479
  QUORATE_BIRTH: cache-1,cache-2,cache-3
  QUORATE_HTTP_LISTEN: 0.0.0.0:7579
  # For import, export and verify. The image's volume is on disk, and /tmp is read-only.
  TMPDIR: /var/lib/quorate

services:
  host-1:
    <<: *host
    networks: {ring: {ipv4_address: 172.30.0.11, aliases: [cache-1]}}
  cache-1:
    <<: *node
    build: {context: .., dockerfile: deploy/Dockerfile}
    pull_policy: build
    network_mode: service:host-1
    environment:
      <<: *environment
      QUORATE_NODE: cache-1
      QUORATE_QUIC_ADVERTISE: 172.30.0.11:7479
    volumes:
      - ../certs/ca.pem:/etc/quorate/certs/ca.pem:ro
      - ../certs/cache-1.pem:/etc/quorate/certs/node.pem:ro
      - ../certs/cache-1.key:/etc/quorate/certs/node.key:ro
      - cache-1:/var/lib/quorate
  host-2:
    <<: *host
    networks: {ring: {ipv4_address: 172.30.0.12, aliases: [cache-2]}}
  cache-2:
    <<: *node
    depends_on: [cache-1]
    network_mode: service:host-2
    environment:
      <<: *environment
      QUORATE_NODE: cache-2
      QUORATE_QUIC_ADVERTISE: 172.30.0.12:7479
    volumes:
      - ../certs/ca.pem:/etc/quorate/certs/ca.pem:ro
      - ../certs/cache-2.pem:/etc/quorate/certs/node.pem:ro
      - ../certs/cache-2.key:/etc/quorate/certs/node.key:ro
      - cache-2:/var/lib/quorate
  host-3:
    <<: *host
    networks: {ring: {ipv4_address: 172.30.0.13, aliases: [cache-3]}}
  cache-3:
    <<: *node
    depends_on: [cache-1]
    network_mode: service:host-3
    environment:
      <<: *environment
      QUORATE_NODE: cache-3
      QUORATE_QUIC_ADVERTISE: 172.30.0.13:7479
    volumes:
      - ../certs/ca.pem:/etc/quorate/certs/ca.pem:ro
      - ../certs/cache-3.pem:/etc/quorate/certs/node.pem:ro
      - ../certs/cache-3.key:/etc/quorate/certs/node.key:ro
      - cache-3:/var/lib/quorate
  # For `docker compose run --rm tool import ...`. It reaches cache-1 at 127.0.0.1:7379.
  tool:
    image: quorate
    pull_policy: never
    profiles: [tool]
    network_mode: service:host-1
    # The first process of a container would ignore Ctrl-C.
    init: true
    healthcheck: {disable: true}
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    environment:
      TMPDIR: /var/lib/quorate
    command: [--help]

volumes:
  cache-1:
  cache-2:
  cache-3:

networks:
  ring:
    ipam:
      config: [{subnet: 172.30.0.0/24}]
