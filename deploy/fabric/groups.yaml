# What the cities get. A key in a site's own file wins over these documents: docs/operate/settings.md.
apiVersion: fanout/v1
kind: Group
metadata: {name: cities}
spec:
  groups: ['hq/*/*']
  labels: {tier: city}
  subscribe: {repositories: ['shop/**'], keep: 3}
---
apiVersion: fanout/v1
kind: Group
metadata: {name: shenzhen}
spec:
  groups: [hq/guangdong/shenzhen]
  displayName: 深圳
