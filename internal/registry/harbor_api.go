package registry

import "net/http"

// HarborAPI returns a transport for requests to Harbor's own API, with the credentials of this client. While
// Harbor refuses these credentials, the transport does not send them.
func (c *Client) HarborAPI() http.RoundTripper { return harborTransport{c} }

// harborTransport is the transport that HarborAPI returns. It asks Config.MayWrite before a request that
// changes something, and sends every request to the client's registry.
type harborTransport struct{ client *Client }

func (t harborTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	// The transport does not know what the request is for. So MayWrite gets an empty repository, and a refusal
	// always names OpCreateProject.
	done, err := t.client.beginWrite(req.Context(), call{op: OpCreateProject, method: req.Method})
	if err != nil {
		return nil, err
	}
	defer done()

	rt, err := t.client.auth.basicTransport()
	if err != nil {
		return nil, err
	}

	// Only the configured host may get the credentials, whatever host the request names.
	req = req.Clone(req.Context())
	req.URL.Scheme = t.client.baseURL.Scheme
	req.URL.Host = t.client.baseURL.Host
	req.Host = ""
	return rt.RoundTrip(req)
}
