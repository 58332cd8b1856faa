package userconf

import (
	"bufio"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
)

// Known is a file that records which agent has answered at an address, like the known_hosts of SSH. fanoutctl
// trusts the certificate of every agent of a fabric. So without this file, a stolen site could answer in place
// of headquarters, and a command could reach another site than the user has named.
//
// Each line has the form "ADDRESS GROUP [SITE]". An address gets up to two lines:
//
//   - At the first contact, Check writes a line without SITE.
//   - Once the agent has reported its own address, Learn adds a line with SITE. That is the site's name if the
//     two addresses are the same. Otherwise it is *: any member may answer there, as behind a load balancer.
type Known struct {
	// Path is the path of the file. If it is empty, nothing is recorded.
	Path string
}

// anySite stands for all members of a group.
const anySite = "*"

// OtherAgentError means that the agent at an address is not the one that answered there before. It belongs to
// another group, or it is another site although the address belongs to one site.
type OtherAgentError struct {
	Addr        string
	Now, Before string // describe the two agents
	Path        string // the file that records the earlier agent
}

// Error names the current and the earlier agent.
func (e *OtherAgentError) Error() string {
	return fmt.Sprintf("the agent at %s is %s, and the one before was %s", e.Addr, e.Now, e.Before)
}

// Fix returns the advice for the case that the other agent is expected.
func (e *OtherAgentError) Fix() string {
	return fmt.Sprintf("If that is right, remove the lines of %s from %s.", e.Addr, e.Path)
}

// KnownIn returns the Known whose file is in the same directory as the configuration file config.
func KnownIn(config string) Known {
	if config == "" {
		return Known{}
	}
	return Known{filepath.Join(filepath.Dir(config), "known_agents")}
}

// Check returns an OtherAgentError if the agent at addr is not the one that answered there before. For a new
// address it records the group. A failure to write the file is ignored, so the next call treats the address as
// new again.
func (k Known) Check(addr, group, site string) error {
	if k.Path == "" {
		return nil
	}

	knownGroup, knownSite, err := k.find(addr)
	switch {
	case err != nil:
		return fmt.Errorf("reading %s: %w", k.Path, err)
	case knownGroup == "": // the first contact
		k.appendLine(addr, group)
	case knownGroup != group:
		return &OtherAgentError{Addr: addr, Now: "of group " + group, Before: "of " + knownGroup, Path: k.Path}
	case knownSite == "" || knownSite == anySite:
		// The address is not tied to one site.
	case knownSite != site:
		return &OtherAgentError{Addr: addr, Now: site, Before: knownSite, Path: k.Path}
	}
	return nil
}

// IsComplete reports whether Learn is unnecessary for an address. That is the case if the file already has a
// site or * for the address, or if there is no usable file.
func (k Known) IsComplete(addr string) bool {
	_, site, err := k.find(addr)
	return k.Path == "" || err != nil || site != ""
}

// Learn records who may answer at addr. If addr equals ownAddr, the address that the site reports as its own,
// only that site may answer. Otherwise any member of the group may.
func (k Known) Learn(addr, group, site, ownAddr string) {
	host, port, err := net.SplitHostPort(ownAddr)
	if err != nil {
		return // an older agent reports no address
	}
	if ip, _ := netip.ParseAddr(host); ip.IsUnspecified() {
		return // the agent does not know its address
	}

	usedHost, usedPort, err := net.SplitHostPort(addr)
	isOwnAddress := err == nil && usedPort == port && isSameHost(usedHost, host)
	if !isOwnAddress {
		site = anySite
	}
	k.appendLine(addr, group, site)
}

// isSameHost reports whether a and b are spellings of the same host name or IP address. It does not resolve
// names.
func isSameHost(a, b string) bool {
	x, errX := netip.ParseAddr(a)
	y, errY := netip.ParseAddr(b)
	if errX == nil && errY == nil {
		return x.Unmap() == y.Unmap()
	}
	return strings.EqualFold(strings.TrimSuffix(a, "."), strings.TrimSuffix(b, "."))
}

// appendLine appends a line to the file. It ignores errors, because the next command tries again.
func (k Known) appendLine(words ...string) {
	if err := os.MkdirAll(filepath.Dir(k.Path), 0o700); err != nil {
		return
	}
	f, err := os.OpenFile(k.Path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return
	}
	_, _ = fmt.Fprintln(f, strings.Join(words, " "))
	_ = f.Close()
}

// Forget removes the lines of an address, because a new agent will answer there. It ignores errors. If the
// lines stay, the next Check returns an error that names the file.
func (k Known) Forget(addr string) {
	data, err := os.ReadFile(k.Path)
	if err != nil {
		return
	}

	var kept strings.Builder
	for line := range strings.Lines(string(data)) {
		words := strings.Fields(line)
		if len(words) == 0 || words[0] != addr {
			kept.WriteString(line)
		}
	}
	if kept.Len() < len(data) {
		_ = replaceFile(k.Path, []byte(kept.String()))
	}
}

// find returns the group and the site that are recorded for an address. Each is "" if it is not recorded.
//
// An address can have a line with two words and another line with three, because earlier versions read and
// write only lines with two words.
func (k Known) find(addr string) (group, site string, err error) {
	f, err := os.Open(k.Path)
	if errors.Is(err, fs.ErrNotExist) {
		return "", "", nil
	}
	if err != nil {
		return "", "", err
	}
	defer f.Close()

	lines := bufio.NewScanner(f)
	for lines.Scan() {
		words := strings.Fields(lines.Text())
		if len(words) < 2 || len(words) > 3 || words[0] != addr {
			continue
		}
		if group == "" {
			group = words[1]
		}
		if len(words) == 3 && site == "" {
			site = words[2]
		}
	}
	return group, site, lines.Err()
}
