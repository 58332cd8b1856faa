apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
tlsCertFile: /etc/kubernetes/tls.crt
tlsPrivateKeyFile: /etc/kubernetes/tls.key
authentication:
  x509: {clientCAFile: /etc/kubernetes/tls.crt}
clusterDNS: ["${NODE_IP}"]
clusterDomain: cluster.local

# The kubelet takes the machine as it is.
protectKernelDefaults: true
oomScoreAdj: 0
failSwapOn: false
failCgroupV1: false
cgroupDriver: cgroupfs
volumePluginDir: /var/lib/kubelet/volume-plugins

# It evicts no pod and removes no image, however full the machine is.
evictionHard: {memory.available: "0%"}
imageGCHighThresholdPercent: 100
localStorageCapacityIsolation: false
