# Three members on one machine, for development. They serve Redis clients that have the password: other containers at
# cache-1:7379 and so on, and this machine at 127.0.0.1:7379 to 7381. Needs Docker 26 or later.
#
#   docker build -f deploy/Dockerfile -t quorate .
#   docker compose -f deploy/compose.ring.yaml run --rm init    # once: writes the bundles to a volume
#   export QUORATE_RESP_PASSWORD=...                            # or QUORATE_PROTECTED_MODE=false, for no password
#   docker compose -f deploy/compose.ring.yaml up
#
# To import, export or restore keys, see docs/getting-started.md#move-keys-with-compose.
name: quorate-ring

x-container: &container
  image: ${QUORATE_IMAGE:-quorate}
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  environment: &environment
    QUORATE_RESP_PASSWORD: "${QUORATE_RESP_PASSWORD:-}"
    # For import, export and verify. The image's volume is on disk, and /tmp is read-only.
    TMPDIR: /var/lib/quorate

x-member: &member
  <<: *container
  environment:
    <<: *environment
    QUORATE_RESP_LISTEN: 0.0.0.0:7379
    QUORATE_PROTECTED_MODE: "${QUORATE_PROTECTED_MODE:-true}"
  restart: unless-stopped
  stop_grace_period: 40s
  ulimits:
    nofile: 65536
  mem_limit: 1g

services:
  init:
    <<: *container
    profiles: [init]
    network_mode: none
    volumes: ["bundles:/var/lib/quorate"]
    command:
      - init
      - cache-1=172.30.1.11
      - cache-2=172.30.1.12
      - cache-3=172.30.1.13
  cache-1:
    <<: *member
    networks: {ring: {ipv4_address: 172.30.1.11}}
    ports: ["127.0.0.1:7379:7379"]
    volumes:
      - {type: volume, source: bundles, target: /etc/quorate, read_only: true, volume: {subpath: quorate-cluster/cache-1}}
      - cache-1:/var/lib/quorate
  cache-2:
    <<: *member
    networks: {ring: {ipv4_address: 172.30.1.12}}
    ports: ["127.0.0.1:7380:7379"]
    volumes:
      - {type: volume, source: bundles, target: /etc/quorate, read_only: true, volume: {subpath: quorate-cluster/cache-2}}
      - cache-2:/var/lib/quorate
  cache-3:
    <<: *member
    networks: {ring: {ipv4_address: 172.30.1.13}}
    ports: ["127.0.0.1:7381:7379"]
    volumes:
      - {type: volume, source: bundles, target: /etc/quorate, read_only: true, volume: {subpath: quorate-cluster/cache-3}}
      - cache-3:/var/lib/quorate
  # For `docker compose run --rm tool import ...`. It reaches cache-1 at 127.0.0.1:7379.
  tool:
    <<: *container
    profiles: [tool]
    network_mode: service:cache-1
    # The first process of a container would ignore Ctrl-C.
    init: true
    healthcheck: {disable: true}
    command: [--help]

volumes:
  bundles:
  cache-1:
  cache-2:
  cache-3:

networks:
  ring:
    ipam:
      config: [{subnet: 172.30.1.0/24}]
