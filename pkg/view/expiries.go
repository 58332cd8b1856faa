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

func expiriesOf(list []*treev1.Expiry) Expiries {
	of := func(kind notice.Kind) Expiry {
		for _, e := range list {
			if notice.Kind(e.GetKind()) == kind && e.GetNotAfter().IsValid() {
				return Expiry{e.GetNotAfter().AsTime(), e.GetLifetimeSeconds()}
			}
		}
		return Expiry{}
	}
	return Expiries{Fabric: of(notice.Fabric), HTTP: of(notice.HTTP), Registry: of(notice.Registry),
		Account: of(notice.Account), Authority: of(notice.Authority), SigningKey: of(notice.SigningKey)}
}
