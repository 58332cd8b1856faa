package agent

import (
	"fmt"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// These tests make the calls of a client that turns to another member when its own has failed.

func TestClientFailover_SeparateRegistries(t *testing.T) { inWorld(t, testClientFailoverSeparate) }

func testClientFailoverSeparate(t *testing.T) {
	const ref = "app/web:1"
	a, b, c := threeMembers(t, spec{fake: true, extra: "sweep: {interval: 1h}\n"})
	publishes := func(s *site, req *adminv1.PublishRequest, want string) {
		t.Helper()
		all, err := s.publish(req)
		must(t, err)
		if got := all[0].GetDigest(); got != want {
			t.Fatalf("%s has published %s, want %s", s.name, got, want)
		}
		b.waitServes(ref, want)
		c.waitServes(ref, want)
		time.Sleep(5 * time.Second)
	}
	failover := &adminv1.PublishRequest{Ref: ref, Failover: true}
	publishes(a, &adminv1.PublishRequest{Ref: ref}, a.push(ref, image(1<<10, 1)))

	// Only the client can't reach hq-a.
	older := a.push(ref, image(1<<10, 1))
	publishes(b, failover, older)

	eventually(t, "hq-a leads", func() error {
		if a.agent.Node.IsRoot() {
			return nil
		}
		_, err := a.admin.Lead(t.Context(), &adminv1.LeadRequest{Site: a.name})
		return err
	})
	a.kill()
	a.push(ref, image(1<<10, 1))
	b.waitAnswersForGroup()
	_, err := b.publish(failover)
	must(t, checkContains(fmt.Sprint(err), "hq-a can't say whether a newer", ref+"@"+older))
	promote := &adminv1.StartRolloutRequest{Refs: []string{ref}, As: "live"}
	_, err = b.admin.StartRollout(t.Context(), promote)
	must(t, checkContains(fmt.Sprint(err), "hq-a can't say whether a newer"))
	publishes(b, &adminv1.PublishRequest{Ref: ref, Failover: true, Resumed: true}, older)
	publishes(b, &adminv1.PublishRequest{ExactRef: ref + "@" + older, Failover: true}, older)

	again := c.push(ref, image(1<<10, 1))
	publishes(b, failover, again)
	publishes(b, failover, again) // as if a notification had been faster
	_, err = b.admin.StartRollout(t.Context(), promote)
	must(t, err)
	time.Sleep(5 * time.Minute)
	publishes(b, failover, again) // a later job of the pipeline

	c.kill()
	v, err := b.admin.Version(t.Context(), askMembers)
	if err != nil || v.GetUnavailable() == "" || len(v.GetMemberAddresses()) > 0 {
		t.Errorf("without a majority: %v, %v", v, err)
	}
}

func TestClientFailover_SharedRegistry(t *testing.T) { inWorld(t, testClientFailoverShared) }

func testClientFailoverShared(t *testing.T) {
	const ref = "app/web:1"
	a, b, _ := threeMembers(t, spec{keys: sharedDirectory(t)})
	a.push(ref, image(1<<10, 1))
	promote := &adminv1.StartRolloutRequest{Refs: []string{ref}, As: "live", Supersede: true, RolloutId: "abcdefg234"}
	first, err := a.admin.StartRollout(t.Context(), promote)
	must(t, err)
	a.kill()
	b.waitAnswersForGroup()

	_, err = b.publish(&adminv1.PublishRequest{Ref: ref, Failover: true})
	must(t, err)
	if _, err := b.admin.StartRollout(t.Context(), &adminv1.StartRolloutRequest{Refs: []string{ref}, As: "stable"}); err != nil {
		t.Errorf("a promotion without hq-a: %v", err)
	}

	b.push(ref, image(1<<10, 1)) // a second rollout would take this image
	second, err := b.admin.StartRollout(t.Context(), promote)
	must(t, err)
	if got, want := second.GetRollout().GetId(), first.GetRollout().GetId(); got != want || second.GetExisting() {
		t.Errorf("the repeated call got rollout %s, want %s as if it were new", got, want)
	}
	promote.RolloutId = "app/web:12"
	if _, err := b.admin.StartRollout(t.Context(), promote); status.Code(err) != codes.InvalidArgument {
		t.Errorf("a wrong ID: %v", err)
	}
}
