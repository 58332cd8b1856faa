apiVersion: fanout/v1
kind: Plan
metadata: {name: release}
spec:
  timezone: Europe/Berlin
  defaults: {maxConcurrent: 25%, maxFailures: 0, soak: 10m, onFailure: pause, onOffline: skip, deadline: 6h}
  waves:
  - name: canary
    groups: [hq/guangdong/shenzhen, 'hq/hubei/*']
    maxConcurrent: 4
    maxFailures: 5%
    soak: 1h30m
    gates:
      before: [{approval: {}}]
      after: [{check: {url: 'http://metrics.example.com/ok', interval: 30s, timeout: 10m}}]
    window: {allow: ['0 1 * * * / 4h', '0 22 * * sat,sun / 90m']}
    onFailure: rollback
    onOffline: wait
    deadline: 0
  - name: provinces
    selector: {matchLabels: {tier: province}}
    onFailure: abort
    onOffline: fail
  - name: rest
    groups: ['**']
