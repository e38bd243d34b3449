services:
  prometheus:
    image: prom/prometheus:v3.0.0
    volumes: ["./files/prometheus.yml:/etc/prometheus/prometheus.yml:ro"]
  grafana:
    image: grafana/grafana:11.3.0
    user: "472"
    configs: [{source: sources, target: /etc/grafana/provisioning/datasources/all.yaml}]
  node-exporter:
    image: prom/node-exporter:v1.8.2
    pid: host
    volumes: ["/:/host:ro,rslave"]
    deploy: {mode: global}
configs:
  sources:
    content: "datasources: [{type: prometheus, url: 'http://prometheus:9090'}]"
