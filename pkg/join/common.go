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

// receiveCommonKeys reads the common keys from the response to a join request, and writes the files that they
// refer to. The common keys are the keys of the configuration that all members of headquarters share, such as
// oidc and notify. key is the site's private key, and certs are its certificate followed by the authorities.
func (s *Site) receiveCommonKeys(key crypto.Signer, certs []*x509.Certificate, res *joinv1.JoinResponse) error {
	// The keys are sealed, which means encrypted for the site's key.
	sealed := res.GetCommonKeys()
	if len(sealed) == 0 {
		return nil
	}

	// The keys are signed, since an agent that forwards the response could otherwise insert its own login
	// server.
	if err := identity.VerifySigned(certs, sealed, res.GetCommonKeysSignature()); err != nil {
		return err
	}
	data, err := unseal(key, sealed)
	if err != nil {
		return err
	}

	if s.commonKeys, err = commonkeys.Decode(data); err != nil {
		return err
	}
	return s.commonKeys.WriteFiles(s.Dir)
}

// addCommonKeys adds the common keys to the configuration in node. Existing values in node take precedence,
// such as those that the operator gave with --settings (s.Extra).
func (s *Site) addCommonKeys(node *yaml.Node) error {
	common := s.commonKeys
	if common == nil {
		return nil
	}

	entries := []entry{{"notify", common.Notify}, {"oidc", common.OIDC}}
	if !s.hasExtra("rollouts") {
		// The logins are valid only with the checks that came with them. A section "rollouts" in Extra would
		// replace those checks, so the logins are added only if Extra has no such section.
		entries = append(entries, entry{"rollouts", []entry{{"logins", common.Logins}}})
	}
	// The mode and the registry's keys are added only if this site has the same type of registry.
	if s.Registry.Type == common.RegistryType {
		registry := []entry{{"repositories", common.Repositories}}
		defaultProjects := config.Projects{Visibility: config.Same, Quota: config.Same, Metadata: config.Same}
		if common.Projects != defaultProjects {
			registry = append(registry, entry{"projects", common.Projects})
		}
		entries = append(entries, entry{"mode", common.Mode}, entry{"registry", registry})
	}

	commonNode, err := toMapping(entries)
	if err != nil {
		return err
	}
	removeEmpty(commonNode)

	// First add the sections that are missing. Then add the missing keys within the existing sections. If the
	// section oidc has the key issuer already, add nothing to it: another login server must not get the shared
	// secret.
	mergeMapping(node, commonNode, keepExisting)
	for _, key := range []string{"oidc", "rollouts", "registry"} {
		section := mappingValue(node, key)
		if section != nil && mappingValue(section, "issuer") == nil {
			mergeMapping(section, mappingValue(commonNode, key), keepExisting)
		}
	}
	return nil
}

// hasExtra reports whether s.Extra contains the given top-level key.
func (s *Site) hasExtra(key string) bool {
	doc, err := parseExtra(s.Extra)
	return err == nil && mappingValue(doc.Content[0], key) != nil
}

// removeEmpty removes the keys without a value from a YAML node, at any depth.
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
