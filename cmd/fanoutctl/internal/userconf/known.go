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

// Known remembers which agent answered at an address, like the known hosts of SSH. Any agent of a fabric has a
// certificate that fanoutctl trusts, so without this a stolen site could answer in place of headquarters, and a command
// could reach another site than the user named.
//
// A line has an address and the group of its agents. A third word is the site, if the address is its own, or * if any
// member of the group may answer there, as behind a load balancer.
type Known struct {
	// Path of the file; empty: nothing is remembered.
	Path string
}

// anySite stands for all members of a group.
const anySite = "*"

// OtherAgentError means that an agent of another group answers at an address than before, or another site at the
// address of one.
type OtherAgentError struct{ Addr, Now, Before, Path string }

// Error names both.
func (e *OtherAgentError) Error() string {
	return fmt.Sprintf("the agent at %s is %s, and the one before was %s", e.Addr, e.Now, e.Before)
}

// Fix is what to do if the change is right.
func (e *OtherAgentError) Fix() string {
	return fmt.Sprintf("If that is right, remove the lines of %s from %s.", e.Addr, e.Path)
}

// KnownIn returns the file beside a configuration file.
func KnownIn(config string) Known {
	if config == "" {
		return Known{}
	}
	return Known{filepath.Join(filepath.Dir(config), "known_agents")}
}

// Check returns an error if another agent than before answers at an address. It remembers the group of the first one;
// if it can't, the next call is like the first.
func (k Known) Check(addr, group, site string) error {
	if k.Path == "" {
		return nil
	}
	knownGroup, knownSite, err := k.find(addr)
	switch {
	case err != nil:
		return fmt.Errorf("reading %s: %w", k.Path, err)
	case knownGroup == "":
		k.appendLine(addr, group)
	case knownGroup != group:
		return &OtherAgentError{Addr: addr, Now: "of group " + group, Before: "of " + knownGroup, Path: k.Path}
	case knownSite != "" && knownSite != anySite && knownSite != site:
		return &OtherAgentError{Addr: addr, Now: site, Before: knownSite, Path: k.Path}
	}
	return nil
}

// IsComplete reports whether it is known if an address is that of one site.
func (k Known) IsComplete(addr string) bool {
	_, site, err := k.find(addr)
	return k.Path == "" || err != nil || site != ""
}

// Learn remembers whether an address is that of one site. own is the address that the site names as its own.
func (k Known) Learn(addr, group, site, ownAddr string) {
	host, port, err := net.SplitHostPort(ownAddr)
	if ip, _ := netip.ParseAddr(host); err != nil || ip.IsUnspecified() {
		return // an older agent, or one that does not know its address
	}
	if h, p, err := net.SplitHostPort(addr); err != nil || p != port || !sameHost(h, host) {
		site = anySite
	}
	k.appendLine(addr, group, site)
}

// sameHost reports whether two names or IP addresses are written for the same host.
func sameHost(a, b string) bool {
	x, errX := netip.ParseAddr(a)
	y, errY := netip.ParseAddr(b)
	if errX == nil && errY == nil {
		return x.Unmap() == y.Unmap()
	}
	return strings.EqualFold(strings.TrimSuffix(a, "."), strings.TrimSuffix(b, "."))
}

// appendLine adds a line. If that fails, the next call tries it again.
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

// Forget removes what is known of an address, because a new agent will answer there. If that fails, the next call names the
// file.
func (k Known) Forget(addr string) {
	data, err := os.ReadFile(k.Path)
	if err != nil {
		return
	}
	var kept strings.Builder
	for line := range strings.Lines(string(data)) {
		if words := strings.Fields(line); len(words) == 0 || words[0] != addr {
			kept.WriteString(line)
		}
	}
	if kept.Len() < len(data) {
		_ = replaceFile(k.Path, []byte(kept.String()))
	}
}

// find returns what is known of an address; "": nothing. Earlier versions read and write only lines with two words.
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
