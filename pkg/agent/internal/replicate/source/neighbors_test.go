package source

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/parttest"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/transfer"
	"github.com/fanout-io/fanout/pkg/tree"
)

// fixedNode is a Node that never changes.
type fixedNode struct {
	Node
	snap    *catalog.Snapshot
	roster  tree.Roster
	tunnels []tree.Tunnel
}

func (n fixedNode) Catalog() *catalog.Snapshot       { return n.snap }
func (n fixedNode) Roster() tree.Roster              { return n.roster }
func (n fixedNode) Tunnels() []tree.Tunnel           { return n.tunnels }
func (n fixedNode) Watch() (<-chan struct{}, func()) { return nil, func() {} }

// memberClient answers as a member whose name says whether it has a blob.
type memberClient struct {
	transferv1.TransferServiceClient
	name string
}

func (c memberClient) FindMissing(
	_ context.Context, req *transferv1.FindMissingRequest, _ ...grpc.CallOption,
) (*transferv1.FindMissingResponse, error) {
	switch c.name {
	case "whole":
		return &transferv1.FindMissingResponse{}, nil
	case "arriving":
		return &transferv1.FindMissingResponse{Arriving: req.GetDigests()}, nil
	case "down":
		return nil, transfer.ErrUnavailable
	}
	return &transferv1.FindMissingResponse{Missing: req.GetDigests()}, nil
}

var webImage = registrytest.NewImage(1, []byte("layer"))

// province returns the neighbors of a site in hq/gd. Its catalog has webImage as app/web:v1, pushed at the site
// "origin". The child sz subscribes to app/**, and gz to db/**. The catalog does not know the child "new" yet.
func province(t *testing.T, roster tree.Roster) *Neighbors {
	t.Helper()
	m, sum := webImage.Manifest, make([]byte, 16)
	changes := []*catalogv1.Change{{Kind: &catalogv1.Change_Import{Import: &catalogv1.Import{
		Position: &catalogv1.Position{Epoch: "e1", Revision: 1, Sum: sum, Scope: "s"},
		Records: []*catalogv1.Record{{
			Repository: "app/web", Tag: "v1", Revision: 1, Sum: sum, Origin: "origin",
			Target: &catalogv1.Descriptor{MediaType: m.MediaType, Digest: m.Digest, Size: int64(len(m.Content))},
		}},
	}}}}
	node := fixedNode{roster: roster, tunnels: []tree.Tunnel{{Group: "hq/gd/new", Site: "new-a"}}}
	for child, pattern := range map[string]string{"sz": "app/**", "gz": "db/**"} {
		scope := &catalogv1.Scope{AnyOf: []*catalogv1.Subscription{{Repositories: []string{pattern}}}}
		set := &catalogv1.SetGroup{Group: &catalogv1.Group{Path: "hq/gd/" + child, Demand: scope}}
		changes = append(changes, &catalogv1.Change{Kind: &catalogv1.Change_SetGroup{SetGroup: set}})
		node.tunnels = append(node.tunnels, tree.Tunnel{Group: "hq/gd/" + child, Site: child + "-a"})
	}
	machine := catalog.New()
	for _, r := range machine.Apply(&catalogv1.Command{Changes: changes}) {
		if r.Err != nil {
			t.Fatal(r.Err)
		}
	}
	node.snap = machine.Snapshot()
	return &Neighbors{
		Config: &config.Config{Site: "self", Group: "hq/gd", Fabric: config.Fabric{Parents: []string{"hq"}}},
		Node:   node, Env: &env.Env{Rand: env.Seeded(1)},
		Dial: func(_ context.Context, addr string) (transferv1.TransferServiceClient, error) {
			return memberClient{name: addr}, nil
		},
	}
}

func peersNamed(sites string) (peers []tree.Peer) {
	for site := range strings.FieldsSeq(sites) {
		peers = append(peers, tree.Peer{Site: site, Addr: site})
	}
	return peers
}

