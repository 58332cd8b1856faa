package agent

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// verifiersKey configures two verifiers. Each admits an image that was signed with its own name.
const verifiersKey = "verifiers: [{name: ours, command: [/bin/verify, ours]}, {name: theirs, command: [/bin/verify, theirs]}]\n"

// verifiers stands in for the programs at all members of headquarters.
type verifiers struct {
	mu sync.Mutex
	// isMissing removes the program. duration is how long a run takes, and it never ends in the repositories
	// whose names begin with hangsIn.
	isMissing bool
	duration  time.Duration
	hangsIn   string
	// runs and admissions count by digest.
	runs, admissions    map[string]int
	running, maxRunning int
}

func (v *verifiers) change(f func()) {
	v.mu.Lock()
	defer v.mu.Unlock()
	f()
}

func (v *verifiers) runsOf(digest string) (n int) {
	v.change(func() { n = v.runs[digest] })
	return n
}

func (v *verifiers) admissionsOf(digest string) (n int) {
	v.change(func() { n = v.admissions[digest] })
	return n
}

// verifiersAt is the view of one member, whose network they use.
type verifiersAt struct {
	*verifiers
	env *env.Env
}

func (v verifiersAt) Check(string) (err error) {
	v.change(func() {
		if v.isMissing {
			err = fs.ErrNotExist
		}
	})
	return err
}

func (v verifiersAt) Run(ctx context.Context, command env.Command) (int, error) {
	key := command.Args[1]
	host, image, _ := strings.Cut(command.Args[2], "/")
	repo, digest, _ := strings.Cut(image, "@")

	var duration time.Duration
	v.change(func() {
		v.runs[digest]++
		v.running++
		v.maxRunning = max(v.maxRunning, v.running)
		duration = v.duration
		if v.hangsIn != "" && strings.HasPrefix(repo, v.hangsIn) {
			duration = 24 * time.Hour
		}
	})
	defer v.change(func() { v.running-- })

	isSigned, err := v.isSigned(ctx, command, host, repo, digest, key)
	select {
	case <-ctx.Done():
		return 0, ctx.Err()
	case <-time.After(duration):
	}
	if !isSigned {
		fmt.Fprintf(command.Output, "Checking %s\n\x1b[1mno signature by %s: %v\n\n", command.Args[2], key, err)
		return 1, nil
	}
	v.change(func() { v.admissions[digest]++ })
	return 0, nil
}

// isSigned reads the signatures of an image as a registry client does, with the login that the agent provides.
func (v verifiersAt) isSigned(ctx context.Context, command env.Command, host, repo, digest, key string) (bool, error) {
	var logins struct {
		Auths map[string]struct{ Auth string }
	}
	data, err := os.ReadFile(filepath.Join(strings.TrimPrefix(command.Variables[0], "DOCKER_CONFIG="), "config.json"))
	if err = errors.Join(err, json.Unmarshal(data, &logins)); err != nil {
		return false, err
	}
	login, _ := base64.StdEncoding.DecodeString(logins.Auths[host].Auth)
	user, password, _ := strings.Cut(string(login), ":")
	client, err := registry.New(registry.Config{
		URL:       "http://" + host,
		Transport: v.env.Transport(),
		Username:  user,
		Password:  func() (string, error) { return password, nil },
	})
	if err != nil {
		return false, err
	}
	defer client.CloseIdle()

	referrers, err := client.Referrers(ctx, repo, digest)
	references := []string{catalog.SignatureTags(digest)[0]}
	for _, d := range referrers {
		references = append(references, d.GetDigest())
	}
	for _, reference := range references {
		if m, _ := client.Manifest(ctx, repo, reference); strings.Contains(string(m.Content), signatureType(key)) {
			return true, nil
		}
	}
	return false, err
}

func signatureType(key string) string { return "application/vnd.example.signed-by-" + key }

// signWith attaches a signature as a referrer.
func (s *site) signWith(key, repo string, img registrytest.Image) registry.Manifest {
	signature := registrytest.NewArtifact(signatureType(key), key, &img.Manifest)
	s.push(repo+":", signature)
	return signature.Manifest
}

// signUnderTag pushes a signature under the tag of cosign's scheme.
func (s *site) signUnderTag(key, repo, subject string) (ref, digest string) {
	ref = repo + ":" + catalog.SignatureTags(subject)[0]
	return ref, s.push(ref, registrytest.NewArtifact(signatureType(key), subject, nil))
}

