# For `docker compose --profile watch up`. For servers of your own see docs/metrics.md.
global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files: [/etc/prometheus/alerts.yml]
scrape_configs:
  - job_name: emberkeep
    # EmberkeepWritesBlocked needs this to fire within 10 seconds.
    scrape_interval: 2s
    static_configs:
      # With the profiles `three` and `six` add node1:8080 to node6:8080.
      - targets: ["server:8080", "replica:8080"]
