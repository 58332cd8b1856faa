package overview

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	refstatus "github.com/fanout-io/fanout/pkg/agent/internal/site/status"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/trust"
)

func ask200() (questions []question) {
	for i := range 200 {
		ref := catalog.Ref{Repository: "app", Tag: "1"}
		questions = append(questions, question{group: "hq/gd", site: fmt.Sprintf("s%03d", i), ref: ref, revision: 7, digest: "sha256:a"})
	}
	return questions
}

func receiptFor(refs []string, digest string) []trust.Receipt {
	return []trust.Receipt{{Ref: refs[0], Revision: 7, Digest: "sha256:a", Asked: true, Shown: digest}}
}

// TestShown_Watch: a watch asks each site twice a minute, however often it looks, and whoever looks with it.
func TestShown_Watch(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int64
		s := newServedCache(func(_ context.Context, _, _ string, refs []string) ([]trust.Receipt, error) {
			calls.Add(1)
			time.Sleep(50 * time.Millisecond)
			return receiptFor(refs, "sha256:a"), nil
		})
		for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(time.Second) {
			for range 3 {
				go s.get(t.Context(), ask200(), true)
			}
			if got := len(s.get(t.Context(), ask200(), true)); got != 200 {
				t.Fatalf("%d sites have answered", got)
			}
		}
		if got := calls.Load(); got != 2*200 {
			t.Errorf("%d calls in a minute", got)
		}
	})
}

// TestShown_Silent: sites that hang, or that are too old to answer, keep nobody from the answers of the others.
func TestShown_Silent(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newServedCache(func(ctx context.Context, _, site string, refs []string) ([]trust.Receipt, error) {
			switch site {
			case "s000":
				<-ctx.Done()
				return nil, ctx.Err()
			case "s001":
				return nil, status.Error(codes.Unimplemented, "unknown method Receipts")
			}
			return receiptFor(refs, "sha256:a"), nil
		})
		began := time.Now()
		if got := len(s.get(t.Context(), ask200(), false)); got != 198 || time.Since(began) > servedTimeout {
			t.Errorf("%d sites have answered after %v", got, time.Since(began))
		}
		began = time.Now()
		if got := len(s.get(t.Context(), ask200(), false)); got != 198 || time.Since(began) > 0 {
			t.Errorf("%d sites have answered after another %v", got, time.Since(began))
		}
		time.Sleep(siteTimeout) // the question that is still open ends
	})
}

// TestShown_AllHang: an answer does not wait longer if no site answers.
func TestShown_AllHang(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newServedCache(func(ctx context.Context, _, _ string, _ []string) ([]trust.Receipt, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		})
		began := time.Now()
		if got := s.get(t.Context(), ask200(), false); len(got) > 0 || time.Since(began) > servedTimeout {
			t.Errorf("%d sites have answered after %v", len(got), time.Since(began))
		}
	})
}

// TestShown_Again: a site that showed something else is asked again soon, and a user who left says nothing about it.
func TestShown_Again(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		digest := "sha256:b"
		s := newServedCache(func(ctx context.Context, _, _ string, refs []string) ([]trust.Receipt, error) {
			return receiptFor(refs, digest), ctx.Err()
		})
		one := ask200()[:1]
		left, cancel := context.WithCancelCause(t.Context())
		cancel(errors.New("the user left"))
		if got := s.get(left, one, true); len(got) > 0 {
			t.Errorf("got %v", got)
		}
		if got := s.get(t.Context(), one, true); refstatus.ServedDigest(got[one[0]]) != "sha256:b" {
			t.Errorf("got %v", got)
		}
		digest = "sha256:a"
		time.Sleep(time.Second)
		if got := s.get(t.Context(), one, true); refstatus.ServedDigest(got[one[0]]) != "sha256:a" {
			t.Errorf("got %v", got)
		}
	})
}