// pushSigned pushes an image, and then its signature.
func (s *site) pushSigned(key, ref string) string {
	img := image(100, 1)
	s.push(ref, img)
	s.signWith(key, refOf(ref).Repository, img)
	return img.Manifest.Digest
}

// requireVerifiers sets policies. Each has the form "PATTERN DELIVERY VERIFIER…".
func (s *site) requireVerifiers(policies ...string) {
	s.t.Helper()
	req := &adminv1.SetPoliciesRequest{}
	for i, text := range policies {
		words := strings.Fields(text)
		req.Policies = append(req.Policies,
			&catalogv1.Policy{Name: fmt.Sprint("p", i), Repositories: words[:1], Delivery: words[1], Require: words[2:]})
	}
	eventually(s.t, "the policies are set", func() error { _, err := s.admin.SetPolicies(s.t.Context(), req); return err })
}

// requireLacks waits, and fails if the site then has a manifest in any way.
func (s *site) requireLacks(repo, digest string) {
	s.t.Helper()
	time.Sleep(20 * time.Second)
	if _, err := s.registry.Resolve(s.t.Context(), repo, digest); !errors.Is(err, registry.ErrNotFound) {
		s.t.Fatalf("%s has %s@%s (error %v)", s.name, repo, digest, err)
	}
}

// requireServesSoon is like waitServes, but fails if a timer or a sweep was needed.
func (s *site) requireServesSoon(ref, digest string) {
	s.t.Helper()
	began := time.Now()
	s.waitServes(ref, digest)
	if took := time.Since(began); took > 3*time.Second {
		s.t.Errorf("%s took %v", ref, took)
	}
}

// startVerifying starts the members of headquarters with verifiers, and the province gd.
func startVerifying(t *testing.T, members ...spec) (*verifiers, map[string]*site) {
	v := &verifiers{runs: map[string]int{}, admissions: map[string]int{}}
	for i := range members {
		members[i].group = "hq"
		members[i].extra += verifiersKey
		members[i].edit = func(_ *config.Config, e *env.Env) { e.Programs = verifiersAt{v, e} }
	}
	sites := start(t, append(members, spec{name: "gd", group: "hq/gd"})...)
	if first := sites[members[0].name]; first.harbor {
		first.faulty.SetProject("app", harbortest.Project{})
		first.faulty.SetProject("prod", harbortest.Project{})
	}
	return v, sites
}

func promoteRequest(ref, to, as string) *adminv1.StartRolloutRequest {
	return &adminv1.StartRolloutRequest{Refs: []string{ref}, To: to, As: as}
}

const bothGroups = "{name: all, groups: [hq, hq/gd]}"

func TestVerifier_OnlyAdmittedPushesLeave(t *testing.T) {
	for name, hq := range map[string]spec{
		"embedded": {name: "hq"},
		"harbor":   {name: "hq", fake: true, harbor: true, webhooks: true},
	} {
		subtestInWorld(t, name, func(t *testing.T) { testVerifierOnlyAdmittedPushesLeave(t, hq) })
	}
}

func testVerifierOnlyAdmittedPushesLeave(t *testing.T, member spec) {
	v, sites := startVerifying(t, member)
	hq, gd := sites["hq"], sites["gd"]
	old := hq.push("app/web:1", image(100, 1))
	gd.waitServes("app/web:1", old)
	hq.requireVerifiers("app/** cascade ours")

	// A signature by another key does not help, and stays at headquarters, too.
	img := image(100, 1)
	digest := hq.push("app/web:1", img)
	foreign := hq.signWith("theirs", "app/web", img)
	_, foreignTagged := hq.signUnderTag("theirs", "app/web", digest)
	for _, d := range []string{digest, foreign.Digest, foreignTagged} {
		gd.requireLacks("app/web", d)
	}
	gd.waitServes("app/web:1", old)
	hq.requireWhy("app/web:1", "gd", "the verifier ours refuses app/web@", "no signature by ours", "--admit REASON")
	hq.requireProblem(cause.VerifierRefuses, view.SeverityAdvice, "app/web:1", "no signature by ours")
	if summary := hq.waitForProblem(cause.VerifierRefuses).Summary; strings.Contains(summary, "\x1b") {
		t.Errorf("the reason can control a terminal: %q", summary)
	}

	// A refusal that lasts needs a person, and costs few runs.
	time.Sleep(10 * time.Minute)
	hq.requireProblem(cause.VerifierRefuses, view.SeverityDecision)
	if runs, events := v.runsOf(digest), hq.countEvents("Refused"); runs > 25 || events != 1 {
		t.Errorf("%d runs and %d events", runs, events)
	}

	// The signature is noticed at once, although the next run is minutes away.
	signature := hq.signWith("ours", "app/web", img)
	gd.requireServesSoon("app/web:1", digest)
	gd.waitReferrers("app/web", img.Manifest, foreign, signature)
	hq.waitSiteState("hq", "synced")

	// A further tag needs no run.
	runs := v.runsOf(digest)
	gd.waitServes("app/web:2", hq.push("app/web:2", img))
	if v.runsOf(digest) != runs {
		t.Error("an admitted image was verified again")
	}

	// A signature is no image, and the image from before the rule has no verdict.
	_, err := hq.publish(&adminv1.PublishRequest{Ref: "app/web@" + signature.Digest})
	requireError(t, "the pin of a signature", err, "the verifier ours refuses")
	_, err = hq.publish(&adminv1.PublishRequest{Ref: "app/web@" + old})
	must(t, err)
}

