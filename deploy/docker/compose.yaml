# Three nodes on one machine. Copy this file beside a folder `etc` with the keys and users: see docs/operate/deploying.md.
name: rumour

x-node: &node
  image: rumour:0.7.0
  # The image is built from deploy/docker/Dockerfile.
  pull_policy: never
  restart: unless-stopped
  # Covers a snapshot, the handover and 10 s for the last writes. Most stops take seconds.
  stop_grace_period: 10m
  mem_limit: 1g
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # Checks readiness, for `up --wait` and an application's `depends_on`. The nodes must not depend on each other,
  # because none is ready alone.
  healthcheck:
    test: [CMD, /usr/bin/rumour, health, --ready]
    interval: 5s
    timeout: 5s
    start_period: 10m

x-settings: &settings
  # For a shared cache, put `RUMOUR_PRESET=` into a file `.env` beside this one.
  RUMOUR_PRESET: ${RUMOUR_PRESET-one-redis}
  RUMOUR_SEEDS: rumour-1:7400,rumour-2:7400,rumour-3:7400
  RUMOUR_KEY_FILE: /etc/rumour/cluster.key
  RUMOUR_REDIS: 0.0.0.0:6379
  RUMOUR_REDIS_USERS_FILE: /etc/rumour/users.acl
  RUMOUR_REDIS_CERT_FILE: /etc/rumour/tls.crt
  RUMOUR_REDIS_CERT_KEY_FILE: /etc/rumour/tls.key
  RUMOUR_ADMIN: 127.0.0.1:7480
  RUMOUR_SNAPSHOTS: /var/lib/rumour/snapshots
  RUMOUR_HANDOVER_TIMEOUT: 300s
  # A container that exited after `rumour leave` would be started again, as a new member.
  RUMOUR_STAY_AFTER_LEAVE: "true"
  RUMOUR_LEFT_FILE: /var/lib/rumour/left

services:
  rumour-1:
    <<: *node
    environment:
      <<: *settings
      RUMOUR_NAME: rumour-1
      RUMOUR_REDIS_ADVERTISE: rumour-1:6379
    volumes:
      - ./etc:/etc/rumour:ro
      - state-1:/var/lib/rumour
  rumour-2:
    <<: *node
    environment:
      <<: *settings
      RUMOUR_NAME: rumour-2
      RUMOUR_REDIS_ADVERTISE: rumour-2:6379
    volumes:
      - ./etc:/etc/rumour:ro
      - state-2:/var/lib/rumour
  rumour-3:
    <<: *node
    environment:
      <<: *settings
      RUMOUR_NAME: rumour-3
      RUMOUR_REDIS_ADVERTISE: rumour-3:6379
    volumes:
      - ./etc:/etc/rumour:ro
      - state-3:/var/lib/rumour

volumes:
  state-1:
  state-2:
  state-3:
