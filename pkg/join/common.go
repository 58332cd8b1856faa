package join

import (
	"crypto"
	"crypto/x509"
	"slices"

	"go.yaml.in/yaml/v3"

	joinv1 "github.com/fanout-io/fanout/proto/fanout/join/v1"

	"github.com/fanout-io/fanout/internal/domain/commonkeys"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
)

// takeCommonKeys takes the keys that all members of headquarters have in common from an answer, and writes their files. They
// are signed, since an agent that forwards the answer could otherwise name a login server of its own.
func (s *Site) takeCommonKeys(key crypto.Signer, certs []*x509.Certificate, res *joinv1.JoinResponse) error {
	sealed := res.GetCommonKeys()
	if len(sealed) == 0 {
		return nil
	}
	if err := identity.VerifySigned(certs, sealed, res.GetCommonKeysSignature()); err != nil {
		return err
	}
	data, err := unseal(key, sealed)
	if err != nil {
		return err
	}
	if s.common, err = commonkeys.Decode(data); err != nil {
		return err
	}
	return s.common.WriteFiles(s.Dir)
}

// addCommonKeys adds those keys to a configuration, unless it has them.
func (s *Site) addCommonKeys(node *yaml.Node) error {
	k := s.common
	if k == nil {
		return nil
	}
	keys := []entry{{"notify", k.Notify}, {"oidc", k.OIDC}}
	if !s.hasExtra("rollouts") { // the logins need the checks that come with them
		keys = append(keys, entry{"rollouts", []entry{{"logins", k.Logins}}})
	}
	if s.Registry.Type == k.RegistryType {
		registry := []entry{{"repositories", k.Repositories}}
		if k.Projects != (config.Projects{Visibility: config.Same, Quota: config.Same, Metadata: config.Same}) {
			registry = append(registry, entry{"projects", k.Projects})
		}
		keys = append(keys, entry{"mode", k.Mode}, entry{"registry", registry})
	}
	from, err := mapping(keys)
	if err != nil {
		return err
	}
	removeEmpty(from)
	complete(node, from, false)
	for _, key := range []string{"oidc", "rollouts", "registry"} {
		if own := lookup(node, key); own != nil && lookup(own, "issuer") == nil { // another login server gets no secret of ours
			complete(own, lookup(from, key), false)
		}
	}
	return nil
}

// hasExtra reports whether the further keys have a key.
func (s *Site) hasExtra(key string) bool {
	doc, err := parseExtra(s.Extra)
	return err == nil && lookup(doc.Content[0], key) != nil
}

// removeEmpty removes the keys without a value, at any depth.
func removeEmpty(node *yaml.Node) {
	for _, child := range node.Content {
		removeEmpty(child)
	}
	if node.Kind != yaml.MappingNode {
		return
	}
	var kept []*yaml.Node
	for pair := range slices.Chunk(node.Content, 2) {
		if value := pair[1]; value.Value != "" || len(value.Content) > 0 {
			kept = append(kept, pair...)
		}
	}
	node.Content = kept
}
