package tree

import (
	"crypto/ed25519"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/trust"
)

// The signing key may have been rotated after the backup. Only a root key can prove that.
func TestNewerKeys(t *testing.T) {
	public, root, _ := ed25519.GenerateKey(nil)
	signing, stranger, _ := ed25519.GenerateKey(nil)
	s := &trustState{cfg: &Config{Trust: Trust{Roots: []ed25519.PublicKey{public}}}, signingKeys: &trust.Document{Version: 2}}
	for _, tt := range []struct {
		name          string
		by            ed25519.PrivateKey
		version, want uint64
	}{{"newer", root, 3, 3}, {"older", root, 1, 2}, {"forged", stranger, 3, 2}} {
		keys := &trust.Document{Version: tt.version, Ends: time.Now().Add(time.Hour), Keys: []ed25519.PublicKey{signing}}
		signed, err := keys.Sign(tt.by)
		if err != nil {
			t.Fatal(err)
		}
		if got := s.newerKeys(signed).Version; got != tt.want {
			t.Errorf("%s: version %d counts, want %d", tt.name, got, tt.want)
		}
	}
}
