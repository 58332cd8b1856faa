package sim

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// This file has the verifier of headquarters, and the checks of the guarantee "verified". These never read the
// admissions in the catalog. They know only what the verifier has answered, and what the admin has ordered.

const (
	verifierName    = "signed"
	verifierTimeout = 10 * time.Second

	// Only these repositories ever require the verifier.
	verifiedCascade = "app/signed"
	verifiedStaged  = stagedProject + "signed"
)

var verifiedRepositories = []string{verifiedCascade, verifiedStaged}

// verifier is what the programs at all machines of headquarters have in common. sim.mu guards its fields.
type verifier struct {
	// requiredAt is when the command that applies the rule has first succeeded. It is zero until then.
	requiredAt time.Time
	// verdicts has the behaviour for each digest. The verifier admits any other digest at once.
	verdicts map[string]verdict
	// admitted is the set of the digests that a run has admitted, or that the admin has begun to admit.
	admitted map[string]bool

	// badDayDraws is the generator for the actions of a bad day.
	badDayDraws *rand.Rand
}

func newVerifier(r *rand.Rand) *verifier {
	return &verifier{
		verdicts:    map[string]verdict{},
		admitted:    map[string]bool{},
		badDayDraws: rand.New(rand.NewPCG(r.Uint64(), 0)),
	}
}

// verdict is how the verifier treats one image. Its times count from when the image was made.
type verdict struct {
	// takes is the duration of a run that does not hang.
	takes time.Duration
	// hangsFor is the time during which a run that begins never ends.
	hangsFor time.Duration
	// refusesFor is the time during which a run refuses the image.
	refusesFor time.Duration
}

// forever is longer than any run.
const forever = 1000 * time.Hour

// verifierConfig is the key of the verifier in the file of each machine of headquarters.
var verifierConfig = fmt.Sprintf("verifiers: [{name: %s, command: [/sim/verify], timeout: %s}]", verifierName, verifierTimeout)

// verifierProgram implements env.Programs for one agent.
type verifierProgram struct {
	site    *site
	process *process
}

func (verifierProgram) Check(string) error { return nil }

func (v verifierProgram) Run(ctx context.Context, command env.Command) (exitCode int, _ error) {
	s := v.site.s
	host, name, _ := strings.Cut(command.Args[1], "/")
	repo, digest, _ := strings.Cut(name, "@")

	var img *image
	var drawn verdict
	s.locked(func() {
		img = s.images[digest]
		drawn = s.verifier.verdicts[digest]
	})
	if img == nil {
		s.violated("verified: %s runs the verifier on %s, which nobody has pushed", v.site.name, name)
		return 1, nil
	}

	age := time.Since(img.made)
	if age < drawn.hangsFor {
		s.reach(verifierHangs)
		s.note("the verifier of %s hangs on %s", v.site.name, img)
		<-ctx.Done()
		return 0, ctx.Err()
	}

	if err := v.readManifest(ctx, command.Dir, host, repo, digest); err != nil {
		fmt.Fprintln(command.Output, err)
		return 1, nil
	}
	if !wait.Sleep(ctx, drawn.takes) {
		return 0, ctx.Err()
	}

	if age < drawn.refusesFor {
		s.reach(verifierRefuses)
		s.note("the verifier of %s refuses %s", v.site.name, img)
		fmt.Fprintln(command.Output, "no signature")
		return 1, nil
	}

	if drawn.refusesFor > 0 {
		s.reach(admittedLater)
	}
	s.noteAdmission("the verifier of "+v.site.name, img)
	return 0, nil
}

// readManifest reads an image from the agent's gateway, with the login in the directory of the run.
func (v verifierProgram) readManifest(ctx context.Context, dir, host, repo, digest string) error {
	data, err := os.ReadFile(filepath.Join(dir, "config.json"))
	if err != nil {
		return err
	}
	var logins struct {
		Auths map[string]struct{ Auth string }
	}
	if err := json.Unmarshal(data, &logins); err != nil {
		return err
	}

	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+host+"/v2/"+repo+"/manifests/"+digest, nil)
	if err != nil {
		return err
	}
	req.Header.Set("Authorization", "Basic "+logins.Auths[host].Auth)

	client := &http.Client{Transport: v.process.Env.Transport()}
	defer client.CloseIdleConnections()
	resp, err := client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	return unless(resp.StatusCode == http.StatusOK, "the gateway answers %s", resp.Status)
}

// noteAdmission lets an image leave headquarters from now on. It first checks that the image has not done so yet.
func (s *sim) noteAdmission(by string, img *image) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.checkOnlyAdmitted()
	s.verifier.admitted[img.top.Digest] = true
	s.say("%s admits %s", by, img)
}

// lacksAdmission reports whether an image was made under the rule, and nobody has admitted it. s.mu is held.
func (s *sim) lacksAdmission(img *image) bool {
	if !s.isVerifierRequired() || !slices.Contains(verifiedRepositories, img.repo) {
		return false
	}
	isUnderRule := !img.made.Before(s.verifier.requiredAt)
	return isUnderRule && !s.verifier.admitted[img.top.Digest]
}

// isVerifierRequired reports whether the rule has ever been applied. A restore does not change that. s.mu is held.
func (s *sim) isVerifierRequired() bool { return s.verifier != nil && !s.verifier.requiredAt.IsZero() }

// checkRecordsAdmitted checks that no record in a catalog of the site names an image that lacks its admission. That goes
// for headquarters, too, since its records travel by themselves. s.mu is held.
func (t *site) checkRecordsAdmitted(snap *catalog.Snapshot) {
	s := t.s
	if !s.isVerifierRequired() {
		return
	}

	for _, repo := range verifiedRepositories {
		for rec := range snap.Repository(repo) {
			// The history counts, since a rollback to one of its images needs no verdict.
			digests := slices.Clone(rec.GetHistory())
			for _, target := range catalog.Images(rec) {
				digests = append(digests, target.Descriptor.GetDigest())
			}

			for _, digest := range digests {
				if img := s.images[digest]; img != nil && s.lacksAdmission(img) {
					s.violated("verified: the record of %s at %s has %s, which nobody has admitted", catalog.RefOf(rec), t.name, img)
				}
			}
		}
	}
}

// checkOnlyAdmitted checks that no registry below headquarters has an image that lacks its admission. s.mu is held.
func (s *sim) checkOnlyAdmitted() {
	for _, t := range withRegistry(s.sites) {
		t.checkOnlyAdmitted()
	}
}

// checkOnlyAdmitted is that check for one site. It also looks for the referrers of the images. s.mu is held.
func (t *site) checkOnlyAdmitted() {
	if t.group.parent == nil {
		return
	}

	for _, img := range filter(t.s.imageList, t.s.lacksAdmission) {
		for _, m := range slices.Concat([]registry.Manifest{img.top}, img.parts, img.signed) {
			for _, repo := range []string{verifiedCascade, verifiedStaged, registry.HeldRepository} {
				if t.registry.has(repo, m.Digest) {
					t.s.violated("verified: %s has %s of %s in %s, which nobody has admitted", t.name, short(m.Digest), img, repo)
				}
			}
		}
	}
}
