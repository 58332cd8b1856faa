package catalog

import (
	"bytes"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/internal/rules/running"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

const (
	// maxReporterTokens is the maximum number of reporter tokens in a group. It allows one token for each
	// cluster, and a second token while the first is being replaced.
	maxReporterTokens = 2 * running.MaxClusters
	// reporterKeySize is the size in bytes of an Ed25519 public key, and also of an Ed25519 seed.
	reporterKeySize = 32
)

// ReporterTokens returns the tokens with which the reporters of clusters authenticate to this group, oldest
// first. The caller must not modify them.
func (s *Snapshot) ReporterTokens() []*catalogv1.ReporterToken { return s.reporterTokens }

// setReporterToken stores a new token, or deletes the token that has the given key. It changes a copy of the list,
// since snapshots share it.
func (m *Machine) setReporterToken(set *catalogv1.SetReporterToken) *Refusal {
	if m.level < feature.Clusters {
		return refuse(ErrUnknown, "a member of this group is too old for reporters: upgrade its agent")
	}

	token := set.GetToken()
	hasSameKey := func(stored *catalogv1.ReporterToken) bool { return bytes.Equal(stored.Key, token.GetKey()) }
	storedIndex := slices.IndexFunc(m.reporterTokens, hasSameKey)
	if set.GetDelete() {
		if storedIndex < 0 {
			return refuse(ErrUnchanged, "there is no such token")
		}
		m.reporterTokens = slices.Delete(slices.Clone(m.reporterTokens), storedIndex, storedIndex+1)
		return nil
	}

	switch {
	case storedIndex >= 0:
		return refuse(ErrUnchanged, "the token is already stored")
	case running.CheckCluster(token.GetName()) != nil: // The name follows the rules for the name of a cluster.
		return refuse(ErrInvalid, "%.80q is not a valid reporter name: write up to 63 letters, digits, dots, hyphens and underscores",
			token.GetName())
	case len(token.GetKey()) != reporterKeySize || len(token.GetAgentSeed()) != reporterKeySize:
		return refuse(ErrInvalid, "the keys of a reporter's token must have %d bytes", reporterKeySize)
	case len(m.reporterTokens) >= maxReporterTokens:
		return refuse(ErrInvalid, "this group already has %d tokens for reporters: delete one with 'fanoutctl token delete'",
			maxReporterTokens)
	}
	m.reporterTokens = append(slices.Clone(m.reporterTokens), proto.CloneOf(token))
	return nil
}
