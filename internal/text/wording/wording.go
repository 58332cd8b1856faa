// Package wording describes errors in plain words for operators. It recognizes errors by their types, and not
// by their texts.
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

// These are the texts for failed connections. A prefix is followed by the details of the error.
const (
	textNoAnswer            = "no answer in time"
	textConnectionCut       = "the connection was cut"
	textCanceled            = "given up"
	textOtherProtocol       = "the server is not a fanout agent"
	textNoTLS               = "the server does not speak TLS"
	prefixUntrusted         = "the server's certificate is not trusted: "
	prefixTLSTerminated     = "a proxy on the way probably terminates TLS: "
	textCertificateRejected = "the server rejected the client certificate"
	prefixHandshakeRejected = "the server rejected the TLS handshake: "
)

// Of returns the text of an error for operators, on one line. It returns "" if err is nil.
//
// Errors of net, crypto/tls, net/http, context and gRPC are replaced by plain words, also where another error wraps
// them. All other text is unchanged. The result omits technical details, so callers log the full error.
//
// For a failed call on a connection with callerr.Options, the result describes why the connection failed.
func Of(err error) string {
	if err == nil {
		return ""
	}
	return removeRepetitions(strings.ReplaceAll(describe(err), "\n", "; "))
}

// describe returns the text of err, in which the texts of all known errors are replaced by plain words.
func describe(err error) string {
	if text, ok := describeKnown(err); ok {
		return text
	}

	// The text of a wrapping error usually contains the texts of the errors that it wraps. Find them from left
	// to right, and replace each with its description.
	described := ""
	rest := err.Error()
	for _, inner := range wrappedErrors(err) {
		innerText := inner.Error()
		before, after, found := strings.Cut(rest, innerText)
		if found && innerText != "" {
			described += before + describe(inner)
			rest = after
		}
	}
	return described + rest
}

// wrappedErrors returns the errors that err wraps directly.
func wrappedErrors(err error) []error {
	// This does not use errors.As, because describe walks the chain of errors itself.
	switch e := err.(type) {
	case interface{ Unwrap() []error }:
		return e.Unwrap()
	case interface{ Unwrap() error }:
		if inner := e.Unwrap(); inner != nil {
			return []error{inner}
		}
	}
	return nil
}

// describeKnown describes err in plain words. It returns false unless err itself is a known error or has a
// known type. Searching the wrapped errors is left to describe.
func describeKnown(err error) (string, bool) {
	switch err {
	case context.Canceled:
		return textCanceled, true
	case callerr.ErrProtocol:
		return textOtherProtocol, true
	case callerr.ErrSilent:
		return textNoAnswer, true
	case http.ErrSchemeMismatch:
		return textNoTLS, true
	case callerr.ErrClosed, callerr.ErrLost, io.EOF, io.ErrUnexpectedEOF, net.ErrClosed, syscall.ECONNRESET,
		syscall.EPIPE:
		return textConnectionCut, true
	}

	switch e := err.(type) {
	case *callerr.Error:
		return describeCall(e), true
	case *callerr.HandshakeError:
		if callerr.IsTerminatedByProxy(e) {
			return prefixTLSTerminated + describe(e.Err), true
		}
		return describe(e.Err), true
	case interface{ GRPCStatus() *status.Status }:
		return describeStatus(e.GRPCStatus()), true
	case *url.Error:
		return describeRequest(e), true
	case *net.OpError:
		return describeConnection(e), true
	case *net.DNSError:
		return describeDNS(e), true
	case *os.SyscallError:
		return describe(e.Err), true
	}

	if text, ok := describeTLS(err); ok {
		return text, true
	}
	if e, ok := err.(net.Error); ok && e.Timeout() {
		return textNoAnswer, true
	}
	return "", false
}

// describeCall describes why a gRPC call failed.
func describeCall(e *callerr.Error) string {
	if cause := e.Cause(); cause != nil {
		return describe(cause)
	}

	// If the server has not answered, gRPC has made the status on this side. Replace gRPC's text for a timeout or
	// a cancellation.
	st := e.GRPCStatus()
	if !e.WasAnswered() {
		switch st.Code() {
		case codes.DeadlineExceeded:
			return textNoAnswer
		case codes.Canceled:
			return textCanceled
		}
	}
	return describeStatus(st)
}

