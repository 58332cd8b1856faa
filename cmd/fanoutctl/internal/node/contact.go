package node

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"sync"
	"time"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/mirror"
	"github.com/fanout-io/fanout/internal/clock"
	"github.com/fanout-io/fanout/internal/files"
)

// contactResult is the result of a direct request to a registry.
type contactResult struct {
	// usable is true if the runtime should be able to pull from the registry.
	usable bool
	// problem is nil if nothing is wrong. A usable registry may still have a problem that will matter later.
	problem *problem
}

// contactAll contacts all registries of the node's group in parallel. The results have the order of
// c.setup.Registries.
func (c *checker) contactAll(ctx context.Context) []contactResult {
	contacts := make([]contactResult, len(c.setup.Registries))
	var all sync.WaitGroup
	for i, r := range c.setup.Registries {
		all.Go(func() { contacts[i] = c.contactRegistry(ctx, r) })
	}
	all.Wait()
	return contacts
}

// contactRegistry connects to a registry as the runtime would. It checks that the registry answers, that the
// node trusts its certificate, and that their clocks agree.
func (c *checker) contactRegistry(ctx context.Context, reg mirror.Registry) contactResult {
	roots, err := c.caPool(reg)
	if err != nil {
		return contactResult{problem: &problem{
			cause:  "ca",
			detail: "the CA of " + reg.URL + " can't be read",
			fix:    setUpAgainHint,
			err:    err,
		}}
	}

	resp, err := ping(ctx, reg.URL)
	if err != nil {
		return contactResult{problem: unreachableProblem(reg, err)}
	}

	// The site's time helps to distinguish a wrong clock of the node from a bad certificate.
	now := c.now()
	siteNow, err := http.ParseTime(resp.Header.Get("Date"))
	if err != nil {
		siteNow = now // without the site's time, assume that the clocks agree
	}
	if resp.TLS != nil {
		host := resp.Request.URL.Hostname()
		if p := verifyChain(resp.TLS.PeerCertificates, host, roots, now, siteNow); p != nil {
			return contactResult{problem: p}
		}
	}

	// Other errors, such as 401, come from a working registry that wants a login.
	if resp.StatusCode >= http.StatusInternalServerError || resp.StatusCode == http.StatusNotFound {
		return contactResult{problem: &problem{
			cause:  "no-answer",
			fix:    "run: fanoutctl doctor " + reg.Site,
			detail: fmt.Sprintf("%s/v2/ answers with the status %d", reg.URL, resp.StatusCode),
		}}
	}
	if now.Sub(siteNow).Abs() > clock.Tolerance {
		return contactResult{
			usable:  true,
			problem: clockProblem(now, siteNow, "so it may refuse a later certificate of the site"),
		}
	}
	return contactResult{usable: true}
}

// caPool returns the CAs of the operating system, together with the CAs that the node's files have for a
// registry. If the system's CAs can't be loaded, the pool has only those from the files.
func (c *checker) caPool(r mirror.Registry) (*x509.CertPool, error) {
	roots, err := x509.SystemCertPool()
	if err != nil {
		roots = x509.NewCertPool()
	}
	if r.CA == "" {
		return roots, nil
	}

	data, err := files.ReadFile(filepath.Join(c.root, r.CA))
	if err != nil {
		return roots, err
	}
	if !roots.AppendCertsFromPEM(data) {
		return roots, fmt.Errorf("%s has no certificate", r.CA)
	}
	return roots, nil
}

// ping requests /v2/ from the registry at url, and returns the response with its body closed.
//
// It accepts any certificate, because the site's time in the response is needed to explain why a certificate
// is refused. That is safe: it sends nothing secret, and the caller verifies the certificate.
func ping(ctx context.Context, url string) (*http.Response, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url+"/v2/", nil)
	if err != nil {
		return nil, err
	}

	transport := &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return nil, err
	}
	return resp, resp.Body.Close()
}

// unreachableProblem explains the error of a request that got no response from a registry.
func unreachableProblem(r mirror.Registry, err error) *problem {
	var dnsErr *net.DNSError
	if errors.As(err, &dnsErr) {
		return &problem{
			cause:  "dns",
			detail: "this node can't resolve " + dnsErr.Name,
			err:    err,
			fix:    "add " + dnsErr.Name + " to /etc/hosts, or to a DNS server at the site",
		}
	}

	return &problem{
		cause:  "no-answer",
		detail: r.URL + " does not answer",
		err:    err,
		fix:    "start the registry of " + r.Site + ", or open its port for this node",
	}
}

// verifyChain verifies the certificate chain of a host at the node's time now. It returns nil if the node
// accepts the chain, and otherwise the reason. siteNow is the time of the site's clock.
func verifyChain(chain []*x509.Certificate, host string, roots *x509.CertPool, now, siteNow time.Time) *problem {
	verifyAt := func(t time.Time) error {
		opts := x509.VerifyOptions{DNSName: host, Roots: roots, Intermediates: x509.NewCertPool(), CurrentTime: t}
		for _, cert := range chain[1:] {
			opts.Intermediates.AddCert(cert)
		}
		_, err := chain[0].Verify(opts)
		return err
	}

	if verifyAt(now) == nil {
		return nil
	}

	// If the chain is valid at the site's time, only the difference between the clocks causes the refusal.
	err := verifyAt(siteNow)
	var invalid x509.CertificateInvalidError
	switch {
	case err == nil:
		return clockProblem(now, siteNow, "so it refuses the site's certificate")
	case errors.As(err, &x509.HostnameError{}):
		return &problem{
			cause:  "certificate",
			detail: "the site's certificate is not for " + host,
			err:    err,
			fix:    "give the site a certificate for that host, or set up the node with another --address",
		}
	case errors.As(err, &invalid) && invalid.Reason == x509.Expired:
		return &problem{
			cause:  "certificate",
			detail: "the certificate of " + host + " is not valid at this time",
			err:    err,
			fix:    "check the site's clock, and renew its certificate",
		}
	}
	return &problem{cause: "ca", detail: "this node does not trust the CA of " + host, fix: setUpAgainHint, err: err}
}

// clockProblem describes a difference between the node's clock and the site's. consequence is the end of the
// sentence.
func clockProblem(now, siteNow time.Time, consequence string) *problem {
	const layout = "2006-01-02 15:04Z"
	return &problem{
		cause: "clock",
		fix:   "set the clock that is wrong, and keep it right with NTP",
		detail: fmt.Sprintf("this node's clock shows %s and the site's %s, %s",
			now.UTC().Format(layout), siteNow.UTC().Format(layout), consequence),
	}
}