func TestVerifier_SignatureTags(t *testing.T) { inWorld(t, testVerifierSignatureTags) }

func testVerifierSignatureTags(t *testing.T) {
	_, sites := startVerifying(t, spec{name: "hq"})
	hq, gd := sites["hq"], sites["gd"]
	hq.requireVerifiers("app/** cascade ours")

	// A signature without a published image waits, and is no problem.
	platform := image(100, 1)
	hq.push("app/web:", platform)
	ofPlatform, ofPlatformDigest := hq.signUnderTag("ours", "app/web", platform.Manifest.Digest)
	gd.requireLacks("app/web", ofPlatformDigest)
	hq.waitSiteState("hq", "synced")
	_, err := hq.publish(&adminv1.PublishRequest{Ref: ofPlatform})
	requireError(t, "the publish of the signature", err, "belongs to an image that is not published")

	// The signature of a platform does not admit the index.
	index := hq.pushIndex("app/web", "1", platform.Manifest)
	gd.requireLacks("app/web", index)

	ofIndex, ofIndexDigest := hq.signUnderTag("ours", "app/web", index)
	gd.requireServesSoon(ofPlatform, ofPlatformDigest)
	gd.waitServes("app/web:1", index)
	gd.waitServes(ofIndex, ofIndexDigest)
}

func TestVerifier_TagMovesDuringTheCheck(t *testing.T) {
	inWorld(t, testVerifierTagMovesDuringTheCheck)
}

func testVerifierTagMovesDuringTheCheck(t *testing.T) {
	v, sites := startVerifying(t, spec{name: "hq"})
	hq, gd := sites["hq"], sites["gd"]
	hq.requireVerifiers("app/** cascade ours")
	v.change(func() { v.duration = 20 * time.Second })

	signed := image(100, 1)
	hq.push("app/web:", signed)
	hq.signWith("ours", "app/web", signed)
	hq.push("app/web:1", signed)
	time.Sleep(10 * time.Second)
	hq.waitSiteState("hq", "syncing", "the verifier ours is checking it")

	unsigned := hq.push("app/web:1", image(100, 1))
	time.Sleep(time.Minute)
	if n := v.admissionsOf(signed.Manifest.Digest); n != 1 {
		t.Fatalf("the first image was admitted %d times", n)
	}
	gd.requireLacks("app/web", unsigned)
	must(t, gd.checkGone("app/web:1"))
}

func TestVerifier_Publish(t *testing.T) { inWorld(t, testVerifierPublish) }

func testVerifierPublish(t *testing.T) {
	// This registry sends no notifications, so only the commands can find the signatures.
	_, sites := startVerifying(t, spec{name: "hq", fake: true})
	hq, gd := sites["hq"], sites["gd"]
	hq.requireVerifiers("app/** cascade ours")

	img := image(100, 1)
	hq.push("app/web:1", img)
	_, err := hq.publish(&adminv1.PublishRequest{Ref: "app/web:1"})
	requireError(t, "publish", err, "no signature by ours")
	hq.signWith("ours", "app/web", img)
	_, err = hq.publish(&adminv1.PublishRequest{Ref: "app/web:1"})
	must(t, err)

	late := image(100, 1)
	hq.push("app/web:2", late)
	time.AfterFunc(40*time.Second, func() { hq.signUnderTag("ours", "app/web", late.Manifest.Digest) })
	answers, err := hq.publish(&adminv1.PublishRequest{Ref: "app/web:2", Wait: true})
	must(t, errors.Join(err, checkContains(answers[0].GetMessage(), "no signature by ours")))
	if gd.digestOf("app/web:2") != late.Manifest.Digest || gd.checkGone("app/web:"+catalog.SignatureTags(late.Manifest.Digest)[0]) == nil {
		t.Error("the wait has ended before the image and its signature arrived")
	}
}

