site: hq-w
group: hq
dataDir: /var/lib/fanoutd
raft: {listen: '10.1.0.3:7401'}
fabric: {listen: '10.1.0.3:7400'}
registry: {type: none}
tls: {cert: /etc/fanoutd/tls.crt, key: /etc/fanoutd/tls.key, ca: /etc/fanoutd/ca.crt, trustDomain: example.com}
