//go:build linux

package kube

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"embed"
	"encoding/pem"
	"io/fs"
	"net"
	"os"
	"time"
)

var (
	//go:embed scripts/node.sh
	nodeScript string
	//go:embed etc
	etc embed.FS
)

const (
	kubeconfig = "/etc/kubernetes/kubeconfig"
	certFile   = "/etc/kubernetes/tls.crt"
	keyFile    = "/etc/kubernetes/tls.key"
)

// configureNode writes the files that the node's programs read.
func (c *Cluster) configureNode() {
	c.t.Helper()
	c.Node.Must(nodeScript)
	values := map[string]string{"NODE_IP": NodeIP, "POD_RANGE": podRange, "PAUSE_IMAGE": pauseName, "CNI_DIR": cniDir()}
	check(c.t, fs.WalkDir(etc, "etc", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		content, err := etc.ReadFile(path)
		if err != nil {
			return err
		}
		c.Node.WriteFile("/"+path, os.Expand(string(content), func(key string) string { return values[key] }))
		return nil
	}))
	c.Node.WriteFile("/etc/kubernetes/names", "")
	c.writeCertificate()
}

// writeCertificate makes the cluster's only certificate. It is the authority, all servers and the administrator.
func (c *Cluster) writeCertificate() {
	c.t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	check(c.t, err)
	apiService := net.ParseIP("10.96.0.1") // the first address of serviceRange
	template := &x509.Certificate{
		Subject:     pkix.Name{CommonName: "admin", Organization: []string{"system:masters"}},
		DNSNames:    []string{"kubernetes.default.svc"},
		IPAddresses: []net.IP{net.ParseIP(NodeIP), apiService},
		NotBefore:   time.Now().Add(-time.Hour), NotAfter: time.Now().AddDate(1, 0, 0),
		IsCA: true, BasicConstraintsValid: true,
	}
	cert, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	check(c.t, err)
	keyBytes, err := x509.MarshalECPrivateKey(key)
	check(c.t, err)
	c.Node.WriteFile(certFile, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert})))
	c.Node.WriteFile(keyFile, string(pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: keyBytes})))
}

// startAPI starts etcd and the API server, and does not wait for them.
func (c *Cluster) startAPI() {
	c.t.Helper()
	c.serve("etcd", "--data-dir=/var/lib/etcd/data")
	c.serve("kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", "--advertise-address="+NodeIP,
		"--service-cluster-ip-range="+serviceRange, "--authorization-mode=RBAC", "--allow-privileged",
		"--tls-cert-file="+certFile, "--tls-private-key-file="+keyFile, "--client-ca-file="+certFile,
		"--kubelet-client-certificate="+certFile, "--kubelet-client-key="+keyFile,
		"--kubelet-preferred-address-types=InternalIP", "--service-account-issuer=https://kubernetes.default.svc",
		"--service-account-key-file="+certFile, "--service-account-signing-key-file="+keyFile)
}

// startAPIClients starts the programs that need the API server, and does not wait for them.
func (c *Cluster) startAPIClients() {
	c.t.Helper()
	c.serve("kubelet", "--kubeconfig="+kubeconfig, "--config=/etc/kubernetes/kubelet.yaml", "--node-ip="+NodeIP)
	c.serve("kube-controller-manager", "--kubeconfig="+kubeconfig, "--leader-elect=false", "--secure-port=0",
		"--root-ca-file="+certFile, "--service-account-private-key-file="+keyFile,
		"--flex-volume-plugin-dir=/var/lib/kubelet/volume-plugins")
	c.serve("kube-scheduler", "--kubeconfig="+kubeconfig, "--leader-elect=false", "--secure-port=0")
	c.serve("kube-proxy", "--config=/etc/kubernetes/kube-proxy.yaml")
	c.serve("coredns", "-conf=/etc/kubernetes/Corefile")
}

func (c *Cluster) serve(program string, args ...string) {
	c.t.Helper()
	c.Node.Serve(program, program, args...)
}
