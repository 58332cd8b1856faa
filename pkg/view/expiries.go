package view

import (
	"time"

	"github.com/fanout-io/fanout/internal/rules/notice"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// Expiries lists when the certificates, keys and accounts of a site expire. An entry is absent if the site has
// not reported it.
type Expiries struct {
	Fabric     Expiry `json:"fabric,omitzero"`
	HTTP       Expiry `json:"http,omitzero"`
	Registry   Expiry `json:"registry,omitzero"`
	Account    Expiry `json:"account,omitzero"`
	Authority  Expiry `json:"authority,omitzero"`
	SigningKey Expiry `json:"signingKey,omitzero"`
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
		if field := all.byKind()[notice.Kind(e.GetKind())]; field != nil && e.GetNotAfter().IsValid() {
			*field = Expiry{e.GetNotAfter().AsTime(), e.GetLifetimeSeconds()}
		}
	}
	return all
}
