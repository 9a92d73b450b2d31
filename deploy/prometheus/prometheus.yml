# Scrapes three nodes and evaluates rules.yml. The host names are those of deploy/compose; change
# `targets` for other hosts. Keep `job_name`, which the rules and the Grafana dashboard select on.
# To monitor several clusters, add a `static_configs` entry with a distinct `cluster` label for each.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - rules.yml

# To send notifications, configure an Alertmanager:
#alerting:
#  alertmanagers:
#    - static_configs:
#        - targets: ["alertmanager:9093"]

scrape_configs:
  - job_name: holdfast
    metrics_path: /metrics
    static_configs:
      - targets: ["holdfast-1:8080", "holdfast-2:8080", "holdfast-3:8080"]
        labels: {cluster: holdfast}
    # If the admin port uses TLS:
    #scheme: https
    #tls_config:
    #  ca_file: /etc/prometheus/holdfast-ca.pem
    # If admin.metrics_auth is true, provide a token with the viewer role:
    #authorization:
    #  credentials_file: /etc/prometheus/holdfast-token
