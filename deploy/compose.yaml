# Three nodes on one machine, to try a ring with containers.
#
#   quorate certs init --dir certs --cluster compose
#   for n in 1 2 3; do quorate certs issue --dir certs --node cache-$n; done
#   sudo chown -R 65532 certs        # only the owner may read the keys
#   docker compose -f deploy/compose.yaml up --build
#
# Run an application in the network of its node (`network_mode: "service:cache-1"`): it connects to
# 127.0.0.1:7379 with any Redis client, as with a sidecar.
name: quorate

x-node: &node
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  image: quorate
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
  QUORATE_DATA_DIR: /var/lib/quorate
  QUORATE_QUIC_LISTEN: 0.0.0.0:7479
  QUORATE_SEEDS: cache-1:7479,cache-2:7479,cache-3:7479
  QUORATE_BIRTH: cache-1,cache-2,cache-3
  QUORATE_HTTP_LISTEN: 0.0.0.0:7579

services:
  cache-1:
    <<: *node
    environment:
      <<: *environment
      QUORATE_NODE: cache-1
      QUORATE_CERT_FILE: /etc/quorate/certs/cache-1.pem
      QUORATE_KEY_FILE: /etc/quorate/certs/cache-1.key
      QUORATE_QUIC_ADVERTISE: 172.30.0.11:7479
    networks: {ring: {ipv4_address: 172.30.0.11}}
    volumes: ["../certs:/etc/quorate/certs:ro", "cache-1:/var/lib/quorate"]
  cache-2:
    <<: *node
    environment:
      <<: *environment
      QUORATE_NODE: cache-2
      QUORATE_CERT_FILE: /etc/quorate/certs/cache-2.pem
      QUORATE_KEY_FILE: /etc/quorate/certs/cache-2.key
      QUORATE_QUIC_ADVERTISE: 172.30.0.12:7479
    networks: {ring: {ipv4_address: 172.30.0.12}}
    volumes: ["../certs:/etc/quorate/certs:ro", "cache-2:/var/lib/quorate"]
  cache-3:
    <<: *node
    environment:
      <<: *environment
      QUORATE_NODE: cache-3
      QUORATE_CERT_FILE: /etc/quorate/certs/cache-3.pem
      QUORATE_KEY_FILE: /etc/quorate/certs/cache-3.key
      QUORATE_QUIC_ADVERTISE: 172.30.0.13:7479
    networks: {ring: {ipv4_address: 172.30.0.13}}
    volumes: ["../certs:/etc/quorate/certs:ro", "cache-3:/var/lib/quorate"]

volumes:
  cache-1:
  cache-2:
  cache-3:

networks:
  ring:
    ipam:
      config: [{subnet: 172.30.0.0/24}]
