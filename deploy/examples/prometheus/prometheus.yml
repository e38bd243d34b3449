global:
  scrape_interval: 5s

scrape_configs:
  - job_name: nodes
    dns_sd_configs:
      # tasks.SERVICE has one address for each task of the service.
      - names: [tasks.node-exporter]
        type: A
        port: 9100
        refresh_interval: 10s
