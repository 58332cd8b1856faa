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

// source fills a feed with the parts of a document. A feed is a document that clients watch through
// /api/v1/watch. It is divided into parts with keys, such as one part for each group, and only changed parts
// are sent. So the sources in this file split their documents, and leave out values that would change with
// every response.
//
// A source that watches the fabric runs until ctx ends or an error occurs. A source that polls returns after
// each poll. In both cases, hub.runFeed calls it again after Config.Retry, unless ctx has ended.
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

// sourceOf returns the source of the feed with this name, or nil if there is no such feed. A name has the form KIND
// or KIND:ARGUMENT.
func sourceOf(name string, fabric Fabric) source {
	kind, arg, hasArg := strings.Cut(name, ":")
	if hasArg && arg == "" {
		return nil
	}

	switch {
	case kind == "tree" && !hasArg:
		return treeSource(fabric)
	case kind == "rollouts" && !hasArg:
		return rolloutListSource(fabric)
	case kind == "rollout" && hasArg:
		return rolloutSource(fabric, arg)
	case kind == "where" && hasArg:
		return whereSource(fabric, arg)
	case kind == "pending" && hasArg:
		return pendingSource(fabric, arg)
	case kind == "why" && hasArg:
		site, ref, ok := strings.Cut(arg, " ")
		if !ok {
			return nil
		}
		return whySource(fabric, site, ref)
	case kind == "links":
		return linkSource(fabric, arg)
	case kind == "versions" && !hasArg:
		return boardSource(fabric)
	case kind == "conflicts" && !hasArg:
		return conflictSource(fabric)
	case kind == "problems" && !hasArg:
		return problemSource(fabric)
	case kind == "history" && !hasArg:
		return historySource(fabric)
	case kind == "events" && !hasArg:
		return eventSource(fabric)
	}
	return nil
}

// rolloutListSource returns the source of the feed "rollouts", which has a part for each rollout. Only headquarters
// has the rollouts. Below it, the feed has the single part regionalKey, with what the region knows of them.
func rolloutListSource(fabric Fabric) source {
	return func(ctx context.Context, f *feed) error {
		req := &adminv1.RolloutsRequest{Watch: true, Regional: true, Versions: true}
		return fabric.Rollouts(ctx, req, func(r *adminv1.RolloutsResponse) error {
			p := parts{}
			if len(r.GetRegional()) > 0 {
				p.put(regionalKey, regionalPart(r.GetRegional()))
			}

			for i, summary := range view.RolloutsOf(r).Rollouts {
				p.put(summary.ID, listedRollout{RolloutSummary: summary, Progress: progressOf(r.GetRollouts()[i])})
			}
			return p.storeIn(f)
		})
	}
}

// rolloutSource returns the source of the feed "rollout:ID". See rolloutParts for its parts.
func rolloutSource(fabric Fabric, id string) source {
	return func(ctx context.Context, f *feed) error {
		req := &adminv1.RolloutsRequest{Id: id, Watch: true, Versions: true}
		return fabric.Rollouts(ctx, req, func(r *adminv1.RolloutsResponse) error {
			return rolloutParts(rolloutOf(r)).storeIn(f)
		})
	}
}

// whereSource returns the source of the feed "where:REF". The feed has a part for each site, a part for each group
// whose clusters report, and a part for the rest of the document.
func whereSource(fabric Fabric, ref string) source {
	return func(ctx context.Context, f *feed) error {
		req := &adminv1.WhereRequest{Ref: ref, Watch: true, Running: true}
		return fabric.Where(ctx, req, func(r *adminv1.WhereResponse) error {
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
			doc.AsOf = nil // This time would change the part with every response.
			p.put("ref", doc)
			return p.storeIn(f)
		})
	}
}

// pendingSource returns the source of the feed "pending:SITE", which has a part for each ref that is pending at the site.
func pendingSource(fabric Fabric, site string) source {
	return func(ctx context.Context, f *feed) error {
		req := &adminv1.PendingRequest{Site: site, Watch: true}
		return fabric.Pending(ctx, req, func(r *adminv1.PendingResponse) error {
			p := parts{}
			for _, pending := range view.PendingOf(r).Refs {
				p.put(pending.Ref, pending)
			}
			return p.storeIn(f)
		})
	}
}

