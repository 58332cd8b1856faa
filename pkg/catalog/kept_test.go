package catalog_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"
	"pgregory.net/rapid"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// pusher publishes to one repository at feature level 5.
type pusher struct {
	*catalog.Machine
	now    int64
	staged bool
}

func newPusher() *pusher {
	p := &pusher{Machine: catalog.New(), now: 1e9}
	p.Apply(foundCommand())
	return p
}

// do applies a step a second after the last: "TAG=IMAGE", "TAG=INDEX:CHILD,CHILD", "TAG=" for a deletion, "sig:IMAGE",
// "pin:IMAGE", "day" for a pause, or "stage" to begin or end staged delivery.
func (p *pusher) do(step string) error {
	p.now++
	tag, image, _ := strings.Cut(step, "=")
	tag = tagOf(tag)
	if kind, of, _ := strings.Cut(step, ":"); kind == "sig" {
		image = "S" + of
	} else if kind == "pin" {
		image = of
	}
	held, _ := p.Snapshot().Get(catalog.Ref{Repository: "app/a", Tag: tag})
	next, at, c := p.Snapshot().Position().Revision+1, timestamppb.New(time.Unix(p.now, 0)), &catalogv1.Change{}
	switch image, children, index := strings.Cut(image, ":"); {
	case step == "day":
		p.now += 25 * 3600
		return nil
	case step == "stage":
		set := &catalogv1.SetPolicies{}
		if p.staged = !p.staged; p.staged {
			set.Policies = []*catalogv1.Policy{{Name: "a", Delivery: "staged", Repositories: []string{"**"}}}
		}
		c.Kind = &catalogv1.Change_SetPolicies{SetPolicies: set}
	case image == "":
		c.Kind = &catalogv1.Change_Unpublish{Unpublish: &catalogv1.Unpublish{Revision: next, Expect: held.GetRevision(),
			Repository: "app/a", Tag: tag}}
	default:
		push := &catalogv1.Publish{Revision: next, Expect: held.GetRevision(), Repository: "app/a", Tag: tag,
			Target: descriptor(image), PushedAt: at, Group: "hq"}
		if index {
			push.Target.MediaType = "application/vnd.oci.image.index.v1+json"
			for child := range strings.FieldsFuncSeq(children, func(r rune) bool { return r == ',' }) {
				push.Children = append(push.Children, digest(child))
			}
		}
		c.Kind = &catalogv1.Change_Publish{Publish: push}
	}
	return p.Apply(&catalogv1.Command{Time: at, Level: catalog.LifecycleLevel, Changes: []*catalogv1.Change{c}})[0].Err
}

func tagOf(word string) string {
	if image, ok := strings.CutPrefix(word, "sig:"); ok {
		return sig(image, "sig")
	}
	if image, ok := strings.CutPrefix(word, "pin:"); ok {
		return catalog.PinRef("app/a", digest(image)).Tag
	}
	return word
}

func TestKeptImages(t *testing.T) {
	builds := func(form string) (steps string) {
		for i := range 30 {
			steps += strings.ReplaceAll(form, "#", fmt.Sprint(i)) + " "
		}
		return steps
	}
	for _, c := range []struct {
		name                 string
		keep                 uint32
		exclude, steps, want string
	}{
		{"images are counted", 2, "", "0.9=Z 1.0=A 1=A latest=A 2.0=B 2=B latest=B", "1.0 1 2.0 2 latest"},
		{"among selected tags", 2, "*-rc", "v1=A v2=B v3-rc=C sig:B sig:C v2-rc=B", "v1 v2 sig:B"},
		{"a filter alone", 0, "<2", "1.0=A 2.0=B 3.0=C sig:A sig:B", "2.0 3.0 sig:B"},
		{"pins", 1, "f*", "v1=A sig:A v2=B sig:B v3=C pin:A", "v3 pin:A sig:A"},
		{"a moving tag", 2, "", builds("latest=I# sig:I#"), "latest sig:I29"},
		{"a moving tag, signed first", 2, "", builds("sig:I# latest=I#"), "latest sig:I29"},
		{"a deleted tag", 2, "", "v1=A sig:A v2=B v1=", "v2"},
		{"an early signature", 1, "", "sig:X v1=A sig:A v2=B sig:B", "v2 sig:B sig:X"},
		{"an early signature of an earlier image", 1, "", "latest=A latest=B sig:A", "latest sig:A"},
		{"its tag never comes", 1, "", "sig:X day v1=A", "v1"},
		{"its tag comes late", 1, "", "sig:X day v1=A v2=X", "v2 sig:X"},
		{"children", 1, "", "sig:K " + builds("latest=I#:K,C# sig:C# day") + "latest=J:K,L sig:L", "latest sig:K sig:L"},
		{"a child with a tag", 1, "*-arm", "v1-arm=K sig:K v1=I:K", "v1 sig:K"},
		{"children that are not known", 1, "", "v0=A sig:A sig:K day v1=I:", "v1 sig:K"},
		{"signed signatures", 1, "", "v1=A sig:A sig:SA v2=B sig:B sig:SB", "v2 sig:B sig:SB"},
		{"staged", 1, "", "latest=I:K sig:K day stage latest=J:L sig:L day v2=B 2=B sig:B", "latest v2 2 sig:K sig:L sig:B"},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := newPusher()
			for step := range strings.FieldsSeq(c.steps) {
				if err := p.do(step); err != nil {
					t.Fatalf("%s: %v", step, err)
				}
			}
			rule := &catalogv1.KeepRule{Tags: &catalogv1.TagFilter{Exclude: strings.Fields(c.exclude)}}
			set := p.Snapshot().Newest(c.keep).For("hq/gd").Under(rule)
			var got, want []string
			for rec := range p.Snapshot().Records() {
				if set.Has(catalog.RefOf(rec)) && !catalog.Tombstone(rec) {
					got = append(got, rec.Tag)
				}
			}
			for word := range strings.FieldsSeq(c.want) {
				want = append(want, tagOf(word))
			}
			if slices.Sort(want); !slices.Equal(got, want) {
				t.Errorf("got %.20q, want %.20q", got, want)
			}
		})
	}
}

