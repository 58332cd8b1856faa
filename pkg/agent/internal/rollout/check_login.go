package rollout

import (
	"errors"
	"net/http"
	"time"

	"github.com/fanout-io/fanout/internal/auth/origin"
	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/files/textfile"
	"github.com/fanout-io/fanout/pkg/config"
)

// checkDialTimeout limits the time to connect to the address of a check.
const checkDialTimeout = 30 * time.Second

// newCheckTransport returns an HTTP transport for checks. It keeps no connections open, since the requests are
// minutes apart.
func newCheckTransport(e *env.Env) *http.Transport {
	t := e.Transport()
	t.DialContext = e.DialWithin(checkDialTimeout)
	t.DisableKeepAlives = true
	return t
}

// loginFor returns the configured login for the address of a request, or nil if there is none.
func loginFor(list []config.CheckLogin, req *http.Request) *config.CheckLogin {
	for i := range list {
		if origin.Allows([]string{list[i].URL}, req.URL) {
			return &list[i]
		}
	}
	return nil
}

// roundTripWithLogin sends a request with the credentials and the CA of a login. It reads their files each
// time, since secrets and CA certificates are renewed.
func roundTripWithLogin(e *env.Env, login *config.CheckLogin, req *http.Request) (*http.Response, error) {
	transport := newCheckTransport(e)
	if login.CAFile != "" {
		pool, err := files.ReadCertPool(login.CAFile)
		if err != nil {
			return nil, checkError("rollouts.logins: " + err.Error())
		}
		transport.TLSClientConfig.RootCAs = pool
	}

	// Another server has chosen the address of a redirected request, so that request gets no credentials.
	if isRedirected := req.Response != nil; isRedirected {
		return transport.RoundTrip(req)
	}

	secretFile := login.TokenFile + login.PasswordFile // At most one of the two is set.
	if secretFile == "" {
		return transport.RoundTrip(req) // The login has no credentials.
	}
	secret, err := readSecret(secretFile)
	if err != nil {
		return nil, checkError("rollouts.logins: " + err.Error())
	}

	req = req.Clone(req.Context())
	if login.TokenFile != "" {
		req.Header.Set("Authorization", "Bearer "+secret)
	} else {
		req.SetBasicAuth(login.Username, secret)
	}
	return transport.RoundTrip(req)
}

// readSecret returns the token or the password in a file.
func readSecret(file string) (string, error) {
	data, err := files.ReadFile(file)
	if err != nil {
		return "", err
	}
	secret := textfile.Value(data)
	if secret == "" {
		// The file can be empty while it is being replaced.
		return "", errors.New(file + " is empty")
	}
	return secret, nil
}
