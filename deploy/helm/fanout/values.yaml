# docs/install/kubernetes.md shows how to install this chart. For a site, "fanoutctl token create --helm" prints the command.

image: ""                    # where you pushed the image of "make package", such as registry.example.com/fanout:1
imagePullPolicy: IfNotPresent
imagePullSecrets: []         # such as [{name: registry-login}]

# The sites have the names of their pods: release fanout-hq has fanout-hq-0, fanout-hq-1 and so on. Names are unique in
# the whole tree, so use another release name, or another fullnameOverride, for each group.
fullnameOverride: ""
group: hq                    # below headquarters the whole path: hq/guangdong
parents: []                  # below headquarters, without join: the fabric.advertise of all agents of the group above

# A group of three pods survives the loss of one. If you change the number later, also run the commands that helm prints.
replicas: 3

# With join, headquarters issues and renews the certificates of the pods. A pod keeps its own on its volume, and needs a
# token only while that is empty. "fanoutctl token create --helm" sets these values.
join:
  enabled: false
  addresses: []              # agents that a new pod asks
  authorities: []            # checksums of the fabric's CA
  tokens: {}                 # by the name of the pod. Each works once, and can be removed afterwards.

# Headquarters only: the secret with root.pub and signing.key from "fanoutctl trust init". It is required with join.
trust:
  secret: ""

registry:
  type: harbor               # or oci, embedded, none: see docs/reference/configuration.md#registry
  url: ""                    # for harbor and oci: the address at which users log in (externalURL in Harbor's chart)
  # Secret with the keys username and password, and for a Harbor at headquarters also webhook. All are from
  # "fanoutctl harbor setup".
  secret: ""
  caSecret: ""               # secret with ca.crt, if the system does not trust the registry's certificate

# How nodes and people reach an embedded registry. A node can't resolve the names of services, so hosts must be in your
# DNS, or be IP addresses. Nodes use the first one.
expose:
  hosts: []                  # such as [sz.example.com]. With join, the tokens must have them: see --registry-host.
  # With NodePort, the hosts lead to any node. With LoadBalancer or ClusterIP, they lead to the service NAME-registry.
  # With HostPort, they lead to the node of the only pod.
  type: NodePort
  port: 0                    # 0 means 30500 for NodePort, and otherwise 5000. Node ports are usually 30000 to 32767.
  ip: ""                     # the address to ask for, with LoadBalancer or ClusterIP
  annotations: {}

# The reporter tells the site what runs in this cluster, so that waves can wait for healthy pods: see docs/release/deploy.md.
reporter:
  namespaces: []             # such as [shop]. This turns it on. They must exist, and it can only read them.
  cluster: ""                # a name that is unique in the group. Default: that of the pods, without their number
  secret: ""                 # secret with the key token. Default: the chart makes one
  grace: ""                  # how long failures may continue before an image fails. Default: 1m
  # For a cluster whose site is elsewhere: the agents of its group, such as [sz-a.example.com:7400]. The release then
  # has only the reporter, and needs cluster and secret.
  servers: []
  resources:
    requests: {cpu: 10m, memory: 64Mi}

# Without join, each pod has a certificate in the secret POD-tls, with the keys tls.crt, tls.key and ca.crt.
# cert-manager writes them if you name an issuer. Without it, create them: see "fanoutctl ca issue".
tls:
  trustDomain: ""            # required without join. It is the same in the whole tree, such as example.com
  issuerRef: {}              # such as {name: fanout-ca, kind: ClusterIssuer}
  duration: 2160h
  dnsNames: []               # more names for clients of an embedded registry with registry.auth

# More keys of fanoutd.yaml: see docs/reference/configuration.md. They replace those that the chart sets.
# ${NAME} stands for a variable that env defines. Put texts such as "1.10", "0755" and "no" in quotes.
config: {}                   # such as {http: {pageURL: "https://fanout.example.com"}}, to which notifications link
secrets: []                  # secrets to mount. In config, name their files as /etc/fanout/secrets/NAME/KEY
env: []                      # such as [{name: OTEL_EXPORTER_OTLP_ENDPOINT, value: "http://collector:4318"}]

# For groups below in other clusters: each pod gets a service of its own, and is reached at POD.DOMAIN:7400. Create these
# DNS names, or let external-dns do so.
external:
  domain: ""                 # such as fanout.example.com
  type: LoadBalancer
  annotations: {}

# The volume must hold limits.spool (20 GiB unless config sets it) and the catalog, and with registry.type embedded all
# images. Storage on the node is best. After a change of size, helm prints how to enlarge the volumes that exist.
persistence:
  size: 40Gi
  storageClass: ""

resources:
  requests: {cpu: 100m, memory: 256Mi}
antiAffinity: preferred      # or required: never two pods on one node
nodeSelector: {}
tolerations: []
# These are for all pods, including that of the job before an upgrade. A sidecar must let that job end.
podAnnotations: {}
podLabels: {}

# Everybody may connect to the fabric port and to an embedded registry, which ask for certificates and passwords. Only
# members reach the raft port. The HTTP port has no login, so only the pods that http lists may connect to it.
networkPolicy:
  enabled: true
  http:
  - {namespaceSelector: {}, podSelector: {matchLabels: {app: harbor}}}
  - {namespaceSelector: {}, podSelector: {matchLabels: {app.kubernetes.io/name: prometheus}}}

# For the Prometheus operator and Grafana's sidecar. One release in a cluster is enough for alerts and dashboard.
monitoring:
  enabled: false
  labels: {}                 # labels by which your Prometheus selects monitors and rules, such as {release: kube-prometheus-stack}
  alerts: true
  dashboard: true
