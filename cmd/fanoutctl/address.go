package main

import (
	"math"
	"net"
	"os"
	"strconv"
	"strings"
)

// ownAddress returns the address at which others probably reach this machine: that of the interface with the default
// route, or else the first one. Without any it is the loopback address.
func ownAddress() string {
	routes, _ := os.ReadFile("/proc/net/route") // exists only on Linux
	defaultName := defaultInterface(string(routes))
	first := ""
	interfaces, _ := net.Interfaces()
	for _, iface := range interfaces {
		if iface.Flags&net.FlagRunning == 0 { // such as the bridge of Docker without containers
			continue
		}
		addrs, _ := iface.Addrs()
		for _, addr := range addrs {
			network, ok := addr.(*net.IPNet)
			switch {
			case !ok || !network.IP.IsGlobalUnicast():
			case iface.Name == defaultName:
				return network.IP.String()
			case first == "":
				first = network.IP.String()
			}
		}
	}
	if first == "" {
		return "127.0.0.1"
	}
	return first
}

// defaultInterface returns the interface of the default route with the lowest metric in a table like /proc/net/route,
// or "" if there is none.
func defaultInterface(table string) (name string) {
	const (
		destination = 1
		metric      = 6
		mask        = 7
	)
	lowestMetric := uint64(math.MaxUint64)
	for line := range strings.Lines(table) {
		fields := strings.Fields(line)
		if len(fields) <= mask || fields[destination] != "00000000" || fields[mask] != "00000000" {
			continue
		}
		if m, err := strconv.ParseUint(fields[metric], 10, 32); err == nil && m < lowestMetric {
			name = fields[0]
			lowestMetric = m
		}
	}
	return name
}
