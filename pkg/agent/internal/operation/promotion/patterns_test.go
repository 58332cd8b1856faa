package promotion

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// TestAskAll: a push is found among any number of repositories, also if another member hangs. If the time is over before all were
// checked, people read that, and what to do.
func TestAskAll(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		refs := make([]catalog.Ref, 1000)
		for i := range refs {
			refs[i] = catalog.Ref{Repository: fmt.Sprintf("prod/%04d", i), Tag: "1"}
		}
		last := refs[len(refs)-1]
		shows := func(takes time.Duration) func(context.Context, string, catalog.Ref) (bool, error) {
			return func(ctx context.Context, site string, ref catalog.Ref) (bool, error) {
				wait := takes
				if site == "hq-hangs" {
					wait = time.Hour
				}
				select {
				case <-ctx.Done():
					return false, ctx.Err()
				case <-time.After(wait):
				}
				if site == "hq-fails" {
					return false, errors.New("no route")
				}
				return ref == last, nil
			}
		}
		for _, tc := range []struct {
			members []string
			takes   time.Duration
			found   int
			missed  string
		}{
			{[]string{"hq-a"}, time.Millisecond, 1, ""},
			{[]string{"hq-hangs", "hq-a"}, time.Millisecond, 1, "hq-hangs can't be asked"},
			{[]string{"hq-a", "hq-fails"}, time.Millisecond, 1, "hq-fails can't be asked: no route"},
			{[]string{"hq-a"}, 300 * time.Millisecond, 0, "hq-a could check only 96 of 1000 repositories in time; name the new images"},
		} {
			found, missed := askAll(t.Context(), tc.members, refs, shows(tc.takes))
			if len(found) != tc.found || !strings.HasPrefix(missed, tc.missed) || (missed == "") != (tc.missed == "") {
				t.Errorf("%v, %v: %v, %q", tc.members, tc.takes, found, missed)
			}
		}
	})
}
