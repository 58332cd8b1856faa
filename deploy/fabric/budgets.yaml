# The first budget that selects a group applies, so a specific one comes first: docs/operate/links.md.
# If a city has a satellite link, remove the comment signs, and name its group.
# apiVersion: fanout/v1
# kind: Budget
# metadata: {name: satellite}
# spec:
#   groups: [hq/hainan/sansha]
#   timezone: Asia/Shanghai
#   urgentExceeds: true
#   link:
#     - {from: "01:00", to: "06:00", rate: 1Mbps}
#     - {rate: 0}
# ---
apiVersion: fanout/v1
kind: Budget
metadata: {name: offices}
spec:
  selector: {matchLabels: {tier: city}}
  timezone: Asia/Shanghai
  urgentExceeds: true
  link:
    - {days: Mon-Fri, from: "08:00", to: "19:00", rate: 2Mbps}
