name: shop

services:
  worker:
    build:
      context: ../..
      dockerfile: examples/containers/Dockerfile
    environment:
      # Without TLS only because the broker is on this private network.
      JMSCLIENT_URL: amqp://shop@artemis:5672?insecure_plain=yes
      JMSCLIENT_PASSWORD_FILE: /run/secrets/broker_password
      JMSCLIENT_HISTORY: redis://redis:6379/0
      JMSCLIENT_HTTP_TOKENS: operator:${HTTP_TOKEN:?see README.md}
      JMSCLIENT_WORKERS: "2"
      JMSCLIENT_GRACE: "30"
    secrets: [broker_password]
    ports: ["127.0.0.1:8161:8161"]
    # Longer than JMSCLIENT_GRACE, or Docker kills handlers that still run.
    stop_grace_period: 45s
    restart: unless-stopped
    # The worker retries until both are up. This makes them stop after the worker.
    depends_on: [artemis, redis]

  artemis:
    image: apache/activemq-artemis:2.40.0
    environment:
      ARTEMIS_USER: shop
      ARTEMIS_PASSWORD: ${BROKER_PASSWORD:?see README.md}
    volumes: ["artemis:/var/lib/artemis-instance"]
    restart: unless-stopped

  redis:
    image: redis:7.4
    # If Redis loses entries, duplicates run again.
    command: >-
      redis-server --appendonly yes --appendfsync always
      --maxmemory-policy noeviction
    volumes: ["redis:/data"]
    restart: unless-stopped

secrets:
  broker_password:
    environment: BROKER_PASSWORD

volumes:
  artemis:
  redis:
