package agent

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// TestExisting: tree and doctor count the images from before fanout. Users can list them by pattern, and
// publish them.
func TestExisting(t *testing.T) { inWorld(t, testExisting) }

func testExisting(t *testing.T) {
	direct := embeddedRegistry(t)
	c := newCountingRegistry(t, direct)
	c.put(t, "app/api", "1", annotatedIndex("1"))
	c.put(t, "app/web", "1", annotatedIndex("1"))
	c.put(t, "tools/lint", "1", annotatedIndex("1"))
	m := newMaster(t, direct, "").start().waitReady()
	m.waitOldImages("app/api:1", "app/web:1", "tools/lint:1")
	shown := func() uint64 { return m.overview.Tree("").GetGroups()[0].GetMembers()[0].GetExistingImages() }
	until(t, "the tree has the count", func() bool { return shown() == 3 })
	must(t, checkContains(fmt.Sprint(m.listedProblems()), "existing-images:hq:hq-a"))
	if since := m.overview.Tree("").GetGroups()[0].GetMembers()[0].GetExistingSince(); !since.IsValid() {
		t.Error("the tree does not say since when they wait")
	}
	if text := m.doctor.CheckExisting().Detail; !strings.HasPrefix(text, "3 images were here before fanout and are not published") {
		t.Errorf("doctor reports %q", text)
	}
	if refs, err := m.listExisting("app/*"); err != nil || !slices.Equal(refs, []string{"app/api:1", "app/web:1"}) {
		t.Errorf("listed are %v, %v", refs, err)
	}
	if _, err := m.listExisting("app/["); status.Code(err) != codes.InvalidArgument {
		t.Errorf("a malformed pattern: %v", err)
	}
	_, err := m.admin.Why(t.Context(), &adminv1.WhyRequest{Ref: "app/api:1", Site: "hq-a"})
	if want := "it was in the registry of hq-a before fanout; to publish it: fanoutctl publish app/api:1"; err == nil ||
		!strings.Contains(err.Error(), want) {
		t.Errorf("why reports %v", err)
	}
	s := &listing{ctx: t.Context()}
	must(t, m.admin.Publish(&adminv1.PublishRequest{Ref: "app/api:1"}, s))
	if refs, err := m.listExisting(); err != nil || !slices.Equal(refs, []string{"app/web:1", "tools/lint:1"}) {
		t.Errorf("after a publish listed are %v, %v", refs, err)
	}
	m.waitPublished("app/api:1")
	m.waitOldImages("app/web:1", "tools/lint:1")
	until(t, "the tree has the new count", func() bool { return shown() == 2 })
}
