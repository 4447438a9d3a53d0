# Scrapes one local server. Prometheus and ringbolt both default to port 9090, so start it with:
#
#   prometheus --config.file deploy/monitoring/prometheus.yml --web.listen-address 127.0.0.1:9091
global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files: [alerts.yml]
scrape_configs:
  - job_name: ringbolt
    # For servers with logins, or on other hosts:
    # scheme: https
    # authorization: {credentials_file: prometheus.token}
    static_configs:
      - targets: ["127.0.0.1:9090"]
