package integration

import (
	"crypto/x509"
	"encoding/pem"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// TestBalancerVerifiesRegistries_Long: haproxy.cfg uses TLS on both sides, and only registries whose certificates are right.
func TestBalancerVerifiesRegistries_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	ok := http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})
	agent, registry := httptest.NewServer(ok), httptest.NewUnstartedServer(ok)
	registry.Config.ErrorLog = log.New(io.Discard, "", 0)
	registry.StartTLS() // its certificate is its own CA, and is valid for example.com and 127.0.0.1
	defer agent.Close()
	defer registry.Close()

	key, err := x509.MarshalPKCS8PrivateKey(registry.TLS.Certificates[0].PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	own := filepath.Join(t.TempDir(), "registry.pem")
	content := slices.Concat(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: registry.Certificate().Raw}),
		pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}))
	if err := os.WriteFile(own, content, 0o600); err != nil {
		t.Fatal(err)
	}
	foreign := filepath.Join(newAuthority(t)("--group", "hq", "--site", "hq-a"), "ca.crt")

	for name, tc := range map[string]struct {
		ca, nameA, nameB string
		refused          []string
	}{
		"both are right":   {own, "example.com", "example.com", nil},
		"A has a bad name": {own, "other.test", "example.com", []string{"a"}},
		"B has a bad name": {own, "example.com", "other.test", []string{"b"}},
		"two bad names":    {own, "other.test", "other.test", []string{"a", "b"}},
		"another CA":       {foreign, "example.com", "example.com", []string{"a", "b"}},
	} {
		t.Run(name, func(t *testing.T) {
			variables := []string{"FANOUT_LB_CERT=" + own, "FANOUT_REGISTRY_CA=" + tc.ca,
				"FANOUT_A_TLS_NAME=" + tc.nameA, "FANOUT_B_TLS_NAME=" + tc.nameB}
			for _, letter := range []string{"A", "B"} {
				variables = append(variables,
					masterVariables(letter, registry.Listener.Addr().String(), agent.Listener.Addr().String())...)
			}
			lb := runBalancer(t, variables...)
			for _, server := range tc.refused {
				lb.waitLogged(0, "Server serving/"+server+" is DOWN")
			}
			err := answersOK(registry.Client(), "https://"+lb.addr+"/v2/")
			if wantServed := len(tc.refused) < 2; (err == nil) != wantServed {
				t.Errorf("the request ended with %v", err)
			}
		})
	}
}
