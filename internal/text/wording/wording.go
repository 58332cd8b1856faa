// Package wording describes errors in the words of an operator, by their types.
package wording

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"syscall"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/transport/callerr"
)

// The texts for failed connections.
const (
	noAnswer      = "no answer in time"
	cut           = "the connection was cut"
	givenUp       = "given up"
	otherProtocol = "the server is not a fanout agent"
	noTLS         = "the server does not speak TLS"
	untrusted     = "the server's certificate is not trusted: "
	terminated    = "a proxy on the way probably terminates TLS: "
	refusesUs     = "the server rejected the client certificate"
	refusesTLS    = "the server rejected the TLS handshake: "
)

// Of returns the text of an error for operators: errors of net, crypto/tls, net/http, context and gRPC are
// described in plain words, by their types, and joined errors on one line. All other text stays. The log
// keeps the full error.
//
// Calls of a connection with callerr.Options are described by the cause of their failure.
func Of(err error) string {
	if err == nil {
		return ""
	}
	return once(strings.ReplaceAll(describe(err), "\n", "; "))
}

// describe replaces the texts of known errors within the text of err.
func describe(err error) string {
	if text, ok := known(err); ok {
		return text
	}
	text := err.Error()
	from := 0
	for _, inner := range wrapped(err) {
		old := inner.Error()
		i := strings.Index(text[from:], old)
		if i < 0 || old == "" {
			continue
		}
		i += from
		plain := describe(inner)
		text = text[:i] + plain + text[i+len(old):]
		from = i + len(plain)
	}
	return text
}

func wrapped(err error) []error {
	switch e := err.(type) { // not errors.As: describe walks the chain itself
	case interface{ Unwrap() []error }:
		return e.Unwrap()
	case interface{ Unwrap() error }:
		if inner := e.Unwrap(); inner != nil {
			return []error{inner}
		}
	}
	return nil
}

// known describes an error of a known type. It ignores what the error wraps, unless the type is only a
// wrapper.
func known(err error) (string, bool) {
	switch err {
	case context.Canceled:
		return givenUp, true
	case callerr.ErrProtocol:
		return otherProtocol, true
	case callerr.ErrSilent:
		return noAnswer, true
	case http.ErrSchemeMismatch:
		return noTLS, true
	case callerr.ErrClosed, callerr.ErrLost, io.EOF, io.ErrUnexpectedEOF, net.ErrClosed, syscall.ECONNRESET,
		syscall.EPIPE:
		return cut, true
	}
	switch e := err.(type) {
	case *callerr.Error:
		return ofCall(e), true
	case *callerr.HandshakeError:
		if callerr.Terminated(e) {
			return terminated + describe(e.Err), true
		}
		return describe(e.Err), true
	case interface{ GRPCStatus() *status.Status }:
		return ofStatus(e.GRPCStatus()), true
	case *url.Error:
		inner := e.Err
		if remote := new(net.OpError); errors.As(inner, &remote) && remote.Op == "remote error" {
			inner = remote // net/http puts the name of a function before it
		}
		return e.URL + ": " + describe(inner), true
	case *net.OpError:
		return ofConnection(e), true
	case *net.DNSError:
		return ofName(e), true
	case *os.SyscallError:
		return describe(e.Err), true
	}
	if text, ok := ofCertificate(err); ok {
		return text, true
	}
	if e, ok := err.(net.Error); ok && e.Timeout() {
		return noAnswer, true
	}
	return "", false
}

// ofCall describes why a call failed.
func ofCall(e *callerr.Error) string {
	if cause := e.Cause(); cause != nil {
		return describe(cause)
	}
	st := e.GRPCStatus()
	if !e.Answered() {
		switch st.Code() {
		case codes.DeadlineExceeded:
			return noAnswer
		case codes.Canceled:
			return givenUp
		}
	}
	return ofStatus(st)
}

// ofStatus returns the message of a status. A gRPC server sends the errors of contexts as they are.
func ofStatus(st *status.Status) string {
	for _, err := range []error{context.Canceled, context.DeadlineExceeded} {
		if st.Message() == err.Error() {
			return describe(err)
		}
	}
	return st.Message()
}

// ofConnection describes an error of a connection, with the address if there never was one.
func ofConnection(e *net.OpError) string {
	if e.Op == "remote error" {
		if callerr.CertificateRefused(e) {
			return refusesUs
		}
		return refusesTLS + strings.TrimPrefix(e.Err.Error(), "tls: ")
	}
	text := describe(e.Err)
	if e.Op == "dial" && e.Addr != nil {
		return e.Addr.String() + ": " + text
	}
	return text
}

// ofName describes why a name has no address. If its server does not answer, Go's text has the addresses and ports of
// the request, which is another each time.
func ofName(e *net.DNSError) string {
	if e.Server != "" && (e.IsTimeout || strings.Contains(e.Err, "->"+e.Server)) {
		return "name " + e.Name + ": the DNS server " + e.Server + " does not answer"
	}
	return "name " + e.Name + ": " + e.Err
}

// ofCertificate describes why TLS failed on this side.
func ofCertificate(err error) (string, bool) {
	switch e := err.(type) {
	case tls.RecordHeaderError:
		return noTLS, true
	case *tls.CertificateVerificationError:
		return untrusted + describe(e.Err), true
	case x509.UnknownAuthorityError:
		return "certificate signed by unknown authority", true // without the hint about a candidate
	case x509.HostnameError, x509.CertificateInvalidError:
		return strings.TrimPrefix(err.Error(), "x509: "), true
	}
	return "", false
}

// once removes repetitions: each layer of a call adds the address or the kind of the error again, and some
// calls are made twice.
func once(text string) string {
	const again = "; "
	for i := range text {
		if more, ok := strings.CutPrefix(text[i:], again); ok &&
			(text[:i] == more || strings.HasSuffix(text[:i], " "+more)) {
			text = text[:i]
			break
		}
	}
	parts := strings.Split(text, again)
	for i, p := range parts {
		parts[i] = strings.Join(slices.Compact(strings.Split(p, ": ")), ": ")
	}
	return strings.Join(slices.Compact(parts), again)
}
