# Prometheus alerting rules. For details on an alert, run the command in its description on the
# affected host.
groups:
  - name: weave-net
    rules:
      # Job names depend on how Prometheus discovers targets, so a target counts as a router if it
      # has exported weave_build_info within the last day.
      - alert: WeaveRouterDown
        expr: up == 0 and on (job, instance) max_over_time(weave_build_info[1d])
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Prometheus cannot scrape the router on {{ $labels.instance }}."
          description: "Run 'weave status' to check whether the router is running. If it is not, its log shows why it stopped."
      - alert: WeaveCutOff
        expr: sum by (instance) (weave_unreachable_hosts) > 0 unless sum by (instance) (weave_hosts{state=~"connected|unencrypted|relayed|slow|lossy"}) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has no working connection to any other peer."
          description: "Run 'weave doctor' to see the cause and the fix."
      - alert: WeaveConnectionsFailing
        expr: weave_unreachable_hosts > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot reach {{ $value }} hosts."
          description: "Run 'weave doctor' to see the cause and the fix for each host."
      - alert: WeaveConnectionsUnsteady
        expr: increase(weave_connection_terminations_total[15m]) > 10
        labels: { severity: warning }
        annotations:
          summary: "Connections on {{ $labels.instance }} are flapping."
          description: "The router's log shows why each connection was closed."
      - alert: WeaveLossy
        expr: >-
          sum by (instance, peer) (increase(weave_peer_probes_total{result="lost"}[15m]))
          / sum by (instance, peer) (increase(weave_peer_probes_total[15m])) > 0.05
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the probes from {{ $labels.instance }} to {{ $labels.peer }} are being lost."
          description: "Run 'weave ping PEER --sweep' to check whether the loss depends on packet size."
      - alert: WeaveAddressInUseTwice
        expr: weave_ipam_duplicates > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} addresses on {{ $labels.instance }} are also in use on another host."
          description: "Run 'weave ipam check' to list the conflicting workloads."
      - alert: WeaveNoNewAddresses
        expr: max by (instance) (weave_ipam_held) > 0 or weave_ipam_pending_allocates > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "Workloads on {{ $labels.instance }} are waiting for an address."
          description: "Run 'weave ipam check' to see what is blocking allocation."
      - alert: WeaveRangeLost
        expr: weave_ipam_unreachable_ratio > 0.3
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the address range belongs to peers that cannot be reached."
          description: "Run 'weave ipam check' to list the peers and to see how to reclaim their addresses if they are permanently gone."
      - alert: WeaveProblem
        expr: sum without (severity) (weave_problems) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} reports the problem {{ $labels.code }}{{ with $labels.operation }} ({{ . }}){{ end }}."
          description: "Run 'weave status' to see the problem and its fix."
      - alert: WeavePoliciesNotEnforced
        expr: weavenpc_enforcing == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Network policies are not being enforced on {{ $labels.instance }}."
          description: "Run 'weave status npc' to see the cause."
      - alert: WeavePoliciesOutdated
        expr: weavenpc_failing_watches > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "Network policy updates are not reaching {{ $labels.instance }}."
          description: "Run 'weave status npc' to see why requests to the API server are failing."
