package agent

import (
	"bytes"
	"crypto/ed25519"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/calls"
	"github.com/fanout-io/fanout/pkg/trust"
)

// TestSignedRecords: a site that requires signatures moves no tag while the signing keys have ended, says why, and
// moves it by itself once headquarters has the renewed keys. Other sites don't wait.
func TestSignedRecords(t *testing.T) { inWorld(t, testSignedRecords) }

func testSignedRecords(t *testing.T) {
	dir := t.TempDir()
	root := ed25519.NewKeyFromSeed(bytes.Repeat([]byte{'r'}, ed25519.SeedSize))
	key := ed25519.NewKeyFromSeed(bytes.Repeat([]byte{'k'}, ed25519.SeedSize))
	write := func(name string, data []byte, err error) string {
		t.Helper()
		path := filepath.Join(dir, name)
		if err == nil {
			err = os.WriteFile(path, data, 0o600)
		}
		must(t, err)
		return path
	}
	sign := func(version uint64, ends time.Time) string {
		t.Helper()
		signed, err := (&trust.Document{Version: version, Ends: ends, Keys: []ed25519.PublicKey{key.Public().(ed25519.PublicKey)}}).Sign(root)
		must(t, err)
		file, err := trust.EncodePrivate(key, signed)
		return write("signing.key", file, err)
	}
	public, err := trust.EncodePublic(root.Public().(ed25519.PublicKey))
	rootFile := write("root.pub", public, err)
	signing := sign(1, time.Now().Add(-time.Hour))
	tree := runTreeWith(t, nil, map[string]string{
		"hq":       fmt.Sprintf("trust: {root: %q, key: %q}\n", rootFile, signing),
		"hq/gd":    fmt.Sprintf("trust: {root: %q}\n", rootFile),
		"hq/gd/sz": fmt.Sprintf("trust: {root: %q, records: signed}\n", rootFile),
	}, "hq", "hq/gd", "hq/gd/sz")
	digest := tree["hq"].push("team/app:1")
	tree["hq/gd"].waitServes("team/app:1", digest)
	sz := tree["hq/gd/sz"]
	eventually(t, "the city says why it waits", func() error {
		all, _ := sz.refs.AllPending()
		if c := all["team/app:1"].GetTrouble().GetCause(); c != "record-unsigned" {
			return fmt.Errorf("it says %v", all)
		}
		return nil
	})
	if d := sz.servedDigest("team/app:1"); d != "" {
		t.Errorf("the city shows %s", d)
	}
	eventually(t, "why and doctor name the key", func() error {
		why, err := tree["hq"].admin.Why(t.Context(), &adminv1.WhyRequest{Ref: "team/app:1", Site: sz.Config.Site})
		if err != nil || why.GetCause() != "record-unsigned" || why.GetExactCause() != "signing-key-expires" {
			return fmt.Errorf("why says %v, %v", why, err)
		}
		return checkContains(fmt.Sprint(sz.doctor.Examine(t.Context())), "{signed records fail", "causes.md#signing-key-expires")
	})
	sign(2, time.Now().Add(time.Hour))
	sz.waitServes("team/app:1", digest)
	eventually(t, "the end of the key is one problem", func() error {
		problems := tree["hq"].listedProblems()
		if strings.Count(fmt.Sprint(problems), "signing-key-expires:") != 1 {
			return fmt.Errorf("the problems are %v", problems)
		}
		return checkContains(fmt.Sprint(problems), "the signing key expires in", "[hq/gd hq/gd/sz]")
	})
	logged, err := tree["hq"].Calls.Calls(time.Time{}, func(c calls.Call) bool { return c.Action == "ReplaceSigningKeys" })
	if err != nil || len(logged) != 2 || !strings.HasPrefix(logged[1].Message, "list 2 names "+trust.KeyID(key.Public().(ed25519.PublicKey))+" until ") {
		t.Errorf("the log of calls has %+v, %v", logged, err)
	}
}
