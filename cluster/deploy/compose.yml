# Three nodes, Prometheus and Grafana on one machine, without TLS. For trying things out.
# After the first start, create the cluster: docker compose exec n1 kvctl cluster init
name: quorate

x-node: &node
  build: { context: ../.., dockerfile: cluster/deploy/Dockerfile }
  environment:
    QUORATE_MEMBERS: n1=n1:7101/a,n2=n2:7101/b,n3=n3:7101/c
    QUORATE_INSECURE: 'true'
  restart: unless-stopped
  stop_grace_period: 20s
  ulimits: { nofile: 65536 }

services:
  n1:
    <<: *node
    command: [serve, --node, n1]
    ports: ['127.0.0.1:7101:7101']
    volumes: ['n1:/var/lib/quorate']
  n2:
    <<: *node
    command: [serve, --node, n2]
    ports: ['127.0.0.1:7102:7101']
    volumes: ['n2:/var/lib/quorate']
  n3:
    <<: *node
    command: [serve, --node, n3]
    ports: ['127.0.0.1:7103:7101']
    volumes: ['n3:/var/lib/quorate']
  prometheus:
    image: prom/prometheus:v3.5.0
    ports: ['127.0.0.1:9090:9090']
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./alerts.yml:/etc/prometheus/alerts.yml:ro
  grafana:
    image: grafana/grafana:12.1.0
    ports: ['127.0.0.1:3000:3000']
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: 'true'
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/quorate.json
    volumes:
      - ./dashboard.json:/etc/grafana/quorate.json:ro
      - ./grafana.yml:/etc/grafana/provisioning/datasources/prometheus.yml:ro

volumes: { n1: {}, n2: {}, n3: {} }
