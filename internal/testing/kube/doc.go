// Package kube starts a real Kubernetes cluster of one node for a test, and a second host that stands for headquarters.
//
// Each host has its own namespaces and cgroups, and the only link of each leads to the other. So all clusters have the
// same addresses, and several can run at once. A host sees the machine's files, but has its own /etc, /run, /var/lib
// and /var/log. It can't change the kernel's settings.
//
// The control plane and CoreDNS run as plain processes, so no registry is needed. Pods are routed (the CNI plugin ptp),
// because Services on a bridge need a kernel module that the test would have to load.
//
// It needs Linux and root. To try things by hand, keep the cluster after the test:
//
//	go test ./integration/kubernetes -v -timeout 0 -kube.keep=1h
package kube
