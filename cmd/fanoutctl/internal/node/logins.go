package node

import (
	"context"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/mirror"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/files/textfile"
	"github.com/fanout-io/fanout/internal/probe"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/view"
)

// login is an account with its password. The zero value means that there is no login.
//
// A check knows two logins. The given login comes from the command line, and stands for the pull secret of a
// pod. The node's own login is in the runtime's files, and is used for pulls that have no such secret.
type login struct{ user, password string }

func (l login) isNone() bool { return l.user == "" }

// givenLogin returns the login from the command line. The test pulls use it in place of a pod's pull secret.
func (c *checker) givenLogin() login { return login{c.User, c.Password} }

// ownLogin returns the node's own login, which "fanoutctl mirror" has set up. It returns the zero login if the
// node has none, or if its secret can't be read.
func (c *checker) ownLogin() login {
	secret, err := files.ReadFile(filepath.Join(c.root, mirror.SecretFile))
	if c.setup.Account == "" || err != nil {
		return login{}
	}
	return login{c.setup.Account, textfile.Value(secret)}
}

// isRefusal reports whether err means that a registry has rejected the login, or has denied access.
func isRefusal(err error) bool {
	return errors.Is(err, registry.ErrUnauthorized) || errors.Is(err, registry.ErrDenied)
}

// checkAllLogins checks the login from the command line and the node's own login at the usable registries. It
// returns false if a registry refuses either login, or if the runtime's files lack the secret from
// mirror.SecretFile.
func (c *checker) checkAllLogins(ctx context.Context, usable []mirror.Registry) (passed bool) {
	const fixOwnLogin = "write the account's current secret into " + mirror.SecretFile + ", and run the node's script again; " +
		"a Harbor also needs 'fanoutctl harbor setup --pull-account'"

	givenWorks := c.checkLogin(ctx, usable, c.givenLogin(), "correct --username or --password-file")
	ownWorks := c.checkLogin(ctx, usable, c.ownLogin(), fixOwnLogin)

	if !ownWorks {
		return false
	}

	// The runtime does not read the secret's file, but a copy of the secret in its own files. That may be outdated.
	if !c.filesHaveLogin(c.ownLogin()) {
		c.report("login "+c.setup.Account, view.CheckFail, &problem{
			cause:  "password",
			fix:    setUpAgainHint,
			detail: "the runtime's files do not have the secret from " + mirror.SecretFile,
		})
		return false
	}
	return givenWorks
}

// filesHaveLogin reports whether one of the runtime's files contains the given login. It returns true for the
// zero login, which needs no file.
func (c *checker) filesHaveLogin(account login) bool {
	if account.isNone() {
		return true
	}

	encoded := base64.StdEncoding.EncodeToString([]byte(account.user + ":" + account.password))
	return slices.ContainsFunc(c.setup.Files, func(file string) bool {
		content, _ := files.ReadFile(filepath.Join(c.root, file)) // a file that can't be read counts as empty
		return strings.Contains(string(content), encoded)
	})
}

// openRegistryRefuses reports whether a registry that allows anonymous requests refuses the given login. A
// registry client would not notice that, because it sends a login only when the registry asks for one. So this
// function sends the login unasked. It returns false if the registry can't be reached, or always needs a login.
func (c *checker) openRegistryRefuses(ctx context.Context, r mirror.Registry, account login) bool {
	anonymousResp, err := ping(ctx, r.URL)
	if err != nil || anonymousResp.StatusCode != http.StatusOK {
		return false
	}

	// Repeat the same request with the login, and with the header that marks the login of a node.
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	req := anonymousResp.Request.Clone(ctx)
	req.SetBasicAuth(account.user, account.password)
	req.Header.Set(probe.NodeLoginHeader, "1")

	// Unlike ping, this request has a secret, so it verifies the registry's certificate.
	roots, _ := c.caPool(r) // the registry is usable, so its CAs can be read
	transport := &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{RootCAs: roots}}
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return false
	}
	defer resp.Body.Close()
	return resp.StatusCode == http.StatusUnauthorized || resp.StatusCode == http.StatusForbidden
}

