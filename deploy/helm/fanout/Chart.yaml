apiVersion: v2
name: fanout
description: The agents of one group of fanout, beside a Harbor or with registries of their own
type: application
version: 0.8.0
appVersion: 0.8.0
kubeVersion: ">=1.25.0-0"
home: https://github.com/fanout-io/fanout
sources: [https://github.com/fanout-io/fanout]
