package web

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/names/pasted"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// source updates a feed until ctx ends or an error occurs. If it returns earlier without an error, it is
// called again after a while.
type source func(ctx context.Context, f *feed) error

const (
	// contactEvery is how much newer the last contact must be to send a part that is otherwise unchanged.
	contactEvery = 30 * time.Second
	// lagEvery is the same for a lag.
	lagEvery = 5 * time.Second
	// maxFeedEvents is the largest number of events in a feed.
	maxFeedEvents = 300
)

// sourceOf returns the source of a feed by its name, or nil if there is none.
func sourceOf(name string, fabric Fabric) source {
	kind, of, named := strings.Cut(name, ":")
	if named == (of == "") {
		return nil
	}
	switch {
	case kind == "tree" && !named:
		return treeSource(fabric)
	case kind == "rollouts" && !named:
		return func(ctx context.Context, f *feed) error {
			req := &adminv1.RolloutsRequest{Watch: true, Regional: true}
			return fabric.Rollouts(ctx, req, func(r *adminv1.RolloutsResponse) error {
				p := parts{}
				if len(r.GetRegional()) > 0 {
					p.put(regionalKey, regionalPart(r.GetRegional()))
				}
				for i, x := range view.RolloutsOf(r).Rollouts {
					p.put(x.ID, listedRollout{x, progressOf(r.GetRollouts()[i])})
				}
				return p.into(f)
			})
		}
	case kind == "rollout" && named:
		return func(ctx context.Context, f *feed) error {
			return fabric.Rollouts(ctx, &adminv1.RolloutsRequest{Id: of, Watch: true}, func(r *adminv1.RolloutsResponse) error {
				return rolloutParts(rolloutOf(r)).into(f)
			})
		}
	case kind == "where" && named:
		return func(ctx context.Context, f *feed) error {
			return fabric.Where(ctx, &adminv1.WhereRequest{Ref: of, Watch: true, Running: true}, func(r *adminv1.WhereResponse) error {
				doc := view.WhereOf(r)
				p := parts{}
				for _, s := range doc.Sites {
					p.put("s/"+s.Site, s)
				}
				for _, g := range doc.Running {
					p.put("r/"+g.Group, g)
				}
				doc.Sites = nil
				doc.Running = nil
				doc.AsOf = nil
				p.put("ref", doc)
				return p.into(f)
			})
		}
	case kind == "pending" && named:
		return func(ctx context.Context, f *feed) error {
			return fabric.Pending(ctx, &adminv1.PendingRequest{Site: of, Watch: true}, func(r *adminv1.PendingResponse) error {
				p := parts{}
				for _, x := range view.PendingOf(r).Refs {
					p.put(x.Ref, x)
				}
				return p.into(f)
			})
		}
	case kind == "why" && named:
		site, ref, ok := strings.Cut(of, " ")
		if !ok {
			return nil
		}
		return whySource(fabric, site, ref)
	case kind == "links":
		return linkSource(fabric, of)
	case kind == "conflicts" && !named:
		return conflictSource(fabric)
	case kind == "problems" && !named:
		return problemSource(fabric)
	case kind == "history" && !named:
		return historySource(fabric)
	case kind == "events" && !named:
		return eventSource(fabric)
	}
	return nil
}

// parts of a document by key. A []byte is JSON already.
type parts map[string]any

func (p parts) put(key string, doc any) { p[key] = doc }

// into replaces all parts of a feed.
func (p parts) into(f *feed) error {
	out := make(map[string][]byte, len(p))
	for key, doc := range p {
		b, encoded := doc.([]byte)
		if !encoded {
			var err error
			if b, err = marshal(doc); err != nil {
				return err
			}
		}
		out[key] = b
	}
	f.change(out, true)
	return nil
}

// limitsKey is the part of the tree feed with its limits. No group has such a path.
const limitsKey = "!limits"

// limitsPart is the content of that part.
type limitsPart struct {
	view.Limits
	Unread []view.UnreadRegistry `json:"unread,omitempty"`
}

