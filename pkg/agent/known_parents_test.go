package agent

import (
	"fmt"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/diagnose"
)

// TestKnownParents: headquarters grows after a province has joined, and its first machine becomes silent for good.
func TestKnownParents(t *testing.T) { inWorld(t, testKnownParents) }

func testKnownParents(t *testing.T) {
	f := newIssuingFabric(t, 2*time.Minute)
	gd := f.join("hq/gd", "gd-a")
	hq := f.addMembers()
	time.Sleep(5 * time.Second)
	gd.stop()
	hq[0].stop()
	ip, _, _ := net.SplitHostPort(hq[0].Config.Fabric.Listen)
	host, _ := networkOf(t).hosts.Load(ip)
	host.(*world.Host).PowerOff()
	f.hq = hq[1]

	t.Log("the province returns with an expired certificate, and without its data")
	time.Sleep(time.Until(gd.Identity.NotAfter()) + time.Second)
	must(t, os.RemoveAll(gd.Config.DataDir))
	gd.start()
	gd.waitAttached()

	t.Log("it forwards the request of a new city")
	f.join("hq/gd/sz", "sz-a")

	eventually(t, "the first member is removed", func() error {
		_, err := f.hq.admin.RemoveMember(t.Context(), &adminv1.RemoveMemberRequest{Site: "hq-a"})
		return err
	})
	eventually(t, "doctor does not miss it", func() error {
		for _, c := range gd.doctor.Examine(t.Context()) {
			if strings.HasPrefix(c.Name, "parent") && c.State != diagnose.CheckOK {
				return fmt.Errorf("%s: %s", c.Name, c.Detail)
			}
		}
		return nil
	})
}
