package catalog

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// verifying is a headquarters whose commands come from a member that checks nothing itself.
type verifying struct {
	*Machine
	t     *testing.T
	level uint32
	now   time.Time
	// seesSubjects is true if the member says that it has seen the subject of each signature.
	seesSubjects bool
}

func newVerifying(t *testing.T) *verifying {
	v := &verifying{Machine: New(), t: t, level: feature.Verifiers, now: time.Unix(1e9, 0)}
	v.require(nil, &catalogv1.Change{Kind: &catalogv1.Change_Found{Found: &catalogv1.Found{Epoch: "0123456789abcdef0123456789abcdef"}}})
	return v
}

func (v *verifying) require(want error, change *catalogv1.Change) {
	v.t.Helper()
	v.now = v.now.Add(time.Second)
	command := &catalogv1.Command{Level: v.level, Time: timestamppb.New(v.now), Changes: []*catalogv1.Change{change}}
	if err := v.Apply(command)[0].Err; !errors.Is(err, want) {
		v.t.Fatalf("%v: %v, want %v", change, err, want)
	}
}

func numberedImage(n int) *catalogv1.Descriptor {
	return &catalogv1.Descriptor{MediaType: "application/vnd.oci.image.manifest.v1+json", Digest: fmt.Sprintf("sha256:%064x", n), Size: 1}
}

func (v *verifying) setRule(want error, verifiers ...string) {
	v.t.Helper()
	policy := &catalogv1.Policy{Name: "p", Repositories: []string{"**"}, Delivery: DeliveryCascade, Require: verifiers}
	v.require(want, &catalogv1.Change{Kind: &catalogv1.Change_SetPolicies{SetPolicies: &catalogv1.SetPolicies{Policies: []*catalogv1.Policy{policy}}}})
}

func (v *verifying) admit(want error, image int, verifier string) {
	v.t.Helper()
	v.require(want, &catalogv1.Change{Kind: &catalogv1.Change_Admit{Admit: &catalogv1.Admission{Digest: numberedImage(image).Digest, Verifier: verifier}}})
}

// publish publishes an image as a push to the site origin, or for a person if that is empty.
func (v *verifying) publish(want error, tag string, image int, origin string, settles ...string) {
	v.t.Helper()
	stored, _ := v.get(Ref{"app/web", tag})
	v.require(want, &catalogv1.Change{Kind: &catalogv1.Change_Publish{Publish: &catalogv1.Publish{
		Revision:         v.position.Revision + 1,
		Expect:           stored.GetRevision(),
		Repository:       "app/web",
		SubjectPublished: v.seesSubjects,
		Tag:              tag,
		Target:           numberedImage(image),
		Origin:           origin,
		Group:            "hq",
		Settles:          settles,
	}}})
}

func (v *verifying) promote(want error, tag string, image int) {
	v.t.Helper()
	wave := &catalogv1.Wave{Name: "all", Groups: []string{"hq"}, MaxConcurrent: 1, OnFailure: OnFailurePause, OnOffline: OnOfflineWait}
	v.require(want, &catalogv1.Change{Kind: &catalogv1.Change_StartRollout{StartRollout: &catalogv1.StartRollout{Rollout: &catalogv1.Rollout{
		Id:    fmt.Sprint("r", v.position.Revision),
		Plan:  &catalogv1.Plan{Name: "p", Timezone: "UTC", Waves: []*catalogv1.Wave{wave}},
		Items: []*catalogv1.RolloutItem{{Repository: "app/web", Tag: tag, SourceRepository: "app/web", SourceTag: "1", Target: numberedImage(image)}},
	}}}})
}

func TestAdmission_EachVerifierCounts(t *testing.T) {
	v := newVerifying(t)
	v.setRule(nil, "signed", "scanned")
	for _, verifier := range []string{"other", "signed", "scanned"} {
		v.publish(ErrInvalid, "1", 1, "hq-a")
		v.publish(ErrInvalid, PinRef("app/web", numberedImage(1).Digest).Tag, 1, "")
		v.promote(ErrInvalid, "live", 1)
		v.admit(nil, 1, verifier)
	}
	v.admit(ErrUnchanged, 1, "signed")
	v.publish(nil, "1", 1, "hq-a")
	v.promote(nil, "live", 1)

	v.admit(nil, 2, byAdmin)
	v.publish(nil, "1", 2, "hq-a")
}