func TestVerifier_AdminAdmits(t *testing.T) { inWorld(t, testVerifierAdminAdmits) }

func testVerifierAdminAdmits(t *testing.T) {
	_, sites := startVerifying(t, spec{name: "hq"})
	hq, gd := sites["hq"], sites["gd"]
	hq.requireVerifiers("app/** cascade ours theirs")
	digest := hq.push("app/web:1", image(100, 1))
	time.Sleep(20 * time.Minute)

	for _, req := range []*adminv1.AdmitRequest{{Ref: "app/web:1", Reason: "why"}, {Ref: "app/web:1@" + digest, Reason: " "}} {
		_, err := hq.admin.Admit(t.Context(), req)
		requireCode(t, req.String(), err, codes.InvalidArgument)
	}
	_, err := hq.admin.Admit(t.Context(), &adminv1.AdmitRequest{Ref: "app/web:1@" + digest, Reason: "the key is lost"})
	must(t, err)
	_, err = hq.publish(&adminv1.PublishRequest{ExactRef: "app/web:1@" + digest, Wait: true})
	must(t, errors.Join(err, checkContains(hq.auditMessages(), "Admit the key is lost")))
	hq.waitSiteState("hq", "synced")

	gd.requireLacks("app/web", hq.push("app/web:1", image(100, 1)))

	pin := "app/web@" + hq.push("app/web:", image(100, 1))
	_, err = hq.admin.Admit(t.Context(), &adminv1.AdmitRequest{Ref: pin, Reason: "it runs already"})
	must(t, err)
	_, err = hq.publish(&adminv1.PublishRequest{Ref: pin})
	must(t, err)
}

func TestVerifier_Promotions(t *testing.T) { inWorld(t, testVerifierPromotions) }

func testVerifierPromotions(t *testing.T) {
	v, sites := startVerifying(t, spec{name: "hq"})
	hq, gd := sites["hq"], sites["gd"]
	hq.requireVerifiers("prod/** staged")
	old := hq.push("prod/web:0", image(100, 1))
	hq.promote("prod/web:0", "live", bothGroups).waitEnded(catalog.RolloutSucceeded)
	staged := hq.push("prod/web:early", image(100, 1))
	hq.waitRecordCount(3)
	hq.requireVerifiers("prod/** staged ours", "dev/** cascade theirs")

	// Staged content does not travel without a verdict, and an image that was staged before the rule needs one.
	gd.requireLacks("prod/web", hq.push("prod/web:thief", image(100, 1)))
	for _, req := range []*adminv1.StartRolloutRequest{
		promoteRequest("prod/web:thief", "", "live"),
		promoteRequest("prod/web:early", "", ""),
		promoteRequest("prod/web:early@"+staged, "", "live"),
	} {
		for _, req.DryRun = range []bool{true, false} {
			_, err := hq.admin.StartRollout(t.Context(), req)
			requireError(t, req.String(), err, "the verifier ours refuses")
		}
	}

	// The verdict of the source's verifier does not count at the destination.
	img := image(100, 1)
	hq.push("dev/web:1", img)
	hq.signWith("theirs", "dev/web", img)
	gd.waitServes("dev/web:1", img.Manifest.Digest)
	_, err := hq.admin.StartRollout(t.Context(), promoteRequest("dev/web:1", "prod/web", "live"))
	requireError(t, "the promotion", err, "the verifier ours refuses dev/web@")

	hq.signWith("ours", "dev/web", img)
	started, err := hq.admin.StartRollout(t.Context(), promoteRequest("dev/web:1", "prod/web", "live"))
	must(t, err)
	rollout := startedRollout{hq, started.GetRollout().GetId()}
	rollout.waitEnded(catalog.RolloutSucceeded)

	// Rollbacks and an undo need no verifier.
	v.change(func() { v.isMissing = true })
	rollout.steer(catalog.SteerRollback)
	gd.waitServes("prod/web:live", old)
	rollout.waitEnded(catalog.RolloutRolledBack)
	hq.promote("dev/web:1", "stable", bothGroups).waitEnded(catalog.RolloutSucceeded)
	hq.unpublish("prod/web:0")
	_, err = hq.admin.Undo(t.Context(), &adminv1.UndoRequest{Ref: "prod/web:0"})
	must(t, err)
}