// describeStatus returns the message of a status. If the server's handler has returned a context's error, the
// message is that error's text, and describeStatus replaces it with plain words.
func describeStatus(st *status.Status) string {
	for _, err := range []error{context.Canceled, context.DeadlineExceeded} {
		if st.Message() == err.Error() {
			return describe(err)
		}
	}
	return st.Message()
}

// describeRequest describes why an HTTP request failed.
func describeRequest(e *url.Error) string {
	// net/http puts the name of a Go function before a TLS alert of the server. Describe only the alert.
	var opErr *net.OpError
	if errors.As(e.Err, &opErr) && isTLSAlert(opErr) {
		return e.URL + ": " + describe(opErr)
	}
	return e.URL + ": " + describe(e.Err)
}

// isTLSAlert reports whether e is the form in which crypto/tls returns an alert from the server.
func isTLSAlert(e *net.OpError) bool { return e.Op == "remote error" }

// describeConnection describes an error of a connection. It includes the address only if the dial has failed.
func describeConnection(e *net.OpError) string {
	if isTLSAlert(e) {
		if callerr.IsCertificateRefused(e) {
			return textCertificateRejected
		}
		return prefixHandshakeRejected + strings.TrimPrefix(e.Err.Error(), "tls: ")
	}

	text := describe(e.Err)
	if e.Op == "dial" && e.Addr != nil {
		return e.Addr.String() + ": " + text
	}
	return text
}

// describeDNS describes why a host name could not be resolved. If the DNS server does not answer, Go's text
// contains the addresses and ports of the request. They are omitted, because they differ each time.
func describeDNS(e *net.DNSError) string {
	// A failed read or write names both ends, as in "read udp 10.0.0.5:41234->10.0.0.2:53".
	isUnanswered := e.IsTimeout || strings.Contains(e.Err, "->"+e.Server)
	if e.Server != "" && isUnanswered {
		return "name " + e.Name + ": the DNS server " + e.Server + " does not answer"
	}
	return "name " + e.Name + ": " + e.Err
}

// describeTLS describes why this side has ended a TLS handshake. It returns false for any other error.
func describeTLS(err error) (string, bool) {
	switch e := err.(type) {
	case tls.RecordHeaderError:
		return textNoTLS, true
	case *tls.CertificateVerificationError:
		return prefixUntrusted + describe(e.Err), true
	case x509.UnknownAuthorityError:
		// Go's text may add a hint about a candidate CA certificate, which is omitted here.
		return "certificate signed by unknown authority", true
	case x509.HostnameError, x509.CertificateInvalidError:
		return strings.TrimPrefix(err.Error(), "x509: "), true
	}
	return "", false
}

// partSeparator stands between the parts of a text that combines several errors.
const partSeparator = "; "

// removeRepetitions removes repeated parts from the text of an error. They arise because each layer of a call
// adds the address or the kind of the error again, and because some calls are made twice.
func removeRepetitions(text string) string { return mergeEqualNeighbors(dropRepeatedEnd(text)) }

// dropRepeatedEnd drops the end of a text if it repeats what precedes it: "dial: refused; refused" becomes
// "dial: refused".
func dropRepeatedEnd(text string) string {
	for i := range text {
		tail, isAtSeparator := strings.CutPrefix(text[i:], partSeparator)
		if !isAtSeparator {
			continue
		}
		head := text[:i]
		if head == tail || strings.HasSuffix(head, " "+tail) {
			return head
		}
	}
	return text
}

// mergeEqualNeighbors turns a text such as "a: a: b; c; c" into "a: b; c".
func mergeEqualNeighbors(text string) string {
	parts := strings.Split(text, partSeparator)
	for i, p := range parts {
		segments := slices.Compact(strings.Split(p, ": "))
		parts[i] = strings.Join(segments, ": ")
	}
	return strings.Join(slices.Compact(parts), partSeparator)
}
