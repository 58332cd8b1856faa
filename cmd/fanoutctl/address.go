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
	outside := defaultInterface(string(routes))
	first := ""
	interfaces, _ := net.Interfaces()
	for _, i := range interfaces {
		if i.Flags&net.FlagRunning == 0 { // such as the bridge of Docker without containers
			continue
		}
		addrs, _ := i.Addrs()
		for _, a := range addrs {
			n, ok := a.(*net.IPNet)
			switch {
			case !ok || !n.IP.IsGlobalUnicast():
			case i.Name == outside:
				return n.IP.String()
			case first == "":
				first = n.IP.String()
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
	best := uint64(math.MaxUint64)
	for line := range strings.Lines(table) {
		f := strings.Fields(line)
		if len(f) <= mask || f[destination] != "00000000" || f[mask] != "00000000" {
			continue
		}
		if m, err := strconv.ParseUint(f[metric], 10, 32); err == nil && m < best {
			name = f[0]
			best = m
		}
	}
	return name
}
