//go:build linux

package kube

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// volumes is the number of claims that a test can make. No volume is used twice, so each claim gets an empty one.
const volumes = 32

const storageClass = `
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: local
  annotations: {storageclass.kubernetes.io/is-default-class: "true"}
provisioner: kubernetes.io/no-provisioner
volumeBindingMode: WaitForFirstConsumer
`

// The kubelet applies a pod's fsGroup to a local volume, but not to a hostPath. Nothing enforces the capacity.
const volume = `---
apiVersion: v1
kind: PersistentVolume
metadata: {name: %s}
spec:
  storageClassName: local
  capacity: {storage: 10Ti}
  accessModes: [ReadWriteOnce]
  local: {path: %q}
  nodeAffinity:
    required:
      nodeSelectorTerms:
        - matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]
`

// addStorage makes the default StorageClass and its volumes.
func (c *Cluster) addStorage() {
	c.t.Helper()
	manifests := []string{storageClass}
	for i := range volumes {
		name := fmt.Sprint("volume-", i)
		dir := filepath.Join(c.Node.Dir, "volumes", name)
		check(c.t, os.MkdirAll(dir, 0o755))
		manifests = append(manifests, fmt.Sprintf(volume, name, dir))
	}
	_, err := c.Node.Shell(strings.NewReader(strings.Join(manifests, "")), "kubectl create --validate=false -f -")
	check(c.t, err)
}