// unpublishedKey is the part of the tree feed with the unpublished pushes.
const unpublishedKey = "!unpublished"

// unpublishedPart is the content of that part.
type unpublishedPart struct {
	Pushes []view.Unpublished `json:"pushes"`
	Total  uint64             `json:"total"`
}

// accessKey is the part of the tree feed that exists while no roles limit what people may do.
const accessKey = "!access"

// accessPart is the content of that part.
type accessPart struct {
	Since *time.Time `json:"since"`
}

// treeSource has a part for each group.
func treeSource(fabric Fabric) source {
	return func(ctx context.Context, f *feed) error {
		type sent struct {
			group view.Group
			json  []byte
		}
		held := map[string]sent{}
		return fabric.Tree(ctx, &adminv1.TreeRequest{Watch: true}, func(r *adminv1.TreeResponse) error {
			doc := view.TreeOf(r)
			p := parts{}
			next := make(map[string]sent, len(doc.Groups))
			for _, g := range doc.Groups {
				part, ok := held[g.Group]
				if !ok || !sameButContact(part.group, g) {
					b, err := marshal(g)
					if err != nil {
						return err
					}
					part = sent{g, b}
				}
				next[g.Group] = part
				p.put(g.Group, part.json)
			}
			held = next
			if doc.Limits != (view.Limits{}) || len(doc.Unread) > 0 {
				p.put(limitsKey, limitsPart{doc.Limits, doc.Unread})
			}
			if doc.AccessOpenSince != nil {
				p.put(accessKey, accessPart{doc.AccessOpenSince})
			}
			if doc.UnpublishedTotal > 0 {
				p.put(unpublishedKey, unpublishedPart{append([]view.Unpublished{}, doc.Unpublished...), doc.UnpublishedTotal})
			}
			return p.into(f)
		})
	}
}

// sameButContact reports whether two states of a group are equal, except for small changes of times that
// always advance.
func sameButContact(old, new view.Group) bool {
	near := func(a, b *time.Time) bool {
		return a == nil && b == nil || a != nil && b != nil && b.Sub(*a).Abs() < contactEvery
	}
	nearLag := func(a, b float64) bool { return math.Abs(a-b) < lagEvery.Seconds() && (a > 0) == (b > 0) }
	if !near(old.LastContact, new.LastContact) || !nearLag(old.LagSeconds, new.LagSeconds) ||
		len(old.Members) != len(new.Members) {
		return false
	}
	for i := range old.Members {
		x := old.Members[i]
		y := new.Members[i]
		if !near(x.LastContact, y.LastContact) || !nearLag(x.LagSeconds, y.LagSeconds) ||
			!sameTime(x.CertificateExpires, y.CertificateExpires) || !sameTime(x.Since, y.Since) ||
			!sameTime(x.RegistryOpenSince, y.RegistryOpenSince) || !sameTime(x.ExistingSince, y.ExistingSince) ||
			!sameDisk(x.Disk, y.Disk) || !sameDisk(x.RegistryDisk, y.RegistryDisk) {
			return false
		}
		for _, m := range []*view.Member{&x, &y} { // the pointers are compared already
			m.LastContact = nil
			m.CertificateExpires = nil
			m.Disk = nil
			m.RegistryDisk = nil
			m.LagSeconds = 0
			m.Since = nil
			m.RegistryOpenSince = nil
			m.ExistingSince = nil
		}
		if x != y {
			return false
		}
	}
	return reflect.DeepEqual(steady(old), steady(new))
}

func sameTime(a, b *time.Time) bool {
	return a == nil && b == nil || a != nil && b != nil && a.Equal(*b)
}

// sameDisk reports whether the free space changed by at most a thousandth of the disk, as it always does
// because of logs.
func sameDisk(a, b *view.Disk) bool {
	return a == nil && b == nil || a != nil && b != nil && a.Total == b.Total && max(a.Free-b.Free, b.Free-a.Free) <= a.Total/1000
}

