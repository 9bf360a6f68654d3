# Three sidecars on one Redis, with a manager and a load balancer. docs/cluster.md explains the file.
#   docker compose --file cluster/compose.yaml up --build --wait
#   docker compose --file cluster/compose.yaml exec node1 aft put greeting hello
#   docker compose --file cluster/compose.yaml exec node2 aft get greeting
name: aft

x-aft: &aft
  image: aft-sidecar:0.10.0
  # The service `manager` builds the image.
  pull_policy: never
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *aft
  command: [sidecar]
  # A sidecar drains for up to 5 s, and closes its store within another 5 s.
  stop_grace_period: 15s
  depends_on:
    redis: {condition: service_healthy}
    manager: {condition: service_healthy}

x-node-options: &node-options
  AFT_STORAGE: redis
  AFT_REDIS_URL: redis://redis:6379
  AFT_MANAGER: 172.28.0.10
  AFT_CLUSTER_KEY: /var/lib/aft-key/cluster.pem

services:
  # Writes the cluster key at the first start, and ends.
  key:
    <<: *aft
    command: [keys, new, --if-missing, /var/lib/aft-key/cluster.pem]
    restart: "no"
    healthcheck: {disable: true}
    volumes: ["key:/var/lib/aft-key"]

  redis:
    image: redis:8.8-trixie
    # With these options, Redis has a commit on its disk before it answers, and evicts nothing.
    command: [redis-server, --appendonly, "yes", --appendfsync, always, --maxmemory-policy, noeviction]
    restart: unless-stopped
    volumes: ["redis:/data"]
    healthcheck:
      test: [CMD, redis-cli, ping]
      interval: 2s
      retries: 30

  manager:
    <<: *aft
    build: {context: .., dockerfile: cluster/Dockerfile}
    command: [manager]
    environment:
      AFT_IP: 172.28.0.10
      AFT_ADMIN: 0.0.0.0:9466
      AFT_CLUSTER_KEY: /var/lib/aft-key/cluster.pem
    depends_on:
      key: {condition: service_completed_successfully}
    volumes: ["key:/var/lib/aft-key:ro"]
    networks:
      default: {ipv4_address: 172.28.0.10}

  lb:
    <<: *aft
    command: [lb]
    environment:
      AFT_IP: 172.28.0.11
      AFT_MANAGER: 172.28.0.10
      AFT_HTTP: 0.0.0.0:8080
      AFT_ADMIN: 0.0.0.0:9468
      AFT_CLUSTER_KEY: /var/lib/aft-key/cluster.pem
    volumes: ["key:/var/lib/aft-key:ro"]
    depends_on:
      manager: {condition: service_healthy}
    ports: ["127.0.0.1:8080:8080"]
    networks:
      default: {ipv4_address: 172.28.0.11}

  node1:
    <<: *node
    environment:
      <<: *node-options
      AFT_IP: 172.28.0.21
    volumes: ["requests1:/requests", "key:/var/lib/aft-key:ro"]
    networks:
      default: {ipv4_address: 172.28.0.21}

  node2:
    <<: *node
    environment:
      <<: *node-options
      AFT_IP: 172.28.0.22
    volumes: ["requests2:/requests", "key:/var/lib/aft-key:ro"]
    networks:
      default: {ipv4_address: 172.28.0.22}

  node3:
    <<: *node
    environment:
      <<: *node-options
      AFT_IP: 172.28.0.23
    volumes: ["requests3:/requests", "key:/var/lib/aft-key:ro"]
    networks:
      default: {ipv4_address: 172.28.0.23}

# A container with functions mounts the sockets of one node at /requests, and has `group_add: ["10001"]`.
volumes:
  key:
  redis:
  requests1:
  requests2:
  requests3:

networks:
  default:
    # Nodes call each other by IP address. Docker chooses other addresses only from `ip_range`.
    ipam:
      config: [{subnet: 172.28.0.0/24, ip_range: 172.28.0.128/25}]
