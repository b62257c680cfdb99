# promtool test rules alerts_timing_test.yml
#
# The tests in which seconds count. promtool evaluates all rules of a test file at one interval, and alerts_test.yml covers hours.
rule_files: [alerts.yml]
evaluation_interval: 1s

tests:
  - name: EmberkeepWritesBlocked fires within 10 seconds, and ends with the outage
    interval: 2s
    input_series:
      # Writes stop right after the scrape at 20 s, and work again at 44 s.
      - { series: 'emberkeep_replica_set_writable{job="emberkeep", set="1", instance="left alone"}', values: '1x10 0x10 1x10' }
      - { series: 'emberkeep_replica_set_writable{job="emberkeep", set="1", instance="killed"}', values: '1x10 stale' }
    promql_expr_test:
      - expr: count by (alertname, set) (ALERTS{alertstate="firing"})
        eval_time: 28s
        exp_samples: [{ labels: '{alertname="EmberkeepWritesBlocked", set="1"}', value: 1 }]
      - { expr: ALERTS, eval_time: 45s, exp_samples: [] }

  - name: failovers that two scrapes meet wake nobody
    interval: 2s
    input_series:
      - { series: 'emberkeep_replica_set_writable{job="emberkeep", instance="a"}', values: '1x10 0 0 1 1 0 0 1x20' }
    promql_expr_test:
      - { expr: 'last_over_time(ALERTS{alertstate="firing"}[5m])', eval_time: 1m, exp_samples: [] }

  - name: at a long scrape interval a failover wakes nobody, and an outage does
    interval: 15s
    input_series:
      - { series: 'emberkeep_replica_set_writable{job="emberkeep", set="failover", instance="a"}', values: '1 1 0 1 1' }
      - { series: 'emberkeep_replica_set_writable{job="emberkeep", set="outage", instance="b"}', values: '1 1 0 0 0' }
    promql_expr_test:
      - expr: count by (alertname, set) (last_over_time(ALERTS{alertstate="firing"}[5m]))
        eval_time: 49s
        exp_samples: [{ labels: '{alertname="EmberkeepWritesBlocked", set="outage"}', value: 1 }]
