site: hq-a
group: hq
labels: {region: north}
dataDir: /var/lib/fanoutd
raft:
  listen: 0.0.0.0:7401
  advertise: hq-a.example.com:7401
  members: {hq-a: 'hq-a.example.com:7401', hq-b: 'hq-b.example.com:7401'}
fabric:
  listen: 0.0.0.0:7400
  advertise: hq-a.example.com:7400
  socket: /run/fanoutd/fanoutd.sock
  siblings: true
http:
  listen: 0.0.0.0:7402
  tls: {cert: /etc/fanoutd/web.crt, key: /etc/fanoutd/web.key}
registry:
  type: harbor
  url: https://harbor.example.com
  username: robot$fanout
  passwordFile: /etc/fanoutd/password
  caFile: /etc/fanoutd/harbor-ca.crt
  insecureSkipVerify: false
  shared: ''
publish:
  repositories: ['**']
  exclude: ['scratch/**']
  existing: publish
  deletes: propagate
  copies: 2
subscribe: {repositories: ['**'], exclude: [], keep: 0}
sweep: {interval: 5m}
scrub: {interval: 168h}
drift: {changed: repair, deleted: report}
limits: {download: unlimited, upload: 200Mbps, spool: 20GiB}
tls:
  cert: /etc/fanoutd/tls.crt
  key: /etc/fanoutd/tls.key
  ca: /etc/fanoutd/ca.crt
  trustDomain: example.com
webhook: {secretFile: /etc/fanoutd/hook.secret}
notify:
- {url: 'https://hooks.example.com/fanout', secretFile: /etc/fanoutd/notify.secret}
