// Package ui serves the web page on this machine, with the rights of the user of fanoutctl.
//
// Anybody who can use this server acts as that user, so it admits only one browser. The printed address has a
// secret in its fragment, which can be used only once. The page exchanges that secret for a key, and then
// sends the key with each request to the API.
//
// The key is not a cookie, because a browser sends the cookies of 127.0.0.1 to all its ports, and so to every
// other local server. The page keeps the key in localStorage, which is separate for each port. A browser never
// adds the key to a request by itself, so other web sites can't forge requests.
package ui

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"io"
	"net"
	"net/http"
	"net/url"
	"sync/atomic"
	"time"

	"github.com/fanout-io/fanout/pkg/web"
)

// keyHeader is the HTTP header that carries the secret in POST /login, and the key in requests to the API.
const keyHeader = "Fanout-Key"

// Server serves the page to one browser. It is safe for concurrent use.
type Server struct {
	page *web.Server
	user *web.Reader

	secret     string      // part of the printed address
	key        string      // authenticates requests to the API
	secretUsed atomic.Bool // the secret was exchanged for the key
}

// New returns a server whose page acts as the given user.
func New(user *web.Reader) (s *Server, err error) {
	s = &Server{user: user, secret: rand.Text(), key: rand.Text()}
	s.page, err = web.New(web.Config{Fabric: user.Fabric, Readers: s, KeyLogin: true})
	return s, err
}

// URL returns the address that admits the first browser that opens it.
func (s *Server) URL(at net.Addr) string { return "http://" + at.String() + "/#login=" + s.secret }

// Serve serves the page until ctx ends.
func (s *Server) Serve(ctx context.Context, listener net.Listener) error {
	ctx, cancel := context.WithCancel(ctx)
	server := &http.Server{Handler: s, ReadHeaderTimeout: 10 * time.Second}
	serveErr := make(chan error, 1)
	go func() {
		defer cancel() // if the server fails, this ends s.page.Run
		serveErr <- server.Serve(listener)
	}()

	_ = s.page.Run(ctx) // blocks until ctx ends, and returns no error
	_ = server.Close()
	if err := <-serveErr; err != http.ErrServerClosed {
		return err
	}
	return nil
}

// ServeHTTP implements http.Handler.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	host := (&url.URL{Host: r.Host}).Hostname()
	switch {
	case host != "127.0.0.1" && host != "localhost":
		// A web site can point its own DNS name at this machine, so other names are refused.
		http.Error(w, "open the address that fanoutctl ui printed", http.StatusMisdirectedRequest)
	case isCrossOrigin(r) && r.URL.Path != "/":
		// Only the start page is exempt: it contains no data, and a link on another site may lead to it.
		http.Error(w, "this request comes from another web site", http.StatusForbidden)
	case r.Method == http.MethodPost && r.URL.Path == "/login":
		s.serveLogin(w, r)
	default:
		s.page.ServeHTTP(w, r)
	}
}

// serveLogin exchanges the secret for the key.
func (s *Server) serveLogin(w http.ResponseWriter, r *http.Request) {
	if !s.redeemSecret(r.Header.Get(keyHeader)) {
		http.Error(w, "this address was used already; run fanoutctl ui again", http.StatusForbidden)
		return
	}
	w.Header().Set("Cache-Control", "no-store")
	_, _ = io.WriteString(w, s.key)
}

// redeemSecret reports whether secret is right and has not been used yet. If so, it marks the secret as used.
func (s *Server) redeemSecret(secret string) (redeemed bool) {
	return constantTimeEqual(secret, s.secret) && s.secretUsed.CompareAndSwap(false, true)
}

// Reader implements web.Readers, which finds the user of a request. It returns the user if the request has the
// key, and otherwise nil.
func (s *Server) Reader(r *http.Request) *web.Reader {
	key := r.Header.Get(keyHeader)
	if r.URL.Path == "/api/v1/watch" { // an EventSource can't set headers
		key = r.URL.Query().Get("key")
	}
	if !constantTimeEqual(key, s.key) {
		return nil
	}
	return s.user
}

// isCrossOrigin reports whether a page of another origin has sent a request. Another port of this machine
// counts as another origin.
func isCrossOrigin(r *http.Request) bool {
	if site := r.Header.Get("Sec-Fetch-Site"); site != "" {
		return site != "same-origin" && site != "none" // "none" means that the user has opened the address
	}
	origin := r.Header.Get("Origin")
	return origin != "" && origin != "http://"+r.Host
}

func constantTimeEqual(a, b string) bool {
	return subtle.ConstantTimeCompare([]byte(a), []byte(b)) == 1
}