func TestAdmission_ImagesFromBeforeTheRule(t *testing.T) {
	v := newVerifying(t)
	signature := SignatureTags(numberedImage(1).Digest)[0]
	v.publish(nil, "1", 1, "hq-a")
	v.publish(nil, "1", 2, "hq-a")
	v.setRule(nil, "signed")

	v.publish(ErrUnchanged, "1", 2, "hq-a")
	v.publish(ErrInvalid, "1", 1, "hq-a")
	v.publish(ErrInvalid, "further", 2, "")
	v.publish(nil, PinRef("app/web", numberedImage(1).Digest).Tag, 1, "")
	v.promote(nil, "1", 1)

	// The manifest of a signature does not become an image.
	v.seesSubjects = true
	v.publish(nil, signature, 3, "hq-a")
	v.publish(ErrInvalid, PinRef("app/web", numberedImage(3).Digest).Tag, 3, "")
	v.promote(ErrInvalid, "live", 3)
}

// A member whose catalog lacks the rule does not look for the subject of a signature.
func TestAdmission_SignatureFromAMemberThatIsBehind(t *testing.T) {
	v := newVerifying(t)
	signature := SignatureTags(numberedImage(1).Digest)[0]
	v.publish(nil, signature, 2, "hq-a")
	v.setRule(nil, "signed")

	v.publish(ErrUnchanged, signature, 2, "hq-a")
	v.publish(ErrInvalid, signature, 3, "hq-a")
	v.seesSubjects = true
	v.publish(nil, signature, 3, "hq-a")
}

func TestAdmission_LoserOfAConflict(t *testing.T) {
	v := newVerifying(t)
	v.setRule(nil, "signed")
	v.admit(nil, 1, "signed")
	v.publish(nil, "1", 1, "hq-a")
	v.require(nil, &catalogv1.Change{Kind: &catalogv1.Change_NoteConflict{NoteConflict: &catalogv1.NoteConflict{Conflict: &catalogv1.Conflict{
		Repository: "app/web", Tag: "1", Target: numberedImage(2), Site: "hq-b", Winner: numberedImage(1).Digest, Revision: 1,
	}}}})

	v.publish(ErrInvalid, "1", 2, "", numberedImage(1).Digest)
	v.publish(nil, "1", 1, "", numberedImage(2).Digest)
	if rec, _ := v.get(Ref{"app/web", "1"}); slices.Contains(rec.GetHistory(), numberedImage(2).Digest) {
		t.Error("sites may fetch the loser")
	}
	v.promote(ErrInvalid, "1", 2)
}

func TestAdmission_VerifierLostInARestore(t *testing.T) {
	v := newVerifying(t)
	v.groupLevel = feature.Verifiers
	v.setRule(nil)
	v.publish(nil, "1", 1, "hq-a")
	v.publish(nil, "1", 2, "hq-a")
	lost := &catalogv1.Recovery{LostVerifiers: []string{"signed"}}
	v.require(nil, &catalogv1.Change{Kind: &catalogv1.Change_SetRecovery{SetRecovery: &catalogv1.SetRecovery{Recovery: lost}}})

	// The repository has a policy, but that may be an older version. Only the way back to an earlier image is open.
	v.publish(ErrHeld, "2", 3, "hq-a")
	v.publish(ErrHeld, PinRef("app/web", numberedImage(3).Digest).Tag, 3, "")
	v.promote(ErrHeld, "live", 3)
	v.publish(nil, "1", 1, "")
	v.publish(nil, "1", 2, "")
	v.promote(nil, "1", 1)

	v.setRule(nil, "scanned")
	if waiting := v.Snapshot().AwaitingPolicy(); !slices.Equal(waiting, []string{"**"}) {
		t.Errorf("with another verifier, %q wait", waiting)
	}

	// Once the rule is back, a person may remove it like any other.
	v.setRule(nil, "signed")
	v.setRule(nil)
	v.publish(nil, "2", 3, "hq-a")
}

func TestAdmission_Storage(t *testing.T) {
	v := newVerifying(t)
	v.level = feature.Verifiers - 1
	v.setRule(ErrInvalid, "signed")
	v.admit(ErrInvalid, 1, "signed")
	v.level = feature.Verifiers
	v.setRule(ErrInvalid, "Signed")
	v.admit(ErrInvalid, 1, "Signed")

	// The digests fall, so that the oldest admissions are not the first in the order of the set.
	for image := maxAdmissions; image >= 0; image-- {
		v.admit(nil, image, "signed")
	}
	var stream bytes.Buffer
	if _, err := v.Snapshot().WriteTo(&stream); err != nil {
		t.Fatal(err)
	}
	restored, err := Restore(&stream)
	if err != nil {
		t.Fatal(err)
	}
	snap := restored.Snapshot()
	if !snap.IsAdmitted(numberedImage(0).Digest, "signed") || snap.IsAdmitted(numberedImage(maxAdmissions).Digest, "signed") {
		t.Error("the snapshot does not have the newest admissions")
	}
	if snap.Portable().admissions.Len() > 0 {
		t.Error("a saved catalog has admissions, which older versions can't read")
	}
}
