# A demo cluster with simulated LND nodes. Start it with `docker compose -f deploy/try-out/compose.yaml up`. See README.md.
name: mux-try-out

x-programs: &programs
  image: ${MUX_TRY_OUT_IMAGE:-mux-try-out}
  build:
    context: ../..
    dockerfile: deploy/try-out/Containerfile

x-replica: &replica
  <<: *programs
  command: [muxd, run, --config, /muxd.toml]
  depends_on:
    files: {condition: service_completed_successfully}
    alice: {condition: service_started}
    bob: {condition: service_started}
  # A replica exits and restarts until the other containers have written the files that it needs.
  restart: on-failure
  # Use a short DNS timeout, because replicas look up containers that may not have started yet.
  dns_opt: ["timeout:1", "attempts:3"]

services:
  files:
    <<: *programs
    command: [sh, -c, "test -e /cluster/seed || muxd init --dir /cluster"]
    volumes: ["cluster:/cluster"]

  alice:
    <<: *programs
    command: [lndsim, --dir, /lnd, --alias, alice, --seed, "1", --listen, "0.0.0.0:10009", --control, "0.0.0.0:10010"]
    volumes: ["alice:/lnd"]
  bob:
    <<: *programs
    command: [lndsim, --dir, /lnd, --alias, bob, --seed, "2", --listen, "0.0.0.0:10009", --control, "0.0.0.0:10010"]
    volumes: ["bob:/lnd"]

  replica-1:
    <<: *replica
    environment: &environment
      MUXCLI_CONFIG: /muxd.toml
      MUX__CLUSTER__REPLICA_ID: 1
      MUX__RAFT__TLS_CERT: /cluster/replica-1/raft.pem
      MUX__RAFT__TLS_KEY: /cluster/replica-1/raft.key
    ports: ["127.0.0.1:${MUX_TRY_OUT_PORT:-10009}:10009"]
    volumes: ["./muxd.toml:/muxd.toml:ro", "cluster:/cluster:ro", "alice:/lnd/alice:ro", "bob:/lnd/bob:ro", "replica-1:/data"]
  replica-2:
    <<: *replica
    environment:
      <<: *environment
      MUX__CLUSTER__REPLICA_ID: 2
      MUX__RAFT__TLS_CERT: /cluster/replica-2/raft.pem
      MUX__RAFT__TLS_KEY: /cluster/replica-2/raft.key
    volumes: ["./muxd.toml:/muxd.toml:ro", "cluster:/cluster:ro", "alice:/lnd/alice:ro", "bob:/lnd/bob:ro", "replica-2:/data"]
  replica-3:
    <<: *replica
    environment:
      <<: *environment
      MUX__CLUSTER__REPLICA_ID: 3
      MUX__RAFT__TLS_CERT: /cluster/replica-3/raft.pem
      MUX__RAFT__TLS_KEY: /cluster/replica-3/raft.key
    volumes: ["./muxd.toml:/muxd.toml:ro", "cluster:/cluster:ro", "alice:/lnd/alice:ro", "bob:/lnd/bob:ro", "replica-3:/data"]

volumes:
  cluster:
  alice:
  bob:
  replica-1:
  replica-2:
  replica-3:
