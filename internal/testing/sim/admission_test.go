package sim

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// In some runs, headquarters has a verifier, and two repositories come to require it. They are none of those in which
// the other actions pick their images, since those actions expect that each push is published.

var verifierWorkloads = []kind{
	{"push an image that the verifier admits", 70, pushAdmitted, needsHeadquarters},
	{"push an image that an admin admits", 25, pushAndAdmit, needsHeadquarters},
	{"push an image that nobody admits", 70, pushNeverAdmitted, needsHeadquarters},
}

// drawVerifier gives one tree in three a verifier, and adds its actions to the schedule.
func (s *sim) drawVerifier(r *rand.Rand, length time.Duration) {
	if r.IntN(3) > 0 {
		return
	}
	s.reach(verifierAtHeadquarters)
	s.verifier = newVerifier(r)

	details := rand.New(rand.NewPCG(r.Uint64(), 0))
	s.schedule = append(s.schedule, action{
		kind: "require the verifier",
		at:   between(r, 0, length/2),
		what: "push to the verified repositories, and then require the verifier",
		do:   func() { s.introduceRule(details) },
	})
	for _, row := range verifierWorkloads {
		s.schedule = append(s.schedule, s.drawActions(r, row, float64(row.perHour), length)...)
	}
	sortByTime(s.schedule)
}

// introduceRule publishes an image in each verified repository, and then applies the rule. The verifier would refuse these
// images, but they must stay, and be repaired and restored like any other.
func (s *sim) introduceRule(r *rand.Rand) {
	for _, repo := range verifiedRepositories {
		s.push(r, s.ref(repo+":"+pushedOnly), s.newImageWith(r, repo, verdict{refusesFor: forever}))
	}
	s.requireVerifier()
}

// requireVerifier applies the rule.
func (s *sim) requireVerifier() {
	require := []string{verifierName}
	req := &adminv1.SetPoliciesRequest{Policies: []*catalogv1.Policy{
		{Name: "signed", Repositories: []string{verifiedCascade}, Delivery: "cascade", Require: require},
		{Name: "signed-releases", Repositories: []string{verifiedStaged}, Delivery: "staged", Require: require},
		releasesPolicy(),
	}}
	s.command(s.hq(), "require the verifier", send(s.hq(), (*process).SetPolicies, req))
	s.say("the verifier is required")

	s.locked(func() {
		if s.verifier.requiredAt.IsZero() {
			s.verifier.requiredAt = time.Now()
		}
	})
}

// newImageWith draws an image on which the verifier gives a verdict. The image is small and shares no layer, so one that never
// travels leaves little room in the accounts of the links.
func (s *sim) newImageWith(r *rand.Rand, repo string, v verdict) *image {
	img := &image{repo: repo, blobs: map[string][]byte{}}
	img.top = img.add(registrytest.NewImage(r.Uint64(), registrytest.Bytes(r.Uint64(), 1<<10)))
	if r.IntN(2) == 0 {
		img.sign()
	}

	s.locked(func() { s.verifier.verdicts[img.top.Digest] = v })
	return s.register(img)
}

// drawVerdict draws how long the runs for an image take, and whether the first ones hang.
func drawVerdict(r *rand.Rand, refusesFor time.Duration) verdict {
	return verdict{
		takes:      between(r, 0, pick(r, 50*time.Millisecond, 3*time.Second)),
		hangsFor:   pick(r, 0, 0, between(r, 0, 2*verifierTimeout)),
		refusesFor: refusesFor,
	}
}

// onVerifiedRef returns an action that waits for the rule. It works on a tag that is published already, or on a new
// one with the given name.
func (s *sim) onVerifiedRef(r *rand.Rand, what, newTag string, do func(*ref)) action {
	repo, tag := pick(r, verifiedRepositories...), pick(r, pushedOnly, newTag)
	a := action{
		what:  fmt.Sprintf("%s, to %s in %s", what, tag, repo),
		ready: func() bool { return s.is(s.isVerifierRequired) },
	}
	if tag == newVersion {
		a.do = func() { do(s.nextVersion(repo)) }
		return a
	}

	a.locks = []string{repo + ":" + tag}
	a.do = func() { do(s.ref(repo + ":" + tag)) }
	return a
}

// pushAdmitted pushes an image that the verifier admits at once, or after some time.
func pushAdmitted(s *sim, r *rand.Rand) action {
	v := drawVerdict(r, pick(r, 0, between(r, 0, 40*time.Second)))
	return s.onVerifiedRef(r, fmt.Sprintf("push an image with the verdict %+v", v), newVersion, func(f *ref) {
		img := s.newImageWith(r, f.repo, v)
		s.push(r, f, img)
		s.promoteIfStaged(r, f, img)
	})
}

