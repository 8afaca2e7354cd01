# Three nodes on one machine: docker compose -f deploy/compose.yaml up
#
# Ports 7301 to 7303 (HTTP) and 7501 to 7503 (Redis) are published only on loopback, so there is no token.
# Nodes advertise their container names, so run Sentinel clients (port 7801) and commands that contact several nodes
# inside a container: docker compose -f deploy/compose.yaml exec n1 steadfast cluster status
name: steadfast

x-settings: &settings
  STEADFAST_INSECURE: "yes"
  STEADFAST_SENTINEL: 0.0.0.0:7801
  STEADFAST_SEEDS: n1:7401,n2:7401,n3:7401
  STEADFAST_CLUSTER_SIZE: "3"

x-node: &node
  image: steadfast:0.7.0
  build: { context: .., dockerfile: deploy/Dockerfile }
  restart: on-failure
  stop_grace_period: 15s
  healthcheck:
    test: [CMD, steadfast, node, list, --quiet]
    interval: 10s

services:
  n1:
    <<: *node
    environment:
      <<: *settings
      STEADFAST_ADVERTISE_HTTP: n1:7301
      STEADFAST_ADVERTISE_PEER: n1:7401
    ports: ["127.0.0.1:7301:7301", "127.0.0.1:7501:7501"]
    volumes: ["n1:/data"]
  n2:
    <<: *node
    environment:
      <<: *settings
      STEADFAST_ADVERTISE_HTTP: n2:7301
      STEADFAST_ADVERTISE_PEER: n2:7401
    ports: ["127.0.0.1:7302:7301", "127.0.0.1:7502:7501"]
    volumes: ["n2:/data"]
  n3:
    <<: *node
    environment:
      <<: *settings
      STEADFAST_ADVERTISE_HTTP: n3:7301
      STEADFAST_ADVERTISE_PEER: n3:7401
    ports: ["127.0.0.1:7303:7301", "127.0.0.1:7503:7501"]
    volumes: ["n3:/data"]

volumes: { n1: {}, n2: {}, n3: {} }
