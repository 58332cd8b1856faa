# The configuration of all agents in compose.yaml. The environment has what differs.
site: ${SITE}
group: ${GROUP}
dataDir: /var/lib/fanoutd
raft: {listen: "0.0.0.0:7401", advertise: "${HOST}:7401"}
fabric: {listen: "0.0.0.0:7400", advertise: "${HOST}:7400", parents: [${PARENT}]}
http: {listen: "0.0.0.0:7402"}
registry: {type: embedded, listen: "0.0.0.0:5000"}   # open to everybody on this machine
holds: {staged: private}
tls: {cert: /etc/fanout/tls.crt, key: /etc/fanout/tls.key, ca: /etc/fanout/ca.crt, trustDomain: fanout.internal}