// pushAndAdmit pushes an image that the verifier refuses, and that an admin then admits.
func pushAndAdmit(s *sim, r *rand.Rand) action {
	v, after := drawVerdict(r, forever), between(r, 0, 30*time.Second)
	return s.onVerifiedRef(r, "push an image that an admin admits after "+after.String(), newVersion, func(f *ref) {
		s.pushAsAdmin(r, f, s.newImageWith(r, f.repo, v), after)
	})
}

func (s *sim) pushAsAdmin(r *rand.Rand, f *ref, img *image, admitAfter time.Duration) {
	s.pushAnd(r, f, img, func(*site, *order) {
		s.sleep(admitAfter)

		// A call that fails may still take effect, so the admission counts from the first attempt.
		s.noteAdmission("the admin", img)
		req := &adminv1.AdmitRequest{Ref: f.name + "@" + img.top.Digest, Reason: "test"}
		s.command(s.hq(), "admit "+img.String(), send(s.hq(), (*process).Admit, req))
	})
	s.promoteIfStaged(r, f, img)
}

// promoteIfStaged gives a staged version to all groups.
func (s *sim) promoteIfStaged(r *rand.Rand, f *ref, img *image) {
	if isStaged(f.repo) && f.isVersion() {
		pipeline{s, r, f.repo}.promoteAs(img, "live")
	}
}

// pushNeverAdmitted pushes an image that the verifier always refuses. People then try to get it out in other ways.
func pushNeverAdmitted(s *sim, r *rand.Rand) action {
	v := drawVerdict(r, forever)
	return s.onVerifiedRef(r, "push an image that nobody admits", drawUnusedTag(r), func(f *ref) {
		img := s.newImageWith(r, f.repo, v)
		s.pushRefused(r, f, img, func() {
			attempts := s.attemptsToRelease(r, f, img)
			for _, i := range r.Perm(len(attempts))[:3] {
				s.sleep(between(r, 0, 10*time.Second))
				attempts[i]()
			}
			s.sleep(between(r, 0, 20*time.Second))
		})
	})
}

func drawUnusedTag(r *rand.Rand) string { return fmt.Sprintf("try-%08x", r.Uint32()) }

// pushRefused pushes an image that is never admitted, and a signature under a tag of cosign. It calls meanwhile, and then
// ends the refusal as the manual says. Unlike the other pushes, it does all that at one registry.
func (s *sim) pushRefused(r *rand.Rand, f *ref, img *image, meanwhile func()) {
	at, leave := s.enter(r, f, 1)
	defer leave()
	t := at[0]

	signature := &image{repo: f.repo, blobs: map[string][]byte{}}
	signature.top = signature.add(registrytest.NewArtifact("application/x.signature", img.top.Digest, nil))
	s.locked(func() { s.verifier.verdicts[signature.top.Digest] = verdict{refusesFor: forever} })
	s.register(signature)
	signatureTag := s.ref(f.repo + ":" + catalog.SignatureTags(img.top.Digest)[0])

	// These orders name no group. So they tell the checks that the registry has other tags, but allow no change of a record.
	refused := []*order{s.expect(f, img.top.Digest), s.expect(signatureTag, signature.top.Digest)}
	defer s.closeOrders(refused...)
	s.pushTo(t, f, img)
	s.pushTo(t, signatureTag, signature)

	meanwhile()
	s.locked(s.checkOnlyAdmitted)

	s.takeBackPush(t, signatureTag)
	if r.IntN(2) == 0 {
		s.takeBackPush(t, f)
		return
	}

	fix := s.newImageWith(r, f.repo, verdict{})
	s.closeOrders(refused...)
	o := s.expect(f, fix.top.Digest, s.audience(f)...)
	defer s.closeOrders(o)
	s.pushTo(t, f, fix)
	t.awaitPush(o, fix)
}

// takeBackPush pushes the published image of a tag to a site again, or deletes the tag there if it has none.
func (s *sim) takeBackPush(t *site, f *ref) {
	var published *image
	s.locked(func() { published = s.images[f.last(s.hq())] })
	if published != nil {
		s.pushTo(t, f, published)
	} else {
		s.still(func() { t.registry.deleteTag(f.repo, f.tag) })
		s.say("%s is deleted at %s", f, t.name)
	}

	s.locked(func() {
		for _, user := range t.registryUsers() {
			delete(f.pushedOver, user)
		}
	})
}