// checkLogin tries a login at each usable registry. If one refuses the login, checkLogin records a
// failure with the advice fix, and returns false. Other errors, such as a timeout, are ignored. The zero login
// is always accepted.
func (c *checker) checkLogin(ctx context.Context, usable []mirror.Registry, account login, fix string) (passed bool) {
	if account.isNone() {
		return true
	}

	for _, r := range usable {
		err := c.withRegistryClient(ctx, r, account, func(ctx context.Context, client *registry.Client) error {
			return client.Ping(ctx)
		})
		if isRefusal(err) || c.openRegistryRefuses(ctx, r, account) {
			c.report("login "+account.user, view.CheckFail, &problem{
				cause:  "password",
				detail: r.URL + " refuses this login",
				fix:    fix,
			})
			return false
		}
	}
	return true
}

// giveLoginHint is the end of the advice for an image that the node may not pull by itself.
const giveLoginHint = "give the node a login for it with 'fanoutctl mirror --pull-account'"

// checkPullsWithoutPodSecret checks the pulls that the node must make without the secret of a pod: the images
// of foreign registries such as docker.io, and the pause image. hasProbe is true if the site serves the probe,
// the test image of embedded registries.
func (c *checker) checkPullsWithoutPodSecret(ctx context.Context, r mirror.Registry, hasProbe bool) {
	for _, name := range c.setup.Foreign {
		if err := c.tryForeignPull(ctx, r, name, hasProbe); err != nil {
			c.report("login "+name, view.CheckFail, &problem{
				cause:  "node-login",
				err:    err,
				detail: fmt.Sprintf("the node may not pull the images of %s without the secret of a pod", name),
				fix:    "check that the site has their project, and " + giveLoginHint,
			})
		}
	}
	c.checkPauseImage(ctx)
}

// checkPauseImage checks that the runtime can pull the pause image, which each pod of Kubernetes needs.
func (c *checker) checkPauseImage(ctx context.Context) {
	pause := c.runtime.pauseImage(ctx)
	host, _, _ := strings.Cut(pause, "/")
	if !slices.Contains(slices.Concat(c.setup.Names, c.setup.Foreign), host) {
		return // the pause image does not come from the site
	}

	// The image is not removed afterwards, since all pods need it.
	if err := c.pull(ctx, pause, login{} /* no pod secret */); err != nil {
		c.report("pause image", view.CheckFail, &problem{
			cause:  "pause-image",
			err:    err,
			detail: "the runtime does not get " + pause + ", so no pod starts on a new node",
			fix:    "copy the image to headquarters, and if its project is private, " + giveLoginHint,
		})
		return
	}
	c.pass("pause image", pause+" can be pulled")
}

// tryForeignPull returns an error unless the node may pull images of a foreign registry without the secret of a
// pod. name is the host of that registry, such as docker.io. The test asks for a "guarded" tag of the probe. Such
// a tag needs the same login as the project with the foreign images.
func (c *checker) tryForeignPull(ctx context.Context, r mirror.Registry, name string, hasProbe bool) error {
	tag := probe.NewGuardedTag(c.setup.Group)
	if hasProbe {
		return c.pullAndRemove(ctx, name+"/"+probe.Repository+":"+tag, login{} /* no pod secret */)
	}

	// Without the probe, the runtime has nothing to pull in that project, so the registry is asked directly.
	// The tag does not exist there, so only a refusal counts as an error.
	repository := r.Foreign[name]
	if repository == "" {
		return nil // the node's files are from an older version, which recorded no repository for this test
	}
	if err := c.resolveTag(ctx, r, c.ownLogin(), repository, tag); isRefusal(err) {
		return err
	}
	return nil
}
