package agent

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/crypto/bcrypt"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/identity"
)

// A city has lost its roles and revocations, and its parent is away. Later its certificate has ended, too.
func TestDamage_LoginsStillApply(t *testing.T) { inWorld(t, testDamageLoginsStillApply) }

func testDamageLoginsStillApply(t *testing.T) {
	dir := t.TempDir()
	must(t, identity.InitCA(dir+"/ca", "example.com"))
	issue := func(id identity.ID, life time.Duration) identity.Files {
		out := filepath.Join(dir, id.Site+id.User)
		must(t, identity.Issue(dir+"/ca", id, identity.IssueOptions{OutDir: out, TTL: life}))
		return identity.Files{Cert: out + "/tls.crt", Key: out + "/tls.key", CA: out + "/ca.crt"}
	}
	secured := func(name, group, keys string) spec {
		f := issue(identity.ID{Group: group, Site: name}, 10*time.Minute)
		return spec{name: name, group: group, keys: keys, supervised: true,
			extra: fmt.Sprintf("tls: {cert: %s, key: %s, ca: %s, trustDomain: example.com}\n", f.Cert, f.Key, f.CA)}
	}
	user := func(name string) *tls.Config {
		id, err := identity.Load(issue(identity.ID{User: name}, time.Hour), nil)
		must(t, err)
		return &tls.Config{InsecureSkipVerify: true, Certificates: []tls.Certificate{id.Certificate()}}
	}
	hash, err := bcrypt.GenerateFromPassword([]byte("unused"), bcrypt.MinCost)
	must(t, errors.Join(err, os.WriteFile(dir+"/users", append([]byte("ci:"), hash...), 0o600)))
	valid, revoked := user("valid"), user("revoked")
	sites := start(t, secured("hq-a", "hq", ""), secured("c", "hq/c", ", auth: {htpasswd: "+dir+"/users}"))
	hq, city := sites["hq-a"], sites["c"]
	hq.waitDeliveredEverywhere("app/web:1", hq.push("app/web:1", image(1<<10, 1)))
	_, err = hq.admin.Revoke(t.Context(), &adminv1.RevokeRequest{User: "revoked"})
	must(t, err)

	pull := func(conf *tls.Config) int {
		client := httpClient(t)
		client.Transport.(*http.Transport).TLSClientConfig = conf.Clone()
		resp, err := client.Get("https://" + city.addr(5000) + "/v2/app/web/tags/list")
		must(t, err)
		must(t, resp.Body.Close())
		return resp.StatusCode
	}
	onlyValidPulls := func() bool { return pull(valid) == http.StatusOK && pull(revoked) == http.StatusUnauthorized }
	until(t, "the city knows the revocation", onlyValidPulls)
	tick(t)
	city.kill()
	city.damageFile("raft/raft.db", "empty")
	hq.linkTo(city).Cut()
	city.start()
	members := func(conf *tls.Config) error {
		_, err := adminv1.NewAdminServiceClient(dialGRPC(t, city.addr(7401), conf)).Members(t.Context(), &adminv1.MembersRequest{})
		return err
	}
	city.member(leadsGroup) // the socket answers
	must(t, checkContains(fmt.Sprint(members(revoked)), "has not received the roles"))
	if !onlyValidPulls() {
		t.Error("the registry does not go by the last known roles")
	}
	hq.linkTo(city).Heal()
	eventually(t, "users are accepted again", func() error { return members(valid) })

	hq.stop()
	time.Sleep(10 * time.Minute)
	city.stop()
	city.start()
	city.waitNotReady("certificate")
	if must(t, checkContains(city.log.String(), "the certificate is not valid")); !onlyValidPulls() {
		t.Error("the registry does not serve with a certificate that has ended")
	}
}