// attemptsToRelease returns the ways in which people try to get a refused push below headquarters. Each must fail.
func (s *sim) attemptsToRelease(r *rand.Rand, f *ref, img *image) []func() {
	byTag, byDigest := f.name+"@"+img.top.Digest, f.repo+"@"+img.top.Digest
	otherRepo := verifiedStaged
	if f.repo == verifiedStaged {
		otherRepo = verifiedCascade
	}

	publish := func(name string) {
		s.expectRefusal(r, "publish "+name, func(member *group) error {
			return send(member, all((*process).Publish), &adminv1.PublishRequest{Ref: name})()
		})
	}
	promote := func(name, to string) {
		s.expectRefusal(r, fmt.Sprintf("promote %s --to %q", name, to), func(member *group) error {
			return send(member, (*process).StartRollout, &adminv1.StartRolloutRequest{Refs: []string{name}, To: to, As: "stable"})()
		})
	}
	pull := func() {
		if s.pullSettings != nil {
			onDemand := &clientPull{site: pick(r, s.pullSites()...), ref: f, reference: img.top.Digest, login: nodesLogin}
			_ = onDemand.run() // It checks its own result.
		}
	}

	attempts := []func(){
		func() { publish(byTag) },
		func() { publish(byDigest) }, // This is a pin.
		func() { promote(byTag, "") },
		func() { promote(byTag, otherRepo) },
		pull,
	}

	// The promotions above fail as they publish the push. An image from before the rule is published, and needs a verdict
	// for a further tag.
	published := s.current(f)
	if s.is(func() bool { return published != "" && !s.verifier.admitted[published] }) {
		attempts = append(attempts,
			func() { promote(f.name+"@"+published, "") },
			func() { promote(f.name+"@"+published, otherRepo) })
	}
	return attempts
}

// expectRefusal gives a command once, to any member of headquarters. It must fail, and name the verifier unless a fault
// explains another error.
func (s *sim) expectRefusal(r *rand.Rand, what string, call func(member *group) error) {
	var t *site
	s.locked(func() { t = pick(r, s.hq().sites...) })
	began := time.Now()
	err := call(t.alone())
	s.sleep(hop) // The loss of headquarters ends the action here.
	if err == nil {
		s.fail("verified: %s has succeeded at %s, although nobody has admitted the image", what, t.name)
	}
	s.say("refused at %s: %s: %v", t.name, what, err)

	if isRefusal(err) && strings.Contains(err.Error(), "the verifier "+verifierName) {
		s.reach(commandLacksVerdict)
		return
	}
	s.locked(func() { s.checkError(s.hq(), what, began, err) })
}

// requireVerifierAgain applies the rule after a restore, as the command advises. The backup may lack it. A refused image is
// pushed to a repository before that, and must stay at headquarters all the same.
func (s *sim) requireVerifierAgain(r *rand.Rand, repo string) {
	f := s.ref(repo + ":" + drawUnusedTag(r))
	s.pushRefused(r, f, s.newImageWith(r, repo, verdict{refusesFor: forever}), func() {
		s.sleep(10 * time.Second)
		s.requireVerifier()
		s.sleep(10 * time.Second)
	})
}

// startWithVerifier starts headquarters with a verifier that no policy requires yet, and a province.
func (s *sim) startWithVerifier(r *rand.Rand, hq groupSpec) {
	s.verifier = newVerifier(r)
	s.addGroup(s.addGroup(nil, "hq", hq), "province", groupSpec{registries: 1, embedded: true})
	s.start()
}

// TestOnlyAdmittedImagesLeave: in each kind of repository, a refused image takes a published tag, and people try all ways to
// release it. Of two further images, the verifier admits one after it has hung and refused, and an admin admits the other.
func TestOnlyAdmittedImagesLeave(t *testing.T) {
	scenario(t, func(s *sim) {
		r := rand.New(rand.NewPCG(1, 1))
		s.startWithVerifier(r, groupSpec{registries: 2, witness: true})
		s.allowPulls()
		s.introduceRule(r)

		for _, repo := range verifiedRepositories {
			f := s.ref(repo + ":" + pushedOnly)
			refused := s.newImageWith(r, repo, verdict{refusesFor: forever})
			s.pushRefused(r, f, refused, func() {
				for _, attempt := range s.attemptsToRelease(r, f, refused) {
					attempt()
				}
			})

			s.push(r, f, s.newImageWith(r, repo, verdict{hangsFor: time.Second, refusesFor: 2 * verifierTimeout}))
			s.pushAsAdmin(r, s.nextVersion(repo), s.newImageWith(r, repo, verdict{refusesFor: forever}), time.Second)
		}
		s.converge()
	})
}

// TestRuleOutlivesRestore: the backup is older than the rule. In it, the staged repository has a policy without the verifier.
func TestRuleOutlivesRestore(t *testing.T) {
	scenario(t, func(s *sim) {
		r := rand.New(rand.NewPCG(1, 1))
		s.certificates = 24 * time.Hour
		s.startWithVerifier(r, groupSpec{registries: 1})
		saved := s.backUp()
		s.introduceRule(r)
		s.converge()

		defer s.disturb(s.hq())()
		s.destroyHeadquarters()
		s.restore(saved)
		s.awaitFollowers()
		s.requireVerifierAgain(r, verifiedStaged)
		s.converge()
	})
}
