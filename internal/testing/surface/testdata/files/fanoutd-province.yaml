site: gz-a
group: hq/guangdong
dataDir: /var/lib/fanoutd
raft: {listen: '10.2.0.1:7401'}
fabric:
  listen: 10.2.0.1:7400
  parents: ['hq-a.example.com:7400', 'hq-b.example.com:7400']
  fallbackParents: ['10.3.0.1:7400']
registry:
  type: embedded
  listen: 0.0.0.0:5000
  data: /mnt/registry
  shared: nas-1
  gc: {interval: 0s, grace: 2h}
subscribe: {repositories: ['prod/**', 'team/*'], exclude: ['prod/test'], keep: 5}
drift: {changed: accept, deleted: accept}
limits: {download: 50Mbps, upload: 8kbps, spool: 500MB}
tls: {cert: /etc/fanoutd/tls.crt, key: /etc/fanoutd/tls.key, ca: /etc/fanoutd/ca.crt, trustDomain: example.com}