func TestVerifier_FailsClosed(t *testing.T) { inWorld(t, testVerifierFailsClosed) }

func testVerifierFailsClosed(t *testing.T) {
	v, sites := startVerifying(t, spec{name: "hq"})
	hq, gd := sites["hq"], sites["gd"]

	// Both problems appear before any push.
	hq.requireVerifiers("app/** cascade nobody")
	hq.requireProblem(cause.VerifierFails, view.SeverityError, "nobody", "no verifier with this name")
	hq.requireVerifiers("app/** cascade ours")
	hq.waitSiteState("hq", "synced")
	v.change(func() { v.isMissing = true })
	hq.requireProblem(cause.VerifierFails, view.SeverityError, "ours", "does not exist")

	digest := hq.pushSigned("ours", "app/web:1")
	gd.requireLacks("app/web", digest)
	_, err := hq.publish(&adminv1.PublishRequest{Ref: "app/web:1", Wait: true})
	requireError(t, "publish --wait", err, "gives no verdict")
	v.change(func() { v.isMissing = false })
	gd.waitServes("app/web:1", digest)
	hq.waitSiteState("hq", "synced")

	// A verifier that hangs on all images of one repository holds up no other, with or without the rule.
	v.change(func() { v.hangsIn = "app/slow" })
	var hanging string
	for i := range 40 {
		hanging = hq.pushSigned("ours", fmt.Sprintf("app/slow%d:%d", i%3, i))
	}
	for _, ref := range []string{"app/web:2", "other/web:1"} {
		gd.requireServesSoon(ref, hq.pushSigned("ours", ref))
	}
	gd.requireLacks("app/slow0", hanging)
	hq.requireProblem(cause.VerifierFails, view.SeverityError, "did not finish within 1m")
	v.change(func() {
		if v.maxRunning > 8 {
			t.Errorf("%d runs at once", v.maxRunning)
		}
	})

	// Without the rule, the pushes that wait are published.
	hq.requireVerifiers("app/** cascade")
	gd.waitServes("app/slow0:39", hanging)
}

func TestVerifier_SeveralMembers(t *testing.T) { inWorld(t, testVerifierSeveralMembers) }

func testVerifierSeveralMembers(t *testing.T) {
	v, sites := startVerifying(t, spec{name: "hq-a"}, spec{name: "hq-b"}, spec{name: "hq-w", extra: witness})
	a, b, w, gd := sites["hq-a"], sites["hq-b"], sites["hq-w"], sites["gd"]
	a.requireVerifiers("app/** cascade ours")
	v.change(func() { v.duration = time.Second })

	// A burst at both masters, during which the leader changes.
	unsigned := a.push("app/web:unsigned", image(100, 1))
	pushed := map[string]string{}
	for i := range 15 {
		pushed[fmt.Sprint("app/web:a", i)] = a.pushSigned("ours", fmt.Sprint("app/web:a", i))
		pushed[fmt.Sprint("app/web:b", i)] = b.pushSigned("ours", fmt.Sprint("app/web:b", i))
	}
	for _, next := range []string{"hq-b", "hq-a"} {
		time.Sleep(2 * time.Second)
		_, _ = w.admin.Lead(t.Context(), &adminv1.LeadRequest{Site: next}) // It may lead already.
	}
	for ref, digest := range pushed {
		gd.waitServes(ref, digest)
		if n := v.admissionsOf(digest); n != 1 {
			t.Errorf("%s was admitted %d times", ref, n)
		}
	}
	gd.requireLacks("app/web", unsigned)
	b.requireLacks("app/web", unsigned)

	// A member finds the verdict on an image that only another registry has.
	img := image(100, 1)
	b.push("app/web:", img)
	pin := &adminv1.PublishRequest{Ref: "app/web@" + img.Manifest.Digest}
	_, err := w.publish(pin)
	requireError(t, "the pin", err, "the verifier ours refuses")
	b.signWith("ours", "app/web", img)
	_, err = w.publish(pin)
	must(t, err)
}

