package identity

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"sync"
	"syscall"
	"time"

	"google.golang.org/grpc/credentials"
)

// TLS verifies a certificate only in the handshake, but a connection can stay open for much longer. So a
// Source keeps track of the connections that are passed to Watch, or that use the gRPC credentials from
// Watched. Refuse sets the function that rejects revoked certificates, and Recheck applies it to the open
// connections.

// connSet contains the watched connections of a Source. Each is closed when its peer's certificate is no
// longer accepted, for example because it was revoked.
type connSet struct {
	mu    sync.Mutex
	conns map[*watchedConn]struct{}
	// refuse is the function that was set with Source.Refuse. It may be nil.
	refuse func(ID, *x509.Certificate) error
}

// Refuse sets a function that rejects certificates which are otherwise valid, such as revoked ones. The
// function is called in each handshake, and by Recheck. It returns an error to reject the certificate.
func (s *Source) Refuse(refuse func(ID, *x509.Certificate) error) {
	s.watchedConns.mu.Lock()
	defer s.watchedConns.mu.Unlock()
	s.watchedConns.refuse = refuse
}

// checkRefused returns an error if the function that was set with Refuse rejects the peer's certificate.
func (s *Source) checkRefused(cs tls.ConnectionState) error {
	s.watchedConns.mu.Lock()
	refuse := s.watchedConns.refuse
	s.watchedConns.mu.Unlock()
	if refuse == nil {
		return nil
	}

	leaf := cs.PeerCertificates[0]
	id, _, err := CertID(leaf)
	if err != nil {
		return fmt.Errorf("verifying peer %s: %w", id, err)
	}
	if err := refuse(id, leaf); err != nil {
		return fmt.Errorf("verifying peer %s: %w", id, err)
	}
	return nil
}

// watchedConn is a TLS connection that is registered in the connSet of its Source until it is closed.
type watchedConn struct {
	net.Conn
	source *Source
	raw    net.Conn // the connection below TLS
	state  tls.ConnectionState
	allow  func(ID) error // checks the peer's ID; it may be nil

	// expiryTimer aborts the connection when the peer's certificate expires. Without Files.Renews it is nil,
	// and the connection may outlive the certificate.
	expiryTimer *time.Timer
}

// Close implements net.Conn.
func (w *watchedConn) Close() error {
	set := w.source.watchedConns
	set.mu.Lock()
	delete(set.conns, w)
	set.mu.Unlock()

	if w.expiryTimer != nil {
		w.expiryTimer.Stop()
	}
	return w.Conn.Close()
}

// abort ends the connection without waiting for the peer. The code that uses the connection then gets an
// error, and calls Close.
func (w *watchedConn) abort() { _ = w.raw.Close() }

// abortIfRejected aborts the connection if the peer's certificate is no longer accepted.
func (w *watchedConn) abortIfRejected() {
	if err := w.recheck(); err != nil {
		w.source.logger.Info("a connection was closed", "reason", err)
		w.abort()
	}
}

// recheck returns an error if the peer's certificate is no longer accepted.
func (w *watchedConn) recheck() error {
	if err := w.source.checkRefused(w.state); err != nil {
		return err
	}

	// Only a site that renews its own certificate expects its peers to renew theirs. So only such a site repeats
	// the full verification, which includes the expiry.
	if !w.source.files.Renews {
		return nil
	}
	err := w.source.verify(w.state, w.allow)

	// The timer measures elapsed time, so set it again in case the wall clock has jumped.
	notAfter := w.state.PeerCertificates[0].NotAfter
	w.expiryTimer.Reset(w.source.files.Env.Until(notAfter))
	return err
}

// Watch wraps the TLS connection conn, so that it ends when the peer's certificate is no longer accepted. raw
// is the connection below TLS, and state is the result of the handshake. For a client, allow is the function
// that was passed to ClientTLS.
func (s *Source) Watch(conn, raw net.Conn, state tls.ConnectionState, allow func(ID) error) net.Conn {
	w := &watchedConn{Conn: conn, source: s, raw: raw, state: state, allow: allow}
	if s.files.Renews {
		w.expiryTimer = time.AfterFunc(s.files.Env.Until(state.PeerCertificates[0].NotAfter), w.abort)
	}

	s.watchedConns.mu.Lock()
	if s.watchedConns.conns == nil {
		s.watchedConns.conns = map[*watchedConn]struct{}{}
	}
	s.watchedConns.conns[w] = struct{}{}
	s.watchedConns.mu.Unlock()

	// The certificate may have been revoked since the handshake.
	w.abortIfRejected()

	// Keep the SyscallConn method of conn available to the caller.
	if sys, ok := conn.(syscall.Conn); ok {
		return struct {
			*watchedConn
			syscall.Conn
		}{w, sys}
	}
	return w
}

// Recheck closes all watched connections whose peers are no longer accepted.
func (s *Source) Recheck() {
	s.watchedConns.mu.Lock()
	all := make([]*watchedConn, 0, len(s.watchedConns.conns))
	for w := range s.watchedConns.conns {
		all = append(all, w)
	}
	s.watchedConns.mu.Unlock()

	for _, w := range all {
		w.abortIfRejected()
	}
}

// Watched wraps gRPC credentials, so that Watch applies to each of their connections. c must use a TLS
// configuration of this Source, with the same allow function.
func (s *Source) Watched(c credentials.TransportCredentials, allow func(ID) error) credentials.TransportCredentials {
	return &watchedCredentials{c, s, allow}
}

// watchedCredentials are the credentials that Source.Watched returns.
type watchedCredentials struct {
	credentials.TransportCredentials
	source *Source
	allow  func(ID) error
}

// watch applies Source.Watch to a connection whose peer has presented a certificate. It returns other
// connections unchanged.
func (c *watchedCredentials) watch(conn, raw net.Conn, info credentials.AuthInfo) net.Conn {
	if t, ok := info.(credentials.TLSInfo); ok && len(t.State.PeerCertificates) > 0 {
		return c.source.Watch(conn, raw, t.State, c.allow)
	}
	return conn
}

// ServerHandshake implements credentials.TransportCredentials.
func (c *watchedCredentials) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := c.TransportCredentials.ServerHandshake(raw)
	if err != nil {
		return nil, nil, err
	}
	return c.watch(conn, raw, info), info, nil
}

// ClientHandshake implements credentials.TransportCredentials.
func (c *watchedCredentials) ClientHandshake(
	ctx context.Context, authority string, raw net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := c.TransportCredentials.ClientHandshake(ctx, authority, raw)
	if err != nil {
		return nil, nil, err
	}
	return c.watch(conn, raw, info), info, nil
}

// Clone implements credentials.TransportCredentials.
func (c *watchedCredentials) Clone() credentials.TransportCredentials {
	return &watchedCredentials{c.TransportCredentials.Clone(), c.source, c.allow}
}
