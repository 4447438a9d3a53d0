# A three-node cluster behind HAProxy. In this directory:
#   ../make-secrets secrets
#   docker compose up
name: ringbolt

x-node: &node
  image: ringbolt
  pull_policy: never
  restart: unless-stopped
  # Keep this above drain_time_max.
  stop_grace_period: 30s
  mem_limit: 1g
  cpus: 2
  read_only: true
  cap_drop: [ALL]
  # Without this profile the server uses epoll. Podman 4 cannot take it from Docker Compose: delete it there.
  security_opt: ["seccomp=../seccomp.json"]
  env_file: [secrets/route.env]
  configs: [{source: ringbolt, target: /etc/ringbolt/ringbolt.toml}]
  secrets: [access.conf, reader-token, ca.pem, node.pem, node.key]

services:
  bus-1:
    <<: *node
    # Builds the image of all nodes, if it is missing.
    build: {context: ../.., dockerfile: deploy/Containerfile}
    environment: {RINGBOLT_NAME: bus-1}
    volumes: ["bus-1:/var/lib/ringbolt"]
    networks: {default: {ipv4_address: 172.30.42.11}}
  bus-2:
    <<: *node
    environment: {RINGBOLT_NAME: bus-2}
    volumes: ["bus-2:/var/lib/ringbolt"]
    networks: {default: {ipv4_address: 172.30.42.12}}
  bus-3:
    <<: *node
    environment: {RINGBOLT_NAME: bus-3}
    volumes: ["bus-3:/var/lib/ringbolt"]
    networks: {default: {ipv4_address: 172.30.42.13}}
  proxy:
    image: docker.io/library/haproxy:lts
    restart: unless-stopped
    depends_on: [bus-1, bus-2, bus-3]
    configs: [{source: haproxy, target: /usr/local/etc/haproxy/haproxy.cfg}]
    ports: ["127.0.0.1:4222:4222", "127.0.0.1:7700:7700", "127.0.0.1:8080:8080"]
    networks: {default: {ipv4_address: 172.30.42.10}}

# The addresses are fixed, because the nodes trust only the proxy's and HAProxy resolves names once.
networks:
  default:
    ipam:
      config: [{subnet: 172.30.42.0/24}]

configs:
  ringbolt: {file: ringbolt.toml}
  haproxy: {file: ../proxies/haproxy.cfg}

secrets:
  access.conf: {file: secrets/access.conf}
  reader-token: {file: secrets/reader-token}
  ca.pem: {file: secrets/ca.pem}
  node.pem: {file: secrets/node.pem}
  node.key: {file: secrets/node.key}

volumes: {bus-1: {}, bus-2: {}, bus-3: {}}
