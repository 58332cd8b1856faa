package reporter

import (
	"crypto/tls"
	"errors"
	"net"
	"strings"
	"testing"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

func handshake(t *testing.T, client, server *tls.Config) (clientErr, serverErr error) {
	l, err := tls.Listen("tcp", "127.0.0.1:0", server)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	raw, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer raw.Close()
	accepted, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer accepted.Close()
	done := make(chan error)
	go func() { done <- accepted.(*tls.Conn).Handshake() }()
	clientErr = tls.Client(raw, client).Handshake()
	return clientErr, <-done
}

func TestHandshake(t *testing.T) {
	token := NewToken()
	server := ServerTLS(func() []*catalogv1.ReporterToken {
		return []*catalogv1.ReporterToken{NewToken().Stored("other"), token.Stored("shop")}
	})
	if err := errors.Join(handshake(t, token.ClientTLS(), server)); err != nil {
		t.Fatal(err)
	}
	if err, _ := handshake(t, NewToken().ClientTLS(), server); !errors.Is(err, ErrUnknownToken) {
		t.Errorf("another token: %v", err)
	}

	client := token.ClientTLS()
	client.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		return selfSignedCertificate(token.agentKey())
	}
	if _, err := handshake(t, client, server); !errors.Is(err, ErrUnknownToken) {
		t.Errorf("a client with the key that the group stores: %v", err)
	}

	copied, err := selfSignedCertificate(token.agentKey())
	if err != nil {
		t.Fatal(err)
	}
	copied.PrivateKey = NewToken().agentKey()
	other := &tls.Config{Certificates: []tls.Certificate{*copied}}
	if err, _ := handshake(t, token.ClientTLS(), other); !errors.Is(err, ErrNoReporters) {
		t.Errorf("a server without the protocol: %v", err)
	}
	other.NextProtos = []string{Protocol}
	if err, _ := handshake(t, token.ClientTLS(), other); err == nil {
		t.Error("a server that has the certificate without its key is trusted")
	}
}

func FuzzParseToken(f *testing.F) {
	word := strings.Repeat("a1", 16)
	for _, seed := range []string{"", "short", word, word + "\r\n", word + "\n" + word, "token: " + word, strings.Repeat(word, 9)} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, content []byte) {
		token, err := parseToken(content)
		if err != nil {
			return
		}
		again, _ := parseToken([]byte(token + "\n"))
		if again != token || len(token) < 32 || len(token) > 256 || strings.ContainsAny(string(token), " \r\n") {
			t.Errorf("%q gives %q, and then %q", content, token, again)
		}
	})
}
