package registry_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
	pkgregistry "github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// sent returns the upload requests that contain data, with their status.
func sent(d *registrytest.Double) string {
	var out []string
	for _, r := range d.Requests("/blobs/uploads/") {
		if r.Length > 0 {
			out = append(out, r.String())
		}
	}
	return strings.Join(out, ", ")
}

// The client learns with the first blob how the registry accepts uploads. The next blob then needs no refused
// request.
func TestPushBlob_RemembersWay(t *testing.T) {
	const kib = 1 << 10
	for name, tc := range map[string]struct {
		habit       registrytest.Habit
		chunk, size int
		first, next string
	}{
		"NoParts": {registrytest.RefuseParts(http.StatusMethodNotAllowed, "UNSUPPORTED"), 1000, 2500,
			"PATCH 1000 405, PUT 2500 201", "PUT 2500 201"},
		"Limit": {registrytest.LimitBodies(150*kib, false), 300 * kib, 400 * kib,
			"PATCH 307200 413, PATCH 262144 413, " +
				"PATCH 131072 202, PATCH 131072 202, PATCH 131072 202, PUT 16384 201",
			"PATCH 131072 202, PATCH 131072 202, PATCH 131072 202, PUT 16384 201"},
		"LimitOnTheWhole": {registrytest.LimitBodies(150*kib, false), 1000 * kib, 200 * kib,
			"PUT 204800 413, PATCH 131072 202, PUT 73728 201",
			"PATCH 131072 202, PUT 73728 201"},
		"EmptyClose": {registrytest.UploadHabits["EmptyClose"], 1000, 500, "PUT 500 400, PATCH 500 202",
			"PATCH 500 202"},
		"Stale": {registrytest.UploadHabits["RangeStale"], 1000, 2500,
			"PATCH 1000 202, PATCH 1000 202, PUT 500 201", "PATCH 1000 202, PATCH 1000 202, PUT 500 201"},
		"NotJoined": {registrytest.UploadHabits["PartsNotJoined"], 1000, 2500,
			"PATCH 1000 202, PATCH 1000 202, PUT 500 400, PUT 2500 201",
			"PUT 2500 201"},
	} {
		t.Run(name, func(t *testing.T) {
			d := registrytest.NewDouble(t, embedded(t, pkgregistry.EmbeddedConfig{}).URL(), tc.habit)
			c := client(t, registry.Config{URL: d.URL, ChunkBytes: int64(tc.chunk)})
			push := func(seed uint64, want string) {
				t.Helper()
				pushBlob(t, c, repo, registrytest.Bytes(seed, tc.size))
				if got := sent(d); got != want {
					t.Errorf("blob %d was sent as %s, want %s", seed, got, want)
				}
			}
			push(1, tc.first)
			push(2, tc.next)
			// After some time the default way is tried again.
			registry.AgeUploadStrategy(c, 2*time.Hour)
			push(3, tc.first)
		})
	}
}

// A registry that accepts no parts receives nothing before the whole blob has arrived, so that no request
// waits for data.
func TestPushBlob_ArrivingWithoutParts(t *testing.T) {
	d := registrytest.NewDouble(t, embedded(t, pkgregistry.EmbeddedConfig{}).URL(),
		registrytest.RefuseParts(http.StatusMethodNotAllowed, "UNSUPPORTED"))
	c := client(t, registry.Config{URL: d.URL, ChunkBytes: 1000})
	pushBlob(t, c, repo, registrytest.Bytes(1, 2500))
	sent(d)
	b := registrytest.Bytes(2, 5000)
	src := registrytest.Arriving(b, 4000)
	done := make(chan error, 1)
	go func() {
		_, err := c.PushBlob(t.Context(), repo, registry.DigestOf(b), src)
		done <- err
	}()
	if off := <-src.Waiting(); off != 4000 {
		t.Errorf("it waits for byte %d, want 4000", off)
	}
	if got := d.Requests("/blobs/uploads/"); len(got) > 0 {
		t.Errorf("requests %v while bytes are awaited", got)
	}
	src.Arrive(1000)
	must(t, <-done)
	if got := sent(d); got != "PUT 5000 201" {
		t.Errorf("sent %s", got)
	}
}

// If no size and no way works, the error names the refused size and the fix.
func TestPushBlob_NoSizeWorks(t *testing.T) {
	for name, tc := range map[string]struct {
		habits []registrytest.Habit
		words  []string
	}{
		"Parts": {[]registrytest.Habit{registrytest.LimitBodies(1000, false)},
			[]string{"request of 65536 bytes", "limit for request bodies", "10 MiB"}},
		"WholeAlone": {[]registrytest.Habit{registrytest.LimitBodies(400_000, false),
			registrytest.RefuseParts(405, "")}, []string{
			"request of 500000 bytes", "smaller parts are not taken"}},
	} {
		t.Run(name, func(t *testing.T) {
			d := registrytest.NewDouble(t, embedded(t, pkgregistry.EmbeddedConfig{}).URL(), tc.habits...)
			c := client(t, registry.Config{URL: d.URL})
			b := registrytest.Bytes(1, 500_000)
			_, err := c.PushBlob(t.Context(), repo, registry.DigestOf(b), registrytest.Whole(b))
			wantIs(t, err, registry.ErrTooLarge)
			wantWords(t, err, append(tc.words, "413")...)
		})
	}
}

// In S3 the distribution registry stores a part in pieces of 10 MiB. It copies all earlier pieces if the next
// part follows a piece of less than 5 MiB. That must not happen, however the data arrives.
func TestPushBlob_PartsFitObjectStorage(t *testing.T) {
	const size = 33<<20 + 11
	b := registrytest.Bytes(3, size)
	for _, step := range []int64{size, 3<<20 + 7, 11 << 20} {
		t.Run(fmt.Sprint(step), func(t *testing.T) {
			d := registrytest.NewDouble(t, embedded(t, pkgregistry.EmbeddedConfig{}).URL())
			c := client(t, registry.Config{URL: d.URL})
			src := registrytest.Arriving(b, step)
			done := make(chan error, 1)
			go func() {
				_, err := c.PushBlob(t.Context(), repo, registry.DigestOf(b), src)
				done <- err
			}()
			for arrived := step; arrived < size; arrived += step {
				for off := range src.Waiting() {
					if off == arrived {
						break
					}
				}
				src.Arrive(step)
			}
			must(t, <-done)
			parts := 0
			for _, r := range d.Requests("/blobs/uploads/") {
				if r.Method != http.MethodPatch {
					continue
				}
				parts++
				if last := r.Length % (10 << 20); last > 0 && last < 5<<20 {
					t.Errorf("a part of %d bytes", r.Length)
				}
			}
			if parts == 0 {
				t.Error("no parts were sent")
			}
		})
	}
}
