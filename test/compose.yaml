# What the tests need, for a machine with docker and without these servers:
#
#   scripts/services up     starts what is missing of it, and nothing else
#   docker compose -f test/compose.yaml down     stops it again
#
# Ports on loopback only, users and database as scripts/services expects them,
# nothing kept on disk.

name: idem

services:
  rabbitmq:
    image: rabbitmq:4-alpine
    # As root, an early health check would create an Erlang cookie that the server can't read.
    user: rabbitmq
    ports: ["127.0.0.1:5672:5672"]
    healthcheck:
      test: [CMD, rabbitmq-diagnostics, --quiet, check_port_connectivity]
      interval: 2s
      timeout: 10s
      retries: 30

  postgres:
    image: postgres:17-alpine
    environment:
      POSTGRES_PASSWORD: postgres
      POSTGRES_DB: test
    ports: ["127.0.0.1:5432:5432"]
    tmpfs: [/var/lib/postgresql/data]
    healthcheck:
      # Over TCP: the image's first start answers on its socket before it is ready.
      test: [CMD, pg_isready, --host=127.0.0.1, --username=postgres, --dbname=test]
      interval: 1s
      timeout: 5s
      retries: 60

  mysql:
    image: mariadb:11.4
    environment:
      MARIADB_ALLOW_EMPTY_ROOT_PASSWORD: "yes"
      MARIADB_DATABASE: test
    ports: ["127.0.0.1:3306:3306"]
    tmpfs: [/var/lib/mysql]
    healthcheck:
      test: [CMD, healthcheck.sh, --connect, --innodb_initialized]
      interval: 1s
      timeout: 5s
      retries: 60

  redis:
    image: redis:8-alpine
    command: [redis-server, --save, "", --appendonly, "no"]
    ports: ["127.0.0.1:6379:6379"]
    healthcheck:
      test: [CMD, redis-cli, ping]
      interval: 1s
      timeout: 5s
      retries: 30

  nats:
    image: nats:2-alpine
    command: [-js, -m, "8222"]
    ports: ["127.0.0.1:4222:4222"]
    healthcheck:
      test: [CMD, wget, -qO-, http://127.0.0.1:8222/healthz]
      interval: 1s
      timeout: 5s
      retries: 30
