package agent

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/app/install/pod"
	"github.com/fanout-io/fanout/pkg/identity"
	enroll "github.com/fanout-io/fanout/pkg/join"
)

// TestJoin_Pod: an empty pod waits for a token that works. A pod that is a site uses a new token, and starts in any case.
func TestJoin_Pod(t *testing.T) { inWorld(t, testJoinPod) }

func testJoinPod(t *testing.T) {
	f := newIssuingFabric(t, time.Hour)
	var log lockedBuffer
	j := &pod.Joiner{Pod: &pod.Pod{Name: "sz-0", Dir: t.TempDir(), DataDir: t.TempDir(), ChartDir: t.TempDir()}, Dial: dialer(t),
		Logger: slog.New(slog.NewTextHandler(&log, nil))}
	release := pod.Release{Group: "hq/sz", Domain: "sz-members.fanout.svc", RegistryHosts: []string{"sz.example.com"}}
	upgrade := func(e *enroll.Enrollment) {
		if e != nil {
			release.Addresses, release.Authorities = e.Addresses, []string{enroll.FormatChecksum(e.Authorities[0])}
			release.Tokens = map[string]string{"sz-0": string(e.Token)}
		}
		text, err := yaml.Marshal(release)
		must(t, err)
		must(t, os.WriteFile(filepath.Join(j.ChartDir, "next"), text, 0o600))
		must(t, os.Rename(filepath.Join(j.ChartDir, "next"), filepath.Join(j.ChartDir, "release.yaml")))
	}
	token := func() *enroll.Enrollment { return f.token("hq/sz", "sz-0", time.Hour, "sz.example.com") }
	start := func() chan error {
		log.reset()
		done := make(chan error, 1)
		go func() { done <- j.Run(t.Context()) }()
		return done
	}
	logs := func(words ...string) {
		t.Helper()
		eventually(t, fmt.Sprint("the pod logs ", words), func() error { return checkContains(log.String(), words...) })
	}
	certificate := func() string {
		text, err := os.ReadFile(filepath.Join(j.Dir, identity.CertFile))
		must(t, err)
		return string(text)
	}

	upgrade(nil)
	done := start()
	logs("no token", "token create --helm --group hq/sz --site sz-0")
	upgrade(token())
	must(t, <-done)

	first := certificate()
	must(t, <-start())
	if certificate() != first {
		t.Error("a restart has used the token again")
	}
	upgrade(token())
	must(t, <-start())
	if certificate() == first {
		t.Error("a new token was not used")
	}

	joined := j.Dir
	j.Dir = t.TempDir()
	done = start()
	logs("token create --helm") // the volume is new, and the token is spent
	upgrade(token())
	must(t, <-done)

	j.Dir = joined
	upgrade(token())
	f.hq.stop()
	must(t, <-start())
	logs("keeps its certificate")
}

// TestJoin_NewMember: a pod drops its raft log if it is a new member, so a member with a vote must never be called one.
func TestJoin_NewMember(t *testing.T) { inWorld(t, testJoinNewMember) }

func testJoinNewMember(t *testing.T) {
	f := newIssuingFabric(t, time.Hour)
	f.join("hq/sz", "sz-0")
	f.join("hq/sz", "sz-1")
	time.Sleep(time.Minute) // headquarters learns the members
	for _, tt := range []struct {
		group, site string
		want        bool
	}{{"hq/sz", "sz-1", false}, {"hq/sz", "sz-2", true}, {"hq/sz", "sz-2", true}, {"hq/gz", "gz-0", true}, {"hq", "hq-a", false}} {
		e := f.token(tt.group, tt.site, time.Hour)
		if _, err := e.Enroll(t.Context()); err != nil || e.NewMember != tt.want {
			t.Errorf("%s is a new member: %v, %v", tt.site, e.NewMember, err)
		}
	}
}

// TestRegistryHosts_Shared: the members of a group share a host only if that is asked for, and other groups never do.
func TestRegistryHosts_Shared(t *testing.T) { inWorld(t, testRegistryHostsShared) }

func testRegistryHostsShared(t *testing.T) {
	f := newIssuingFabric(t, time.Hour)
	f.joinWithHosts("hq/sz", "sz-0", "sz.example.com")
	create := func(group, site string, share bool) error {
		_, err := f.server().CreateToken(t.Context(), &adminv1.CreateTokenRequest{Group: group, Site: site,
			Key: enroll.NewToken().Key(), RegistryHosts: []string{"sz.example.com"}, ShareHosts: share})
		return err
	}
	requireError(t, "a member", create("hq/sz", "sz-1", false), "host of site sz-0")
	requireError(t, "another group", create("hq/gz", "gz-0", true), "host of site sz-0")
	must(t, create("hq/sz", "sz-1", true))
}
