package setup

import (
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/calls"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/tree"
	"github.com/fanout-io/fanout/pkg/trust"
)

// signingKey is the content of trust.key.
type signingKey struct {
	signer *trust.Signer
	// document is the encoded list of signing keys that came with the key.
	document []byte
}

// LoadTrust reads the keys for signed records: the public root keys from trust.root, and the signing key from
// trust.key, if that is set. The signing key is read again whenever its file changes. Without trust.root,
// LoadTrust returns the zero value.
func LoadTrust(cfg *config.Config, log *slog.Logger) (keys tree.Trust, err error) {
	settings := cfg.Trust
	if settings.Root == "" {
		return keys, nil
	}

	data, err := files.ReadFile(settings.Root)
	if err != nil {
		return keys, fmt.Errorf("reading trust.root: %w", err)
	}
	if keys.Roots, err = trust.DecodePublic(data); err != nil {
		return keys, fmt.Errorf("trust.root: %s: %w", settings.Root, err)
	}
	keys.Signed = settings.Records == "signed"

	if settings.Key == "" {
		return keys, nil
	}
	decodeKey := func(contents [][]byte) (k signingKey, err error) {
		k.signer, k.document, _, err = trust.DecodeSigning(keys.Roots, contents[0])
		return k, err
	}
	file, err := files.NewReloaded(log, decodeKey, settings.Key)
	if err != nil {
		return keys, fmt.Errorf("trust.key: %s: %w", settings.Key, err)
	}
	keys.Signing = func() (*trust.Signer, []byte, error) {
		k := file.Get()
		return k.signer, k.document, nil
	}
	return keys, nil
}

// LogSigningKeys records in the log of calls that headquarters starts to use another list of signing keys.
// "fanoutctl trust" creates such lists without calling an agent, so the change would otherwise be missing from
// that log.
func LogSigningKeys(log *calls.Log, cfg *config.Config, signer *trust.Signer, d *trust.Document) {
	ids := make([]string, len(d.Keys))
	for i, k := range d.Keys {
		ids[i] = trust.KeyID(k)
	}

	log.Begin(calls.Call{
		User:     "fanoutd",
		Action:   "ReplaceSigningKeys",
		Subjects: []string{cfg.Site},
		From:     cfg.Trust.Key,
		Result:   calls.Done,
		Message: fmt.Sprintf("list %d names %s until %s; %s signs", d.Version,
			strings.Join(ids, " and "), d.Ends.UTC().Format(time.DateOnly), signer.ID()),
	})
}
