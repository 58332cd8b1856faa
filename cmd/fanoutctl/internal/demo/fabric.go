// Package demo runs a fabric in one process: nine agents, each with an embedded registry on its own loopback
// address.
//
// The demo is the only reason why fanoutctl contains the whole agent, which makes it about 70 % larger. In
// return, people who have only this one file can try the whole product, as they could with every released
// version.
package demo

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
)

// Site describes one agent of the demo. Registry, Fabric, HTTP and Raft are its listen addresses, as
// HOST:PORT.
type Site struct {
	Name     string `json:"name"`
	Group    string `json:"group"`
	Registry string `json:"registry"`
	Fabric   string `json:"fabric"`
	HTTP     string `json:"http"`
	Raft     string `json:"raft"`
	Socket   string `json:"socket"`
	DataDir  string `json:"dataDir"`
}

// Fabric is the content of fabric.json in the demo's directory.
type Fabric struct {
	SchemaVersion int    `json:"schemaVersion"`
	Sites         []Site `json:"sites"`
}

// demoSites lists the sites of the demo. The first site of each group has the group's display name.
var demoSites = []struct{ name, group, displayName string }{
	{"hq-a", "hq", "总部"},
	{"hq-b", "hq", ""},
	{"hq-c", "hq", ""},
	{"gd-a", "hq/guangdong", "广东"},
	{"hn-a", "hq/hunan", "湖南"},
	{"sz-a", "hq/guangdong/shenzhen", "深圳"},
	{"fs-a", "hq/guangdong/foshan", "佛山"},
	{"cs-a", "hq/hunan/changsha", "长沙"},
	{"zz-a", "hq/hunan/zhuzhou", "株洲"},
}

// These are the indexes of some sites in demoSites and in Fabric.Sites.
const (
	headquartersIndex = 0
	guangdongIndex    = 3
	shenzhenIndex     = 5
)

const (
	// schemaVersion is the version of the format of fabric.json.
	schemaVersion = 1
	// maxSubnets is the number of subnets 127.0.N.0/24 in which newFabric looks for free addresses.
	maxSubnets = 250
	// maxSocketPath is the longest path that is used for a unix socket. Operating systems allow little more.
	maxSocketPath = 100
)

// openFabric reads fabric.json in dir, or creates a new fabric if the file does not exist. It returns an error
// if an address of an existing fabric is in use. The addresses can't change, because they are in the agents'
// raft logs.
func openFabric(dir string) (*Fabric, error) {
	file := filepath.Join(dir, "fabric.json")
	data, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return createFabric(dir, file)
	}
	if err != nil {
		return nil, err
	}

	fabric := &Fabric{}
	err = json.Unmarshal(data, fabric)
	if err != nil || fabric.SchemaVersion != schemaVersion || len(fabric.Sites) != len(demoSites) {
		return nil, fmt.Errorf("%s was not written by this version of the demo (%v); use another directory with --dir, or delete this one", file, err)
	}

	for _, s := range fabric.Sites {
		for _, addr := range []string{s.Registry, s.Fabric, s.HTTP, s.Raft} {
			if !isFree(addr) {
				return nil, fmt.Errorf("address %s of site %s is in use; stop the program that uses it (another demo?), or use another directory with --dir", addr, s.Name)
			}
		}
	}
	return fabric, nil
}

// createFabric lays out a new fabric in dir, and writes its description to file.
func createFabric(dir, file string) (*Fabric, error) {
	fabric, err := newFabric(dir)
	if err != nil {
		return nil, err
	}

	if err := os.MkdirAll(dir, 0o750); err != nil {
		return nil, err
	}
	data, err := json.MarshalIndent(fabric, "", "  ")
	if err != nil {
		return nil, err
	}
	return fabric, os.WriteFile(file, append(data, '\n'), 0o600)
}

// newFabric chooses the addresses and the paths of all sites.
func newFabric(dir string) (*Fabric, error) {
	sites, err := chooseAddresses()
	if err != nil {
		return nil, err
	}
	fabric := &Fabric{SchemaVersion: schemaVersion, Sites: sites}
	return fabric, fabric.setPaths(dir)
}

// chooseAddresses returns the sites with free addresses. It prefers the usual ports in the first subnet of
// 127.0.0.0/8 in which they are free. If there is none, for example because the system has only 127.0.0.1, it uses
// any free ports.
func chooseAddresses() ([]Site, error) {
	for subnet := 1; subnet <= maxSubnets; subnet++ {
		if sites, ok := sitesInSubnet(subnet); ok {
			return sites, nil
		}
	}
	return sitesOnAnyPorts()
}

// sitesOnAnyPorts gives the sites ports of 127.0.0.1 that the operating system chooses.
func sitesOnAnyPorts() ([]Site, error) {
	var sites []Site
	for _, planned := range demoSites {
		site := Site{Name: planned.name, Group: planned.group}
		for _, addr := range []*string{&site.Registry, &site.Fabric, &site.Raft, &site.HTTP} {
			listener, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				return nil, err
			}
			defer listener.Close() // It stays open until all ports are chosen, so that they differ.
			*addr = listener.Addr().String()
		}
		sites = append(sites, site)
	}
	return sites, nil
}

// sitesInSubnet gives each site its own address in 127.0.SUBNET.0/24, with the usual ports. It returns false
// if an address is not free.
func sitesInSubnet(subnet int) (sites []Site, ok bool) {
	for i, planned := range demoSites {
		host := fmt.Sprintf("127.0.%d.%d", subnet, i+1)
		// All registries listen on 127.0.0.1, because only there do all clients push without TLS by default.
		// So they need different ports: 5001 to 5009 for the first subnet, 5011 to 5019 for the second.
		registryPort := 5000 + 10*(subnet-1) + i + 1
		site := Site{
			Name:     planned.name,
			Group:    planned.group,
			Registry: fmt.Sprintf("127.0.0.1:%d", registryPort),
			Fabric:   host + ":7400",
			Raft:     host + ":7401",
			HTTP:     host + ":7402",
		}

		for _, addr := range []string{site.Registry, site.Fabric, site.Raft, site.HTTP} {
			if !isFree(addr) {
				return nil, false
			}
		}
		sites = append(sites, site)
	}
	return sites, true
}

// setPaths gives each site a data directory below dir, and the path of its socket. If that path would be too
// long, the socket is put into the system's temporary directory.
func (f *Fabric) setPaths(dir string) error {
	abs, err := filepath.Abs(dir)
	if err != nil {
		return err
	}

	for i := range f.Sites {
		s := &f.Sites[i]
		s.DataDir = filepath.Join(abs, s.Name)
		s.Socket = filepath.Join(s.DataDir, "fanoutd.sock")
		if len(s.Socket) > maxSocketPath {
			s.Socket = filepath.Join(os.TempDir(), fmt.Sprintf("fanout-demo-%d-%s.sock", os.Getpid(), s.Name))
		}
	}
	return nil
}

// isFree reports whether this process can listen on a TCP address.
func isFree(addr string) bool {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return false
	}
	_ = l.Close()
	return true
}