func TestSources(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name, group, carrier, members, parents string
		want                                   string // "+": it may be asked to fetch; "^": it is outside of the group
		err                                    error
	}{
		{"the carrier asks members with the whole blob, then the origin and other parents",
			"hq/gd", "self", "lacking arriving down whole", "parent origin", "whole origin+^ parent+^", nil},
		{"a carrier without a parent", "hq/gd", "self", "lacking", "", "", causes.ErrNoParent},
		{"another member asks the carrier first, and no parent",
			"hq/gd", "carrier", "other self carrier", "parent", "carrier+ other", nil},
		{"another member that is alone", "hq/gd", "", "", "parent", "", causes.ErrNoMember},
		{"headquarters asks the origin first, and its root last",
			"hq", "root", "root other origin", "", "origin other root+", nil},
	} {
		t.Run(tt.name, func(t *testing.T) {
			n := province(t, tree.Roster{Root: "root", Carrier: tt.carrier, IsCarrier: tt.carrier == "self",
				Members: peersNamed(tt.members), Parents: peersNamed(tt.parents)})
			if tt.group == "hq" {
				n.Config = &config.Config{Site: "self", Group: "hq"}
			}
			for _, blob := range webImage.Blobs {
				req := transfer.Request{Repository: "app/web", Tag: "v1", Digest: registry.DigestOf(blob)}
				sources, err := n.Sources(t.Context(), req)
				var names []string
				for _, s := range sources {
					if s.ReadThrough {
						s.Site += "+"
					}
					if s.Upstream {
						s.Site += "^"
					}
					names = append(names, s.Site)
				}
				if got := strings.Join(names, " "); got != tt.want || !errors.Is(err, tt.err) {
					t.Errorf("got %q and %v, want %q and %v", got, err, tt.want, tt.err)
				}
			}
		})
	}
}

func TestChildrenWith(t *testing.T) {
	t.Parallel()
	n := province(t, tree.Roster{})
	for repo, want := range map[string][]transfer.Source{
		"app/web":  {{Site: "sz-a", Addr: "below:hq/gd/sz", Upstream: true}},
		"db/main":  {{Site: "gz-a", Addr: "below:hq/gd/gz", Upstream: true}},
		"tools/ci": nil,
	} {
		if got := n.ChildrenWith(repo); !slices.Equal(got, want) {
			t.Errorf("%s: got %v, want %v", repo, got, want)
		}
	}
}

func TestAuthorize(t *testing.T) {
	t.Parallel()
	other := registrytest.NewImage(2, []byte("another layer"))
	web, layer := webImage.Manifest.Digest, registry.DigestOf(webImage.Blobs[1])
	otherLayer := registry.DigestOf(other.Blobs[1])
	for _, tt := range []struct {
		name, group  string
		revision     uint64
		root, digest string
		want         error
	}{
		{"a child in whose scope it is", "hq/gd/sz", 1, web, layer, nil},
		{"a member", "hq/gd", 1, web, layer, nil},
		{"the parent, with a newer revision", "hq", 2, web, layer, nil},
		{"a child with another scope", "hq/gd/gz", 1, web, layer, transfer.ErrDenied},
		{"an unknown child", "hq/gd/new", 1, web, layer, transfer.ErrDenied},
		{"a group beside this one", "hq/hn", 1, web, layer, transfer.ErrDenied},
		{"a layer of another image", "hq/gd/sz", 1, web, otherLayer, transfer.ErrDenied},
		{"the parent, for a layer of another image", "hq", 1, web, otherLayer, transfer.ErrDenied},
		{"a root that is not the record's", "hq/gd/sz", 1, other.Manifest.Digest, otherLayer, transfer.ErrDenied},
		{"a revision that has not arrived", "hq/gd/sz", 2, web, layer, transfer.ErrUnavailable},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := province(t, tree.Roster{})
				cache := parttest.New(t, n.Config).Store
				if err := cache.PutManifests(store.Manifest(webImage.Manifest), store.Manifest(other.Manifest)); err != nil {
					t.Fatal(err)
				}
				srv := &Server{Sites: &Sites{Neighbors: n, Local: &Local{Store: cache, Checks: local.NewChecks()}}}
				p := &transferv1.Purpose{Repository: "app/web", Tag: "v1", Revision: tt.revision, Root: tt.root}
				err := srv.Authorize(t.Context(), &transferv1.Caller{Group: tt.group, Site: "a"}, p, false, tt.digest)
				if !errors.Is(err, tt.want) {
					t.Errorf("got %v, want %v", err, tt.want)
				}
			})
		})
	}
}
