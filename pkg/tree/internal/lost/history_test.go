package lost

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"
	"pgregory.net/rapid"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// This file draws the history of a headquarters: what people have pushed, promoted, rolled back and purged.

const (
	headquarters = "hq"
	repository   = "app/web"
	oldEpoch     = "old"
)

var (
	provinces = []string{"hq/north", "hq/south"}
	// groups are all groups below headquarters, in the order of their paths.
	groups = []string{"hq/north", "hq/north/city", "hq/south"}
	tags   = []string{"live", "next"}
	images = []string{"A", "B", "C", "D"}
)

func digestOf(image string) string { return fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(image))) }

func descriptorOf(image string) *catalogv1.Descriptor {
	return &catalogv1.Descriptor{MediaType: "application/vnd.oci.image.manifest.v1+json", Digest: digestOf(image), Size: 1}
}

// nameOf returns the image with a digest, or "nothing".
func nameOf(digest string) string {
	for _, image := range images {
		if digestOf(image) == digest {
			return image
		}
	}
	return "nothing"
}

func refOf(tag string) catalog.Ref { return catalog.Ref{Repository: repository, Tag: tag} }

// recordOf returns the record of a tag, or nil.
func recordOf(snap *catalog.Snapshot, tag string) *catalogv1.Record {
	rec, _ := snap.Get(refOf(tag))
	return rec
}

// machine is the catalog of a headquarters, with its clock.
type machine struct {
	*catalog.Machine
	t   rapid.TB
	now time.Time
}

func newMachine(t rapid.TB, now time.Time) *machine {
	m := &machine{Machine: catalog.New(), t: t, now: now}
	m.must(&catalogv1.Change{Kind: &catalogv1.Change_SetLevel{SetLevel: &catalogv1.SetLevel{Level: feature.Latest}}})
	return m
}

// foundedMachine returns the catalog of a new headquarters.
func foundedMachine(t rapid.TB) *machine {
	m := newMachine(t, time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC))
	m.must(&catalogv1.Change{Kind: &catalogv1.Change_Found{Found: &catalogv1.Found{Epoch: oldEpoch}}})
	return m
}

// apply numbers a change as the leader does, and returns its refusal.
func (m *machine) apply(change *catalogv1.Change) error {
	next := m.Snapshot().Position().GetRevision() + 1
	if publish := change.GetPublish(); publish != nil {
		publish.Revision = next
	}
	if unpublish := change.GetUnpublish(); unpublish != nil {
		unpublish.Revision = next
	}

	m.now = m.now.Add(time.Minute)
	return m.Apply(&catalogv1.Command{
		Level:   m.Snapshot().Level(),
		Actor:   "user/test",
		Time:    timestamppb.New(m.now),
		Changes: []*catalogv1.Change{change},
	})[0].Err
}

func (m *machine) must(change *catalogv1.Change) {
	if err := m.apply(change); err != nil {
		m.t.Fatalf("%v: %v", change, err)
	}
}

// drawHistory returns the catalog of a headquarters at its start, and after each command that it has accepted.
func drawHistory(t *rapid.T) (history []*catalog.Snapshot, end time.Time) {
	m := foundedMachine(t)
	if rapid.Bool().Draw(t, "is staged") {
		policy := &catalogv1.Policy{Name: "staged", Delivery: "staged", Repositories: []string{repository}}
		m.must(&catalogv1.Change{Kind: &catalogv1.Change_SetPolicies{
			SetPolicies: &catalogv1.SetPolicies{Policies: []*catalogv1.Policy{policy}},
		}})
	}

	history = append(history, m.Snapshot())
	for _, c := range rapid.SliceOfN(rapid.Custom(drawCommand), 1, 14).Draw(t, "commands") {
		if m.run(c) == nil {
			t.Logf("state %d: %v", len(history), c)
			history = append(history, m.Snapshot())
		}
	}
	return history, m.now
}

// command is something that a person does. Not all verbs use all fields.
type command struct {
	Verb, Tag, Image string
	// Canary is the only group in the first wave of a promotion.
	Canary string
}

func drawCommand(t *rapid.T) command {
	verbs := []string{
		"push", "push", "promote", "promote-all", "advance", "advance", "advance", "settle", "rollback", "abort",
		"delete", "purge", "purge-image",
	}
	return command{
		Verb:   rapid.SampledFrom(verbs).Draw(t, "verb"),
		Tag:    rapid.SampledFrom(tags).Draw(t, "tag"),
		Image:  rapid.SampledFrom(images).Draw(t, "image"),
		Canary: rapid.SampledFrom(groups).Draw(t, "canary"),
	}
}

