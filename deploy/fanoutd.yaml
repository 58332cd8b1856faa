# The configuration of fanoutd at a site. Copy it to /etc/fanout/fanoutd.yaml, set the names and addresses, and check it:
#
#   fanoutd --config /etc/fanout/fanoutd.yaml --check
#
# Lines with a # before the key are settings that some sites need. docs/reference/configuration.md explains every key.

site: hq-a                                   # unique in the whole tree
group: hq                                    # below headquarters the whole path: hq/guangdong/shenzhen
dataDir: /var/lib/fanoutd

raft:                                        # between the members of the group
  listen: 0.0.0.0:7401
  advertise: hq-a.example.com:7401
  members:                                   # the same in each member's file; not needed in a group of one site
    hq-a: hq-a.example.com:7401
    hq-b: hq-b.example.com:7401
    hq-c: hq-c.example.com:7401

fabric:                                      # for members, groups below, and fanoutctl
  listen: 0.0.0.0:7400
  advertise: hq-a.example.com:7400
  #parents: [gd-a.example.com:7400]          # below headquarters: all agents of the group above

registry:
  type: harbor                               # or oci, embedded, none: see docs/reference/configuration.md#registry
  url: https://harbor.example.com
  username: robot$fanout
  passwordFile: /etc/fanout/registry-password
  #caFile: /etc/fanout/registry-ca.crt       # if the system does not trust the registry's certificate

# Without a registry there, use the agent's own. Users of the file may push, and everybody may pull:
#registry: {type: embedded, listen: "0.0.0.0:5000", auth: {htpasswd: /etc/fanout/htpasswd, anonymousPull: true}}

tls:                                         # "fanoutctl ca issue" writes these files
  cert: /etc/fanout/tls.crt
  key: /etc/fanout/tls.key
  ca: /etc/fanout/ca.crt
  trustDomain: example.com

holds:
  staged: private                            # a release can't be pulled here before its wave

# The web page, metrics and webhooks are at 127.0.0.1:7402. For webhooks from containers or other machines:
#http: {listen: "0.0.0.0:7402"}
#webhook: {url: "http://hq-a.example.com:7402/hooks/harbor", secretFile: /etc/fanout/webhook-secret}

# What is published. At headquarters only.
#publish: {repositories: ["prod/**"], exclude: ["prod/test"], deletes: propagate}

# The addresses that checks of rollouts may ask. At headquarters only.
#rollouts: {checks: [https://metrics.example.com]}

# What the registries of this group get, and how much of the link that may take.
#subscribe: {repositories: ["prod/**"]}
#limits: {download: 200Mbps, upload: 200Mbps}
#labels: {tier: province}                    # for the waves of rollouts
