name: shop

services:
  worker:
    build:
      context: ../../..
      dockerfile: examples/containers/ibm_mq/Dockerfile
    environment:
      JMSCLIENT_URL: ibmmq://app@mq:1414/QM1?channel=APP.SVRCONN&tls=yes&peer_name=CN%3DQM1
      JMSCLIENT_PASSWORD_FILE: /run/secrets/broker_password
      JMSCLIENT_HISTORY: sqlite:/data/history.db
      JMSCLIENT_HTTP_TOKENS: operator:${HTTP_TOKEN:?set a token for the console}
      JMSCLIENT_GRACE: "30"
      # Each worker process has a heap. Leave room for Python and Java in mem_limit.
      JMSCLIENT_JVM_OPTIONS: >-
        -Xmx256m
        -Djavax.net.ssl.trustStore=/run/secrets/trust_store
        -Djavax.net.ssl.trustStorePassword=changeit
    mem_limit: 768m
    read_only: true
    tmpfs: [/tmp]
    volumes: ["history:/data"]
    secrets: [broker_password, trust_store]
    ports: ["127.0.0.1:8161:8161"]
    stop_grace_period: 45s
    restart: unless-stopped

# User 10001 must be able to read both files.
secrets:
  broker_password:
    file: password.txt
  trust_store:
    # keytool -importcert -file ca.pem -keystore trust.p12 -storepass changeit
    file: trust.p12

volumes:
  history:
