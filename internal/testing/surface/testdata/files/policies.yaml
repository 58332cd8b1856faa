apiVersion: fanout/v1
kind: Policy
metadata: {name: releases}
spec:
  repositories: ['prod/**']
  delivery: staged
  maxFreeze: 72h
---
apiVersion: fanout/v1
kind: Policy
metadata: {name: rest}
spec:
  repositories: ['**']
  delivery: cascade
