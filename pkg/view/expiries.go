package view

import (
	"time"

	"github.com/fanout-io/fanout/internal/rules/notice"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// Expiries are the ends of the certificates, keys and accounts of a site. Those that it has not reported are absent.
type Expiries struct {
	Fabric     Expiry `json:"fabric,omitzero"`
	HTTP       Expiry `json:"http,omitzero"`
	Registry   Expiry `json:"registry,omitzero"`
	Account    Expiry `json:"account,omitzero"`
	Authority  Expiry `json:"authority,omitzero"`
	SigningKey Expiry `json:"signingKey,omitzero"`
}

// Expiry is one of Expiries.
type Expiry struct {
	NotAfter time.Time `json:"notAfter"`
	// LifetimeSeconds is the whole validity; absent if it is not known.
	LifetimeSeconds int64 `json:"lifetimeSeconds,omitempty"`
}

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

func expiriesOf(list []*treev1.Expiry) (all Expiries) {
	for _, e := range list {
		if field := all.byKind()[notice.Kind(e.GetKind())]; field != nil && e.GetNotAfter().IsValid() {
			*field = Expiry{e.GetNotAfter().AsTime(), e.GetLifetimeSeconds()}
		}
	}
	return all
}