// TestKeptImages_LosesNothing: a group that begins to count images keeps each tag that it kept before, with its signature.
// It shows no more images than its number.
func TestKeptImages_LosesNothing(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		p := newPusher()
		steps := rapid.StringMatching(`v[1-7]=[A-E]|v[1-7]=[A-E]|v[1-7]=|(sig|pin):[A-E]|stage|day`)
		for _, step := range rapid.SliceOfN(steps, 8, 40).Draw(t, "steps") {
			_ = p.do(step) // a step may change nothing
		}
		snap, keep := p.Snapshot(), rapid.Uint32Range(1, 4).Draw(t, "keep")
		group := rapid.SampledFrom([]string{"hq", "hq/gd"}).Draw(t, "group")
		before, after := snap.Newest(keep).For(group), snap.Newest(keep).For(group).Under(&catalogv1.KeepRule{})
		images := map[string]bool{}
		for rec := range snap.Records() {
			ref := catalog.RefOf(rec)
			if catalog.SignedDigest(ref.Tag) != "" {
				continue
			}
			if !after.Has(ref) {
				if before.Has(ref) || catalog.PinnedDigest(ref.Tag) != "" {
					t.Fatalf("%s is lost", ref)
				}
				continue
			}
			for _, c := range catalog.Content(rec) {
				if !after.Has(catalog.Ref{Repository: ref.Repository, Tag: catalog.SignatureTags(c.Descriptor.Digest)[0]}) {
					t.Fatalf("a signature of %s is lost", ref)
				}
			}
			if d := catalog.ShownBy(rec, group); d != "" && catalog.PinnedDigest(ref.Tag) == "" {
				images[d] = true
			}
		}
		if len(images) > int(keep) {
			t.Fatalf("%d images are shown", len(images))
		}
	})
}

// TestKeepRule: a group counts images from feature level 5 on, and applies a filter at once.
func TestKeepRule(t *testing.T) {
	for _, c := range []struct {
		level uint32
		sub   *catalogv1.Subscription
		want  bool
	}{
		{4, &catalogv1.Subscription{Keep: 3}, false},
		{5, &catalogv1.Subscription{Keep: 3}, true},
		{5, &catalogv1.Subscription{}, false},
		{4, &catalogv1.Subscription{Tags: &catalogv1.TagFilter{Include: []string{"v*"}}}, true},
	} {
		m := catalog.New()
		m.Apply(&catalogv1.Command{Changes: []*catalogv1.Change{
			{Kind: &catalogv1.Change_SetLevel{SetLevel: &catalogv1.SetLevel{Level: c.level}}},
			{Kind: &catalogv1.Change_SetSettings{SetSettings: &catalogv1.SetSettings{
				Settings: &catalogv1.GroupSettings{Subscribe: c.sub}}}}}})
		if got := m.Snapshot().KeepRule(); (got != nil) != c.want {
			t.Errorf("%v at level %d: rule %v", c.sub, c.level, got)
		}
	}
}
