package issuer

import (
	"fmt"
	"os"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	joinv1 "github.com/fanout-io/fanout/proto/fanout/join/v1"

	"github.com/fanout-io/fanout/internal/auth/htpasswd"
	"github.com/fanout-io/fanout/internal/domain/commonkeys"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/join"
)

// addHeadquartersSettings adds to a join response the settings and secrets that a new member or standby of
// headquarters needs to take over from this member.
func (i *Issuer) addHeadquartersSettings(
	res *joinv1.JoinResponse, authority *identity.Authority, app *join.Application, token *catalogv1.JoinToken,
) (err error) {
	res.Standby = token.GetStandby()
	// allowed lists the origins that the checks of rollouts may call. nil allows any.
	allowed := i.Config.Rollouts.Checks
	res.RolloutChecks = &joinv1.RolloutChecks{Any: allowed == nil, Origins: allowed}
	res.CertificateLifetime = durationpb.New(i.Config.Authority.Lifetime)

	if res.Htpasswd, err = i.sealedPushPasswords(app, token); err != nil {
		return fmt.Errorf("copying registry.auth.htpasswd of %s: %w", i.Config.Site, err)
	}
	if info, err := os.Stat(i.Config.Registry.Auth.Htpasswd); err == nil {
		res.HtpasswdChangedAt = timestamppb.New(info.ModTime())
	}

	// The common keys are the parts of the configuration that the members share: notify, oidc and
	// rollouts.logins.
	keys, err := commonkeys.Encode(i.Config)
	if err != nil {
		return fmt.Errorf("copying notify, oidc and rollouts.logins of %s: %w", i.Config.Site, err)
	}
	if res.CommonKeys, err = join.Seal(app.Key, keys); err != nil {
		return err
	}
	res.CommonKeysSignature, err = authority.Sign(res.GetCommonKeys())
	return err
}

// sealedPushPasswords returns the htpasswd file of this site's registry, encrypted for the joining site. People can
// then push to the joining site when this machine is lost. Two kinds of sites get the file:
//
//   - a standby;
//   - a new member whose token has registry hosts, since other machines use its registry.
//
// For other sites, or without such a file, it returns nil.
func (i *Issuer) sealedPushPasswords(app *join.Application, token *catalogv1.JoinToken) ([]byte, error) {
	file := i.Config.Registry.Auth.Htpasswd
	mayTakePushes := len(token.GetRegistryHosts()) > 0 || token.GetStandby()
	if file == "" || !mayTakePushes {
		return nil, nil
	}

	users, err := files.ReadFile(file)
	if err != nil {
		return nil, err
	}
	// The new agent would not start with an invalid file, so check the file before it is sent.
	if _, err := htpasswd.Parse(file, users); err != nil {
		return nil, err
	}
	return join.Seal(app.Key, users)
}
