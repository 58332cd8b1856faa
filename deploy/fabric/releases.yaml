# Images of the shop wait for a promotion, which goes out in two waves: docs/release/rollouts.md.
apiVersion: fanout/v1
kind: Policy
metadata: {name: shop}
spec:
  repositories: ['shop/**']
  delivery: staged
---
apiVersion: fanout/v1
kind: Plan
metadata: {name: south-first}
spec:
  waves:
    - {name: south, groups: ['hq/guangdong/**'], soak: 30m}
    - {name: rest, groups: ['**']}