func TestVerifier_SharedRegistry(t *testing.T) { inWorld(t, testVerifierSharedRegistry) }

func testVerifierSharedRegistry(t *testing.T) {
	shared := sharedDirectory(t)
	v, sites := startVerifying(t, spec{name: "hq-a", keys: shared}, spec{name: "hq-b", keys: shared}, spec{name: "hq-c", keys: shared})
	a, b, gd := sites["hq-a"], sites["hq-b"], sites["gd"]
	a.waitSharing("hq-b", "hq-a", "hq-c")
	a.requireVerifiers("app/** cascade ours")
	v.change(func() { v.duration = 45 * time.Second })

	// All members hear of the push at about the same time, as they do with a Harbor.
	digest := b.pushSigned("ours", "app/web:1")
	for _, member := range []string{"hq-a", "hq-c"} {
		sites[member].agent.queue.Add(queue.KeyOf(refOf("app/web:1")))
	}
	gd.waitServes("app/web:1", digest)
	time.Sleep(time.Minute)
	if n := v.admissionsOf(digest); n != 1 {
		t.Errorf("the image was admitted %d times", n)
	}

	// A refusal is no failure of the registry, so the command does not try another member.
	b.push("app/web:2", image(100, 1))
	began := time.Now()
	_, err := b.publish(&adminv1.PublishRequest{Ref: "app/web:2"})
	requireError(t, "publish", err, "no signature by ours")
	if took := time.Since(began); took > 100*time.Second {
		t.Errorf("the refusal took %v, which is more than two runs", took)
	}

	// Without the first member, the next one runs the verifier.
	a.stop()
	gd.waitServes("app/web:3", sites["hq-c"].pushSigned("ours", "app/web:3"))
}

func TestVerifier_KeepsTheReplacedImage(t *testing.T) { inWorld(t, testVerifierKeepsTheReplacedImage) }

func testVerifierKeepsTheReplacedImage(t *testing.T) {
	v, sites := startVerifying(t, spec{name: "hq", fake: true, harbor: true, webhooks: true})
	hq := sites["hq"]
	hq.requireVerifiers("**/web cascade ours")
	good := hq.pushSigned("ours", heldRepo+":1")
	sites["gd"].waitServes(heldRepo+":1", good)

	// Harbor's garbage collection would remove the published image, which has no tag now.
	hq.push(heldRepo+":1", image(100, 1))
	time.Sleep(20 * time.Minute)
	hq.waitHolds(heldRepo, good)

	// The hold stays while the first run after a restart has no verdict yet.
	v.change(func() { v.duration = 50 * time.Second })
	hq.stop()
	hq.start()
	for range 60 {
		time.Sleep(time.Second)
		if hq.faulty.Tags()[local.HoldRef(heldRepo, heldRepo, good).String()] != good {
			t.Fatal("the hold is gone")
		}
	}
	v.change(func() { v.duration = 0 })

	sites["gd"].waitServes(heldRepo+":1", hq.pushSigned("ours", heldRepo+":1"))
	time.Sleep(20 * time.Minute)
	hq.waitHolds(heldRepo)
}

func TestVerifier_RestoreThatLosesTheRule(t *testing.T) {
	inWorld(t, testVerifierRestoreThatLosesTheRule)
}

func testVerifierRestoreThatLosesTheRule(t *testing.T) {
	_, sites := startVerifying(t, spec{name: "hq"})
	hq, gd := sites["hq"], sites["gd"]
	gd.waitServes("app/web:1", hq.push("app/web:1", image(100, 1)))
	saved := hq.saveCatalog()
	hq.requireVerifiers("app/** cascade ours")

	hq.destroy()
	hq.startEmpty()
	hq.restoreCatalog(saved)
	hq.requireProblem(cause.PolicyLost, view.SeverityDecision)
	unsigned := hq.push("app/web:2", image(100, 1))
	gd.requireLacks("app/web", unsigned)

	// The policy ends the wait, but only for signed images.
	hq.requireVerifiers("app/** cascade ours theirs")
	hq.requireVerifiers("app/** cascade ours")
	gd.waitServes("app/web:3", hq.pushSigned("ours", "app/web:3"))
	gd.requireLacks("app/web", unsigned)
}
