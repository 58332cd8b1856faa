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

// source fills a feed with the parts of a document. A source that watches the fabric runs until ctx ends or an
// error occurs. A source that polls returns after each poll. In both cases, the hub calls it again after
// Config.Retry, unless ctx has ended.
type source func(ctx context.Context, f *feed) error

const (
	// contactTolerance is how much the time of the last contact must change before a group that is otherwise
	// unchanged is sent again.
	contactTolerance = 30 * time.Second
	// lagTolerance is how much a lag must change before a group that is otherwise unchanged is sent again.
	lagTolerance = 5 * time.Second
	// maxFeedEvents is the maximum number of events in a feed.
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
				return p.storeIn(f)
			})
		}
	case kind == "rollout" && named:
		return func(ctx context.Context, f *feed) error {
			return fabric.Rollouts(ctx, &adminv1.RolloutsRequest{Id: of, Watch: true}, func(r *adminv1.RolloutsResponse) error {
				return rolloutParts(rolloutOf(r)).storeIn(f)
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
				return p.storeIn(f)
			})
		}
	case kind == "pending" && named:
		return func(ctx context.Context, f *feed) error {
			return fabric.Pending(ctx, &adminv1.PendingRequest{Site: of, Watch: true}, func(r *adminv1.PendingResponse) error {
				p := parts{}
				for _, x := range view.PendingOf(r).Refs {
					p.put(x.Ref, x)
				}
				return p.storeIn(f)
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

// parts collects the parts of a document by their keys, before they are encoded. A value of the type []byte is
// already encoded as JSON.
type parts map[string]any

func (p parts) put(key string, doc any) { p[key] = doc }

// storeIn encodes the parts, and replaces all parts of the feed with them.
func (p parts) storeIn(f *feed) error {
	out := make(map[string][]byte, len(p))
	for key, doc := range p {
		b, isEncoded := doc.([]byte)
		if !isEncoded {
			var err error
			if b, err = marshal(doc); err != nil {
				return err
			}
		}
		out[key] = b
	}

	f.update(out, true)
	return nil
}

// limitsKey is the key of the part in the feed "tree" that explains why the tree may be incomplete. The other
// keys are paths of groups, and no group has this path.
const limitsKey = "!limits"

// limitsPart is the content of the part limitsKey.
type limitsPart struct {
	view.Limits
	Unread []view.UnreadRegistry `json:"unread,omitempty"`
}

// unpublishedKey is the key of the part in the feed "tree" that lists the unpublished pushes.
const unpublishedKey = "!unpublished"

// unpublishedPart is the content of the part unpublishedKey.
type unpublishedPart struct {
	Pushes []view.Unpublished `json:"pushes"`
	Total  uint64             `json:"total"`
}

// accessKey is the key of the part in the feed "tree" that exists while no roles limit what people may do.
const accessKey = "!access"

// accessPart is the content of the part accessKey.
type accessPart struct {
	Since *time.Time `json:"since"`
}

// treeSource returns the source of the feed "tree". The feed has a part for each group, and the parts
// limitsKey, accessKey and unpublishedKey if they have content.
//
// Some values, such as the time of the last contact, change in almost every response. The source keeps the
// previous part of a group while only such values have changed a little, so that the group is not sent to the
// watchers again.
func treeSource(fabric Fabric) source {
	return func(ctx context.Context, f *feed) error {
		type encodedGroup struct {
			group view.Group
			json  []byte
		}
		previous := map[string]encodedGroup{}

		return fabric.Tree(ctx, &adminv1.TreeRequest{Watch: true}, func(r *adminv1.TreeResponse) error {
			doc := view.TreeOf(r)
			p := parts{}

			next := make(map[string]encodedGroup, len(doc.Groups))
			for _, g := range doc.Groups {
				part, ok := previous[g.Group]
				if !ok || !nearlySameGroup(part.group, g) {
					b, err := marshal(g)
					if err != nil {
						return err
					}
					part = encodedGroup{g, b}
				}
				next[g.Group] = part
				p.put(g.Group, part.json)
			}
			previous = next

			if doc.Limits != (view.Limits{}) || len(doc.Unread) > 0 {
				p.put(limitsKey, limitsPart{doc.Limits, doc.Unread})
			}
			if doc.AccessOpenSince != nil {
				p.put(accessKey, accessPart{doc.AccessOpenSince})
			}
			if doc.UnpublishedTotal > 0 {
				p.put(unpublishedKey, unpublishedPart{append([]view.Unpublished{}, doc.Unpublished...), doc.UnpublishedTotal})
			}
			return p.storeIn(f)
		})
	}
}

// nearlySameGroup reports whether two states of a group are equal, except for small changes of times that
// always advance.
func nearlySameGroup(old, new view.Group) bool {
	near := func(a, b *time.Time) bool {
		return a == nil && b == nil || a != nil && b != nil && b.Sub(*a).Abs() < contactTolerance
	}
	nearLag := func(a, b float64) bool { return math.Abs(a-b) < lagTolerance.Seconds() && (a > 0) == (b > 0) }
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
			!nearlySameDisk(x.Disk, y.Disk) || !nearlySameDisk(x.RegistryDisk, y.RegistryDisk) {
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
	return reflect.DeepEqual(stableGroupFields(old), stableGroupFields(new))
}

func sameTime(a, b *time.Time) bool {
	return a == nil && b == nil || a != nil && b != nil && a.Equal(*b)
}

// nearlySameDisk reports whether the free space changed by at most a thousandth of the disk, as it always does
// because of logs.
func nearlySameDisk(a, b *view.Disk) bool {
	return a == nil && b == nil || a != nil && b != nil && a.Total == b.Total && max(a.Free-b.Free, b.Free-a.Free) <= a.Total/1000
}

// stableGroupFields returns a copy of a group without its members, and without the times that change all the
// time.
func stableGroupFields(g view.Group) view.Group {
	g.LastContact = nil
	g.LagSeconds = 0
	g.Members = nil
	return g
}

// rolloutParts splits a rollout into parts, so that the progress of one group does not cause all other groups
// to be sent again. There is a part for each group ("g/"), wave ("w/"), ref at a site ("s/") and step ("t/"),
// and the part "rollout" for the rest.
func rolloutParts(rollout view.Rollout) parts {
	p := parts{}
	asOf := rollout.AsOf
	for i, wave := range rollout.Waves {
		for _, g := range wave.Groups {
			p.put(fmt.Sprintf("g/%03d/%s", i, g.Group), g)
		}
		wave.Groups = nil
		if wave.WindowNext != nil && asOf != nil && !wave.WindowNext.After(*asOf) {
			open := wave.WindowNext.Truncate(time.Minute) // the window is open, so the time is that of the response
			wave.WindowNext = &open
		}
		p.put(fmt.Sprintf("w/%03d", i), wave)
	}

	for _, s := range rollout.Sites {
		p.put("s/"+s.Site+"/"+s.Ref, s)
	}
	for i, s := range rollout.Steps {
		p.put(fmt.Sprintf("t/%05d", i), s)
	}

	rollout.Waves = nil
	rollout.Sites = nil
	rollout.Steps = nil
	rollout.AsOf = nil
	p.put("rollout", rollout)
	return p
}

// whySource returns the source of the feed "why:SITE REF", which has a single part. It polls, because the call
// Why can't be watched.
func whySource(fabric Fabric, site, ref string) source {
	return func(ctx context.Context, f *feed) error {
		resp, err := fabric.Why(ctx, &adminv1.WhyRequest{Ref: ref, Site: site})
		if err != nil {
			return err
		}

		// Remove the times that are always the current time, so that the part changes only if the answer does.
		doc := view.WhyOf(resp)
		doc.AsOf = nil
		for i := range doc.Hops {
			if doc.Hops[i].Live {
				doc.Hops[i].LastContact = nil // it is always now
			}
		}
		return parts{"why": doc}.storeIn(f)
	}
}

// conflictSource returns the source of the feed "conflicts", which has a part for each conflict and each
// pending deletion. It polls, because these lists can't be watched.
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
		return p.storeIn(f)
	}
}

// eventSource returns the source of the feed "events", which has a part for each of the latest events. A
// repeated event replaces its earlier part.
func eventSource(fabric Fabric) source {
	return func(ctx context.Context, f *feed) error {
		var keys []string
		if err := (parts{}).storeIn(f); err != nil { // events have no IDs, so those of an earlier response can't be matched
			return err
		}
		return fabric.Events(ctx, &adminv1.EventsRequest{Follow: true}, func(r *adminv1.EventsResponse) error {
			event := view.EventOf(r)
			var first int64
			if event.First != nil {
				first = event.First.UnixNano()
			}
			key := fmt.Sprintf("%d/%s/%s/%s", first, event.Reason, event.Ref, event.Message)
			b, err := marshal(event)
			if err != nil {
				return err
			}

			if i := slices.Index(keys, key); i >= 0 {
				keys = slices.Delete(keys, i, i+1)
			}
			keys = append(keys, key)
			f.update(map[string][]byte{key: b}, false)

			if n := len(keys) - maxFeedEvents; n > 0 {
				f.remove(keys[:n]...)
				keys = slices.Clone(keys[n:])
			}
			return nil
		})
	}
}

// marshal encodes a document as JSON. It writes the refs of pins, which are images that are published by their
// digest, in the form that people use: REPOSITORY@DIGEST.
func marshal(doc any) ([]byte, error) {
	b, err := json.Marshal(doc)
	return []byte(pasted.Pins(string(b))), err
}
