package main

import (
	"math"
	"net"
	"os"
	"strconv"
	"strings"
)

// ownAddress returns the IP address at which other machines probably reach this one. It prefers an address of
// the interface with the default route, and otherwise takes the first global unicast address. If there is
// none, it returns the loopback address.
func ownAddress() string {
	// This file exists only on Linux. Elsewhere, no interface is preferred.
	routes, _ := os.ReadFile("/proc/net/route")
	defaultName := defaultInterface(string(routes))

	fallback := ""
	interfaces, _ := net.Interfaces()
	for _, iface := range interfaces {
		// Skip interfaces that are not running, such as the bridge of a Docker without containers.
		if iface.Flags&net.FlagRunning == 0 {
			continue
		}

		address, ok := globalUnicastAddress(iface)
		if !ok {
			continue
		}
		if iface.Name == defaultName {
			return address
		}
		if fallback == "" {
			fallback = address
		}
	}

	if fallback == "" {
		return "127.0.0.1"
	}
	return fallback
}

// globalUnicastAddress returns the first global unicast address of iface, if it has one.
func globalUnicastAddress(iface net.Interface) (string, bool) {
	addrs, _ := iface.Addrs() // An interface whose addresses can't be read counts as having none.
	for _, addr := range addrs {
		if network, ok := addr.(*net.IPNet); ok && network.IP.IsGlobalUnicast() {
			return network.IP.String(), true
		}
	}
	return "", false
}

// defaultInterface returns the name of the interface that has the default route with the lowest metric. table
// has the format of /proc/net/route. The result is empty if there is no default route.
func defaultInterface(table string) (name string) {
	// These are the indexes of the table's columns.
	const (
		destination = 1
		metric      = 6
		mask        = 7
	)

	lowestMetric := uint64(math.MaxUint64)
	for line := range strings.Lines(table) {
		fields := strings.Fields(line)
		if len(fields) <= mask {
			continue
		}
		isDefaultRoute := fields[destination] == "00000000" && fields[mask] == "00000000"
		if !isDefaultRoute {
			continue
		}

		if m, err := strconv.ParseUint(fields[metric], 10, 32); err == nil && m < lowestMetric {
			name = fields[0]
			lowestMetric = m
		}
	}
	return name
}
