site: hq-b
group: hq
dataDir: /var/lib/fanoutd
raft: {listen: '10.1.0.2:7401'}
fabric: {listen: '10.1.0.2:7400'}
registry: {type: oci, url: 'http://127.0.0.1:${REGISTRY_PORT}'}
tls: {cert: /etc/fanoutd/tls.crt, key: /etc/fanoutd/tls.key, ca: /etc/fanoutd/ca.crt, trustDomain: example.com}