// runAll carries out a list of commands, and returns the catalog before them and after each. A command is written as its verb,
// and then those of its tag, image and canary that it needs.
func (m *machine) runAll(commands string) []*catalog.Snapshot {
	history := []*catalog.Snapshot{m.Snapshot()}
	for text := range strings.SplitSeq(commands, ", ") {
		words := append(strings.Fields(text), "", "")
		if err := m.run(command{Verb: words[0], Tag: words[1], Image: words[2], Canary: words[3]}); err != nil {
			m.t.Fatalf("%s: %v", text, err)
		}
		history = append(history, m.Snapshot())
	}
	return history
}

// run carries out a command, and returns its refusal.
func (m *machine) run(c command) error {
	switch c.Verb {
	case "push":
		return m.apply(&catalogv1.Change{Kind: &catalogv1.Change_Publish{Publish: &catalogv1.Publish{
			Repository: repository,
			Tag:        c.Tag,
			Expect:     recordOf(m.Snapshot(), c.Tag).GetRevision(),
			Target:     descriptorOf(c.Image),
			Group:      headquarters,
			Origin:     "hq-a",
			PushedAt:   timestamppb.New(m.now),
		}}})
	case "delete", "purge":
		return m.unpublish(&catalogv1.Unpublish{Tag: c.Tag, Purge: c.Verb == "purge"})
	case "purge-image":
		pin := catalog.PinRef(repository, digestOf(c.Image))
		return m.unpublish(&catalogv1.Unpublish{Tag: pin.Tag, Purge: true, Target: descriptorOf(c.Image)})
	case "promote", "promote-all":
		return m.promote(c)
	case "settle":
		m.now = m.now.Add(catalog.SettleAfter)
		return m.advance(m.lastRollout(c.Tag))
	case "advance":
		return m.advance(m.lastRollout(c.Tag))
	}
	return m.apply(&catalogv1.Change{Kind: &catalogv1.Change_SteerRollout{
		SteerRollout: &catalogv1.SteerRollout{Id: m.lastRollout(c.Tag).GetId(), Verb: c.Verb},
	}})
}

func (m *machine) unpublish(u *catalogv1.Unpublish) error {
	u.Repository = repository
	u.Expect = recordOf(m.Snapshot(), u.Tag).GetRevision()
	return m.apply(&catalogv1.Change{Kind: &catalogv1.Change_Unpublish{Unpublish: u}})
}

// promote starts a rollout in two waves. With promote-all, it is also meant for later groups, so its image can become the base.
func (m *machine) promote(c command) error {
	wave := func(name string, groups ...string) *catalogv1.Wave {
		return &catalogv1.Wave{Name: name, Groups: groups, MaxConcurrent: 10, OnFailure: "pause", OnOffline: "skip"}
	}
	isCanary := func(group string) bool { return group == c.Canary }
	rest := slices.DeleteFunc(append([]string{headquarters}, groups...), isCanary)

	return m.apply(&catalogv1.Change{Kind: &catalogv1.Change_StartRollout{StartRollout: &catalogv1.StartRollout{
		DespiteRollback: "test",
		Rollout: &catalogv1.Rollout{
			Id: fmt.Sprint("r", m.now.Unix()),
			Plan: &catalogv1.Plan{
				Waves:     []*catalogv1.Wave{wave("canary", c.Canary), wave("rest", rest...)},
				AllGroups: c.Verb == "promote-all",
			},
			Items: []*catalogv1.RolloutItem{{Repository: repository, Tag: c.Tag, Target: descriptorOf(c.Image)}},
		},
	}}})
}

// lastRollout returns the newest rollout of a tag, or nil.
func (m *machine) lastRollout(tag string) *catalogv1.Rollout {
	for _, r := range slices.Backward(m.Snapshot().Rollouts()) {
		if r.GetItems()[0].GetTag() == tag {
			return r
		}
	}
	return nil
}

// advance lets each group of a rollout finish what it is doing.
func (m *machine) advance(r *catalogv1.Rollout) error {
	report := &catalogv1.ObserveRollout{Id: r.GetId(), Seen: r.GetVersion()}
	for _, g := range r.GetGroups() {
		state := catalog.ObservedDelivered
		if g.GetAttempts() == 0 {
			state = catalog.ObservedStaged
		}
		report.Groups = append(report.Groups, &catalogv1.ObservedGroup{Group: g.GetGroup(), State: state, Sites: []string{"site"}})
	}
	return m.apply(&catalogv1.Change{Kind: &catalogv1.Change_ObserveRollout{ObserveRollout: report}})
}