// parts collects the parts of a document by their keys, before they are encoded. A value of the type []byte is
// already encoded as JSON.
type parts map[string]any

func (p parts) put(key string, doc any) { p[key] = doc }

// storeIn encodes the parts, and replaces all parts of the feed with them.
func (p parts) storeIn(f *feed) error {
	out := make(map[string][]byte, len(p))
	for key, doc := range p {
		if encoded, ok := doc.([]byte); ok {
			out[key] = encoded
			continue
		}

		encoded, err := marshal(doc)
		if err != nil {
			return err
		}
		out[key] = encoded
	}

	f.update(out, true /* replaceAll */)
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
func treeSource(fabric Fabric) source {
	return func(ctx context.Context, f *feed) error {
		var previous map[string]encodedGroup
		return fabric.Tree(ctx, &adminv1.TreeRequest{Watch: true}, func(r *adminv1.TreeResponse) error {
			doc := view.TreeOf(r)
			groups, err := encodeGroups(doc.Groups, previous)
			if err != nil {
				return err
			}
			previous = groups
			return treeParts(doc, groups).storeIn(f)
		})
	}
}

// encodedGroup is a state of a group, together with its JSON.
type encodedGroup struct {
	group view.Group
	json  []byte
}

// encodeGroups encodes groups, and returns them by their paths.
//
// Some values, such as the time of the last contact, change in almost every response. While only such values have
// changed a little, a group keeps its entry from previous, so that it is not sent to the watchers again.
func encodeGroups(groups []view.Group, previous map[string]encodedGroup) (map[string]encodedGroup, error) {
	encoded := make(map[string]encodedGroup, len(groups))
	for _, g := range groups {
		if old, ok := previous[g.Group]; ok && nearlySameGroup(old.group, g) {
			encoded[g.Group] = old
			continue
		}

		b, err := marshal(g)
		if err != nil {
			return nil, err
		}
		encoded[g.Group] = encodedGroup{group: g, json: b}
	}
	return encoded, nil
}

// treeParts splits a tree into parts. It takes the parts of the groups from groups.
func treeParts(doc view.Tree, groups map[string]encodedGroup) parts {
	p := parts{}
	for path, g := range groups {
		p.put(path, g.json)
	}

	if doc.Limits != (view.Limits{}) || len(doc.Unread) > 0 {
		p.put(limitsKey, limitsPart{Limits: doc.Limits, Unread: doc.Unread})
	}
	if doc.AccessOpenSince != nil {
		p.put(accessKey, accessPart{Since: doc.AccessOpenSince})
	}
	if doc.UnpublishedTotal > 0 {
		pushes := append([]view.Unpublished{}, doc.Unpublished...) // An empty list must be encoded as [], not null.
		p.put(unpublishedKey, unpublishedPart{Pushes: pushes, Total: doc.UnpublishedTotal})
	}
	return p
}

// nearlySameGroup reports whether two states of a group are equal, except for small changes of the values that change
// all the time: the last contact, the lag and the free disk space.
func nearlySameGroup(a, b view.Group) bool {
	if !nearlySameContact(a.LastContact, b.LastContact) || !nearlySameLag(a.LagSeconds, b.LagSeconds) {
		return false
	}

	if !slices.EqualFunc(a.Members, b.Members, nearlySameMember) {
		return false
	}
	return reflect.DeepEqual(stableGroupFields(a), stableGroupFields(b))
}

// nearlySameMember is like nearlySameGroup, for one site.
func nearlySameMember(a, b view.Member) bool {
	if !nearlySameContact(a.LastContact, b.LastContact) || !nearlySameLag(a.LagSeconds, b.LagSeconds) {
		return false
	}
	if !sameTime(a.CertificateExpires, b.CertificateExpires) || !sameTime(a.Since, b.Since) {
		return false
	}
	if !sameTime(a.RegistryOpenSince, b.RegistryOpenSince) || !sameTime(a.ExistingSince, b.ExistingSince) {
		return false
	}
	if !nearlySameDisk(a.Disk, b.Disk) || !nearlySameDisk(a.RegistryDisk, b.RegistryDisk) {
		return false
	}

	// The remaining pointers, such as CauseSince, are compared by address. So a member always counts as changed
	// if one of them is set.
	return otherMemberFields(a) == otherMemberFields(b)
}

// otherMemberFields returns a copy of a member without the fields that nearlySameMember compares one by one.
func otherMemberFields(m view.Member) view.Member {
	m.LastContact = nil
	m.LagSeconds = 0
	m.CertificateExpires = nil
	m.Since = nil
	m.RegistryOpenSince = nil
	m.ExistingSince = nil
	m.Disk = nil
	m.RegistryDisk = nil
	return m
}

// nearlySameContact reports whether two times are both nil, or differ by less than contactTolerance.
func nearlySameContact(a, b *time.Time) bool {
	if a == nil || b == nil {
		return a == b
	}
	return b.Sub(*a).Abs() < contactTolerance
}

// nearlySameLag reports whether two lags in seconds differ by less than lagTolerance. The start or the end of a lag
// always counts as a difference.
func nearlySameLag(a, b float64) bool {
	return math.Abs(a-b) < lagTolerance.Seconds() && (a > 0) == (b > 0)
}

// sameTime reports whether two times are both nil, or equal.
func sameTime(a, b *time.Time) bool {
	if a == nil || b == nil {
		return a == b
	}
	return a.Equal(*b)
}

// nearlySameDisk reports whether two disks are both nil, or have the same size and nearly the same free space.
// The free space may differ by a thousandth of the size. Such small changes happen all the time, because logs
// are written.
func nearlySameDisk(a, b *view.Disk) bool {
	if a == nil || b == nil {
		return a == b
	}

	freeChange := max(a.Free-b.Free, b.Free-a.Free)
	return a.Total == b.Total && freeChange <= a.Total/1000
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

		// A window is a time span in which the wave may move tags. While it is open, WindowNext is the time of the
		// response. Truncate that, so that the part does not change with every response.
		isWindowOpen := wave.WindowNext != nil && asOf != nil && !wave.WindowNext.After(*asOf)
		if isWindowOpen {
			truncated := wave.WindowNext.Truncate(time.Minute)
			wave.WindowNext = &truncated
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
				doc.Hops[i].LastContact = nil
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
		// Start with an empty feed. Events have no IDs, so the events of an earlier stream can't be matched with new ones.
		if err := (parts{}).storeIn(f); err != nil {
			return err
		}

		latest := latestEvents{feed: f}
		return fabric.Events(ctx, &adminv1.EventsRequest{Follow: true}, func(r *adminv1.EventsResponse) error {
			return latest.add(view.EventOf(r))
		})
	}
}

// latestEvents keeps the last maxFeedEvents events in a feed.
type latestEvents struct {
	feed *feed
	// keys has the keys of the parts, with the least recently updated part first.
	keys []string
}

// add stores an event in the feed, and removes the oldest events if there are too many.
func (l *latestEvents) add(event view.Event) error {
	key := eventKey(event)
	b, err := marshal(event)
	if err != nil {
		return err
	}

	if i := slices.Index(l.keys, key); i >= 0 {
		l.keys = slices.Delete(l.keys, i, i+1)
	}
	l.keys = append(l.keys, key)
	l.feed.update(map[string][]byte{key: b}, false /* replaceAll */)

	if excess := len(l.keys) - maxFeedEvents; excess > 0 {
		l.feed.remove(l.keys[:excess]...)
		l.keys = slices.Clone(l.keys[excess:])
	}
	return nil
}

// eventKey returns the key of an event's part. A repeated event keeps the time of its first occurrence, so it gets
// the same key.
func eventKey(event view.Event) string {
	var first int64
	if event.First != nil {
		first = event.First.UnixNano()
	}
	return fmt.Sprintf("%d/%s/%s/%s", first, event.Reason, event.Ref, event.Message)
}

// marshal encodes a document as JSON. It writes the refs of pins, which are images that are published by their
// digest, in the form that people use: REPOSITORY@DIGEST.
func marshal(doc any) ([]byte, error) {
	b, err := json.Marshal(doc)
	return []byte(pasted.FormatPins(string(b))), err
}
