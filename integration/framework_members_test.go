// This file has helpers that read the members and the leader of a group, and its place in the tree.

package integration

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
)

// memberInfo is a line of `member list`.
type memberInfo struct {
	Site, ID, Role, State string
	Voter                 bool
}

// memberList returns the members of a site's group by name.
func (s *site) memberList() (map[string]memberInfo, error) {
	s.t.Helper()
	out, code := s.ctl("member", "list", "-o", "json", "--timeout", "5s")
	if code != 0 {
		return nil, fmt.Errorf("member list: exit %d", code)
	}
	var doc struct{ Members []memberInfo }
	if err := json.Unmarshal(out, &doc); err != nil {
		s.t.Fatalf("member list -o json: %v: %s", err, out)
	}
	list := map[string]memberInfo{}
	for _, m := range doc.Members {
		list[m.Site] = m
	}
	return list, nil
}

// waitVoters waits until exactly these sites are members, and each has a vote.
func waitVoters(t testing.TB, at *site, names ...string) {
	t.Helper()
	eventually(t, fmt.Sprint("members with a vote: ", names), func() error {
		list, err := at.memberList()
		if err != nil {
			return err
		}
		for _, name := range names {
			if !list[name].Voter || list[name].State == "unreachable" {
				return fmt.Errorf("%v", list)
			}
		}
		if len(list) != len(names) {
			return fmt.Errorf("%v", list)
		}
		return nil
	})
}

// rootName returns the name of the root.
func (s *site) rootName() string {
	list, err := s.memberList()
	if err != nil {
		return ""
	}
	for name, m := range list {
		if m.Role == "root" {
			return name
		}
	}
	return ""
}

// waitRemoved waits until an agent reports that it was removed, in its log and at /readyz.
func (s *site) waitRemoved() {
	s.t.Helper()
	const words = "this site was removed from group"
	eventually(s.t, s.name+" says that it was removed", func() error {
		resp, err := http.Get("http://" + s.http + "/readyz?verbose")
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		body, _ := io.ReadAll(resp.Body)
		s.mu.Lock()
		log := s.log.String()
		s.mu.Unlock()
		if resp.StatusCode != http.StatusServiceUnavailable || !strings.Contains(string(body), words) || !strings.Contains(log, words) {
			return fmt.Errorf("%s", body)
		}
		return nil
	})
	if _, code := s.ctl("tree"); code != 1 {
		s.t.Errorf("tree at %s: exit %d", s.name, code)
	}
}

// term returns the term of the site's group.
func (s *site) term() (term uint64) {
	s.t.Helper()
	s.waitReady()
	eventually(s.t, "the group has a root", func() error {
		var tree struct {
			Groups []struct {
				Group, Root string
				Term        uint64
			}
		}
		out, err := s.getDocument(&tree, "tree", "group", s.group)
		if err != nil {
			return err
		}
		for _, g := range tree.Groups {
			if g.Group == s.group && g.Root != "" {
				term = g.Term
				return nil
			}
		}
		return fmt.Errorf("%s", out)
	})
	return term
}

// parentOf returns the group to which a group is attached, and why it is degraded.
func (s *site) parentOf(group string) (parent, reason string) {
	var tree struct {
		Groups []struct{ Group, Parent, Reason string }
	}
	if _, err := s.getDocument(&tree, "tree"); err != nil {
		return "", err.Error()
	}
	for _, g := range tree.Groups {
		if g.Group == group {
			return g.Parent, g.Reason
		}
	}
	return "", ""
}

// waitAttachedTo waits until a group's own agent reports that it is attached to a parent.
func waitAttachedTo(t testing.TB, s *site, parent string) {
	t.Helper()
	within(t, 2*waitLimit, s.group+" attaches to "+parent, func() error {
		if p, why := s.parentOf(s.group); p != parent {
			return fmt.Errorf("it is attached to %q: %s", p, why)
		}
		return nil
	})
}

// rootOf returns the root of a site's group.
func rootOf(t testing.TB, sites map[string]*site, ask *site) *site {
	t.Helper()
	var root *site
	eventually(t, "the group has a root", func() error {
		out, _ := ask.ctl("member", "list", "-o", "json")
		var list struct {
			Members []struct{ Site, Role string }
		}
		if err := json.Unmarshal(out, &list); err != nil {
			return err
		}
		for _, m := range list.Members {
			if m.Role == "root" {
				root = sites[m.Site]
				return nil
			}
		}
		return fmt.Errorf("%s", out)
	})
	return root
}
