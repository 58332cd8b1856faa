# Who may do what. Replace the names by those of your users: docs/operate/security.md.
apiVersion: fanout/v1
kind: Access
metadata: {name: access}
spec:
  bindings:
    - {role: admin, users: [admin]}
    - {role: publisher, users: [ci], repositories: ['shop/**']}
    - {role: approver, users: [release-manager], repositories: ['shop/**']}
    - {role: operator, users: [operator-south], groups: ['hq/guangdong/**']}
