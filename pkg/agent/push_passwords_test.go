package agent

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/registry"
)

// shopRoles returns an Access document that lets ci publish in shop. more has further keys, each after a comma.
func shopRoles(more string) string {
	return "apiVersion: fanout/v1\nkind: Access\nmetadata: {name: access}\nspec: {bindings: [" +
		"{role: admin, users: [alice]}, {role: publisher, users: [ci], repositories: ['shop/**']}]" + more + "}\n"
}

// checkUpload begins an upload with the password of a user, and returns an error unless the response has the status
// and the words.
func (s *site) checkUpload(user, repo string, status int, words ...string) error {
	req, err := http.NewRequest(http.MethodPost, s.agent.Embedded.URL()+"/v2/"+repo+"/blobs/uploads/", nil)
	must(s.t, err)
	req.SetBasicAuth(user, "secret")
	req.Close = true

	client := httpClient(s.t)
	client.Transport.(*http.Transport).TLSClientConfig = &tls.Config{InsecureSkipVerify: true}
	resp, err := client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()

	body, err := io.ReadAll(resp.Body)
	if resp.StatusCode != status {
		return fmt.Errorf("%s in %s at %s: got %d %s, want %d", user, repo, s.name, resp.StatusCode, body, status)
	}
	return errors.Join(err, checkContains(string(body), words...))
}

// Roles limit passwords from when an Access document says so, until one says otherwise, and only at headquarters.
func TestLimitPasswords(t *testing.T) { inWorld(t, testLimitPasswords) }

func testLimitPasswords(t *testing.T) {
	keys := withPasswords(t, "alice", "ci", "local", "payroll")
	sites := start(t, spec{name: "hq-a", group: "hq", keys: keys}, spec{name: "gd-a", group: "hq/gd", keys: keys})
	hq, province := sites["hq-a"], sites["gd-a"]

	hq.applyFile(shopRoles(""))
	must(t, hq.checkUpload("payroll", "shop/web", http.StatusAccepted))
	hq.waitDoctorCheck("push passwords", "warn", "limitPasswords: true", "missing for local, payroll")

	hq.applyFile(shopRoles(", limitPasswords: true"))
	must(t, hq.checkUpload("ci", "shop/web", http.StatusAccepted))
	must(t, hq.checkUpload("alice", "pay/api", http.StatusAccepted))
	must(t, hq.checkUpload("ci", "pay/api", http.StatusForbidden, "ci is not allowed", "pay/api", "role publisher"))
	must(t, hq.checkUpload("local", "shop/web", http.StatusForbidden))
	hq.waitDoctorCheck("push passwords", "ok", "no role allows pushes for local, payroll")

	until(t, "the province has the table", func() bool { return province.agent.Node.Catalog().Access().GetLimitPasswords() })
	must(t, province.checkUpload("payroll", "shop/web", http.StatusAccepted))

	// The limit outlasts a file without the key, the command for one kind, and the deletion of all roles.
	hq.applyFile(shopRoles(", allowSelfApproval: true"))
	must(t, hq.checkUpload("ci", "pay/api", http.StatusForbidden))
	for _, req := range []*adminv1.SetAccessRequest{{}, {Access: applyRequest(t, shopRoles("")).GetAccess()}} {
		_, err := hq.admin.SetAccess(t.Context(), req)
		must(t, err)
	}
	must(t, hq.checkUpload("ci", "pay/api", http.StatusForbidden))

	must(t, checkContains(hq.applyFile(shopRoles(", limitPasswords: false")), "roles no longer limit the passwords"))
	must(t, hq.checkUpload("ci", "pay/api", http.StatusAccepted))
}

// A member that starts without a leader does not know the current roles. Only a tree without the limit accepts
// pushes then.
func TestLimitPasswords_WithoutRoles(t *testing.T) {
	for more, want := range map[string]int{"": http.StatusAccepted, ", limitPasswords: true": http.StatusServiceUnavailable} {
		subtestInWorld(t, http.StatusText(want), func(t *testing.T) {
			a, b, c := threeMembers(t, spec{keys: withPasswords(t, "ci")})
			a.applyFile(shopRoles(more))
			time.Sleep(time.Second)
			for _, member := range []*site{a, b, c} {
				member.stop()
			}

			a.start()
			eventually(t, "the registry answers", func() error { return a.checkUpload("ci", "shop/web", want) })
			b.start()
			eventually(t, "the roles apply again", func() error { return a.checkUpload("ci", "shop/web", http.StatusAccepted) })
		})
	}
}

// A restore keeps the choice of the backup, and takes back a limit that was set after the backup.
func TestLimitPasswords_Restore(t *testing.T) {
	const limit = ", limitPasswords: true"
	for _, tt := range []struct {
		name, inBackup, later, atNewMachine string
		want                                int
	}{
		{"in the backup", limit, "", "", http.StatusForbidden},
		{"after the backup", "", limit, "", http.StatusForbidden},
		{"only at the new machine", "", "", limit, http.StatusAccepted},
	} {
		subtestInWorld(t, tt.name, func(t *testing.T) {
			sites := start(t, withKeys(t, spec{name: "hq-a", group: "hq", keys: withPasswords(t, "ci")},
				spec{name: "gd-a", group: "hq/gd"})...)
			hq := sites["hq-a"]
			var err error
			hq.registry, err = hq.agent.Embedded.Client(registry.Config{})
			must(t, err)
			hq.applyFile(shopRoles(tt.inBackup))
			hq.waitDeliveredEverywhere("shop/web:1", hq.push("shop/web:1", image(1<<10, 1)))
			saved := hq.saveCatalog()
			hq.applyFile(shopRoles(tt.later))
			time.Sleep(time.Minute)

			first := filepath.Join(t.TempDir(), "access.yaml")
			must(t, os.WriteFile(first, []byte(shopRoles(tt.atNewMachine)), 0o600))
			hq.destroy()
			hq.settings += "access: {initial: " + first + "}\n"
			hq.startEmpty()
			hq.restoreCatalog(saved)
			time.Sleep(time.Minute)
			must(t, hq.checkUpload("ci", "pay/api", tt.want))
		})
	}
}
