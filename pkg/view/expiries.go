package view

import (
	"time"

	"github.com/fanout-io/fanout/internal/rules/notice"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// Expiries lists when the certificates, keys and accounts of a site expire. An entry is absent if the site has
// not reported it.
type Expiries struct {
	Fabric     Expiry `json:"fabric,omitzero"`     // the site's certificate in the fabric
	HTTP       Expiry `json:"http,omitzero"`       // the certificate of the agent's HTTP server
	Registry   Expiry `json:"registry,omitzero"`   // the certificate of the registry
	Account    Expiry `json:"account,omitzero"`    // the agent's robot account in Harbor
	Authority  Expiry `json:"authority,omitzero"`  // the certificate authority of the fabric
	SigningKey Expiry `json:"signingKey,omitzero"` // the key with which headquarters signs its records
}

// Expiry is the end of the validity of one certificate, key or account.
type Expiry struct {
	NotAfter time.Time `json:"notAfter"`
	// LifetimeSeconds is the length of the whole validity period. It is absent if it is not known.
	LifetimeSeconds int64 `json:"lifetimeSeconds,omitempty"`
}

// byKind maps each kind, as sites report it, to its field in e.
func (e *Expiries) byKind() map[notice.Kind]*Expiry {
	return map[notice.Kind]*Expiry{
		notice.Fabric:     &e.Fabric,
		notice.HTTP:       &e.HTTP,
		notice.Registry:   &e.Registry,
		notice.Account:    &e.Account,
		notice.Authority:  &e.Authority,
		notice.SigningKey: &e.SigningKey,
	}
}

// expiriesOf converts the expiries that a site has reported. It ignores unknown kinds and invalid times.
func expiriesOf(list []*treev1.Expiry) (all Expiries) {
	for _, e := range list {
		field := all.byKind()[notice.Kind(e.GetKind())]
		if field != nil && e.GetNotAfter().IsValid() {
			*field = Expiry{NotAfter: e.GetNotAfter().AsTime(), LifetimeSeconds: e.GetLifetimeSeconds()}
		}
	}
	return all
}