// steady returns a group without its members and without times that always advance.
func steady(g view.Group) view.Group {
	g.LastContact = nil
	g.LagSeconds = 0
	g.Members = nil
	return g
}

// rolloutParts splits a rollout, so that the progress of one group doesn't resend all others.
func rolloutParts(r view.Rollout) parts {
	p := parts{}
	asOf := r.AsOf
	for i, w := range r.Waves {
		for _, g := range w.Groups {
			p.put(fmt.Sprintf("g/%03d/%s", i, g.Group), g)
		}
		w.Groups = nil
		if w.WindowNext != nil && asOf != nil && !w.WindowNext.After(*asOf) {
			open := w.WindowNext.Truncate(time.Minute) // the window is open, so the time is that of the response
			w.WindowNext = &open
		}
		p.put(fmt.Sprintf("w/%03d", i), w)
	}
	for _, s := range r.Sites {
		p.put("s/"+s.Site+"/"+s.Ref, s)
	}
	for i, s := range r.Steps {
		p.put(fmt.Sprintf("t/%05d", i), s)
	}
	r.Waves = nil
	r.Sites = nil
	r.Steps = nil
	r.AsOf = nil
	p.put("rollout", r)
	return p
}

// whySource has one part. Why can't be watched, so it is polled.
func whySource(fabric Fabric, site, ref string) source {
	return func(ctx context.Context, f *feed) error {
		resp, err := fabric.Why(ctx, &adminv1.WhyRequest{Ref: ref, Site: site})
		if err != nil {
			return err
		}
		doc := view.WhyOf(resp)
		doc.AsOf = nil
		for i := range doc.Hops {
			if doc.Hops[i].Live {
				doc.Hops[i].LastContact = nil // it is always now
			}
		}
		return parts{"why": doc}.into(f)
	}
}

// conflictSource has a part for each conflict and each pending deletion. They can't be watched, so they are
// polled.
func conflictSource(fabric Fabric) source {
	return func(ctx context.Context, f *feed) error {
		conflicts, err := fabric.Conflicts(ctx)
		if err != nil {
			return err
		}
		deletions, err := fabric.Deletions(ctx)
		if err != nil {
			return err
		}
		p := parts{}
		for _, c := range view.ConflictsOf(conflicts).Conflicts {
			p.put("c/"+c.Ref+"/"+c.Loser.Digest+"/"+c.Loser.Site, c)
		}
		for _, d := range view.DeletionsOf(deletions).Deletions {
			p.put("d/"+d.Ref+"/"+d.Site, d)
		}
		return p.into(f)
	}
}

// eventSource has a part for each of the latest events. A repeated event replaces the earlier one.
func eventSource(fabric Fabric) source {
	return func(ctx context.Context, f *feed) error {
		var order []string
		if err := (parts{}).into(f); err != nil { // events have no IDs, so those of an earlier response can't be matched
			return err
		}
		return fabric.Events(ctx, &adminv1.EventsRequest{Follow: true}, func(r *adminv1.EventsResponse) error {
			e := view.EventOf(r)
			var first int64
			if e.First != nil {
				first = e.First.UnixNano()
			}
			key := fmt.Sprintf("%d/%s/%s/%s", first, e.Reason, e.Ref, e.Message)
			b, err := marshal(e)
			if err != nil {
				return err
			}
			if i := slices.Index(order, key); i >= 0 {
				order = slices.Delete(order, i, i+1)
			}
			order = append(order, key)
			f.change(map[string][]byte{key: b}, false)
			if n := len(order) - maxFeedEvents; n > 0 {
				f.remove(order[:n]...)
				order = slices.Clone(order[n:])
			}
			return nil
		})
	}
}

// marshal returns a document as JSON, with the refs of pins as people write them.
func marshal(doc any) ([]byte, error) {
	b, err := json.Marshal(doc)
	return []byte(pasted.Pins(string(b))), err
}
