// Package naming translates the names of repositories. With registry.names, they have other names in a site's
// registry than in the catalog.
package naming

import (
	"errors"
	"fmt"
	"maps"
	"strings"
	"sync"
	"sync/atomic"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/rename"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
)

// ProjectOf returns the first part of a repository's name.
func ProjectOf(repo string) string {
	project, _, _ := strings.Cut(repo, "/")
	return project
}

// Names has the names of repositories in this site's registry. Only the registry's client and the store use
// these names. Everything else uses those of the catalog. Names is safe for concurrent use.
//
// Invariant: a repository of the registry belongs to one repository of the catalog. Another one that would
// get the same name is refused until the first is gone, so neither overwrites the other.
type Names struct {
	Rules *rename.Map // nil if the names are those of the catalog
	// InUse reports whether a repository still needs its name, because it is in the catalog or in the registry.
	InUse func(repo string) (bool, error)

	mu      sync.Mutex
	owners  map[string]string // repositories of the catalog, by their names in the registry
	changes atomic.Uint64     // of owners
}

// TakenError means that a repository can't be in the registry, because another one has its name there.
type TakenError struct{ Repository, Name, Owner string }

func (e *TakenError) Error() string {
	return fmt.Sprintf("%s and %s would both be %s in this registry", e.Owner, e.Repository, e.Name)
}

// RenameRules returns the rules of a configuration, or nil if it has none.
func RenameRules(list []config.Rename) *rename.Map {
	if len(list) == 0 {
		return nil
	}
	rules := make([]rename.Rule, len(list))
	for i, r := range list {
		rules[i] = rename.Rule(r)
	}
	m, problems := rename.New(rules)
	if len(problems) > 0 {
		return nil
	}
	return m
}

// Claim records the name of a repository in the registry, unless another repository has it.
func (n *Names) Claim(repo string) {
	if n.Rules == nil {
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.owners == nil {
		n.owners = map[string]string{}
	}
	if name := n.Rules.Name(repo); n.owners[name] == "" {
		n.owners[name] = repo
		n.changes.Add(1)
	}
}

// Owner returns the repository of the catalog that has a name in the registry, or "".
func (n *Names) Owner(name string) string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.owners[name]
}

// Reassign gives the name of one repository to another, unless a third one has it now.
func (n *Names) Reassign(name, from, to string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.owners[name] == from {
		n.owners[name] = to
		n.changes.Add(1)
	}
}

// Renamed returns the repositories of the catalog by their names in the registry. It is empty without rules.
func (n *Names) Renamed() map[string]string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return maps.Clone(n.owners)
}

// Changes returns a number that grows whenever the result of Renamed changes.
func (n *Names) Changes() uint64 { return n.changes.Load() }

// NameTaken reports whether an error is a TakenError.
func NameTaken(err error) bool { return errors.As(err, new(*TakenError)) }

// RulesAt returns the rules that a site reports, or nil if it has none or they are not valid.
func RulesAt(h *treev1.SiteHealth) *rename.Map {
	var list []config.Rename
	for _, r := range h.GetRegistryNames() {
		list = append(list, config.Rename{Match: r.GetMatch(), As: r.GetAs()})
	}
	return RenameRules(list)
}

// RefAt returns the name of a ref in a site's registry, or "" if it is that of the catalog.
func RefAt(h *treev1.SiteHealth, ref catalog.Ref) string {
	if len(h.GetRegistryNames()) == 0 {
		return ""
	}
	name := RulesAt(h).Name(ref.Repository)
	if name == ref.Repository {
		return ""
	}
	return name + ":" + ref.Tag
}

// NameHere returns the name of a repository in this site's registry, and an error if another repository has
// that name.
func (n *Names) NameHere(repo string) (string, error) {
	name := n.Rules.Name(repo)
	owner := n.Owner(name)
	if owner == "" || owner == repo {
		return name, nil
	}
	if inUse, err := n.InUse(owner); err != nil || inUse {
		return name, errors.Join(err, &TakenError{Repository: repo, Name: name, Owner: owner})
	}
	n.Reassign(name, owner, repo)
	return name, nil
}

// CatalogName returns the repository of the catalog to which a name in the registry belongs; false: it
// belongs to none.
func (n *Names) CatalogName(name string) (string, bool) {
	if n.Rules == nil {
		return name, true
	}
	if repo := n.Owner(name); repo != "" {
		return repo, true
	}
	return name, n.Rules.Name(name) == name
}

// Tenant returns the repository that has the name of the given one in the registry now: mostly that itself.
func (n *Names) Tenant(repo string) string {
	if _, err := n.NameHere(repo); !NameTaken(err) {
		return repo
	}
	return n.Owner(n.Rules.Name(repo))
}
