package agent

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/crypto/bcrypt"

	"github.com/fanout-io/fanout/pkg/registry"
)

// withPasswords returns the keys of an embedded registry at which each of the users has the password "secret".
func withPasswords(t *testing.T, users ...string) string {
	hash, err := bcrypt.GenerateFromPassword([]byte("secret"), bcrypt.MinCost)
	must(t, err)
	var text strings.Builder
	for _, user := range users {
		fmt.Fprintf(&text, "%s:%s\n", user, hash)
	}

	file := filepath.Join(t.TempDir(), "htpasswd")
	must(t, os.WriteFile(file, []byte(text.String()), 0o600))
	return ", auth: {anonymousPull: true, htpasswd: " + file + "}"
}

// logIn makes the site's registry client use the password of a user.
func (s *site) logIn(user string) {
	s.registry = registryClient(s.t, registry.Config{
		URL:      "http://" + s.addr(5000),
		Username: user,
		Password: func() (string, error) { return "secret", nil },
	})
}

// Each push is attributed to its user, also if the next one follows at once, or if another user signs the image.
func TestPushedBy(t *testing.T) { inWorld(t, testPushedBy) }

func testPushedBy(t *testing.T) {
	hq := start(t, spec{name: "hq-a", group: "hq", keys: withPasswords(t, "alice", "bob", "signer")})["hq-a"]
	waitRecord := func(digest, actor string, referrers int) {
		t.Helper()
		eventually(t, "the record names "+actor, func() error {
			rec, _ := hq.agent.Node.Catalog().Get(refOf("shop/web:1"))
			isCurrent := rec.GetTarget().GetDigest() == digest && len(rec.GetReferrers()) == referrers
			if !isCurrent || rec.GetPublishedBy() != actor {
				return fmt.Errorf("it is %v", rec)
			}
			return nil
		})
	}

	first, second := image(1<<10, 1), image(1<<10, 1)
	hq.logIn("alice")
	hq.push("shop/web:1", first)
	hq.logIn("bob")
	hq.push("shop/web:1", second)
	waitRecord(second.Manifest.Digest, "webhook (bob)", 0)
	hq.waitEvents(first.Manifest.Digest+", by alice", second.Manifest.Digest+", by bob")

	hq.logIn("signer")
	hq.sign("shop/web", second.Manifest, "signed")
	waitRecord(second.Manifest.Digest, "webhook (bob)", 1)
}
