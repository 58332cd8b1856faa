package harborrights

import (
	"errors"
	"net/http"

	"github.com/fanout-io/fanout/pkg/harbor"
)

// AllowWebhooksAdvice says how an administrator lets Harbor send webhooks to a private address.
const AllowWebhooksAdvice = "set network.allow_private_network_access: true in harbor.yml, or from Harbor 2.16 on add the agent to " +
	"webhook_egress.allowlist, and apply that with ./prepare and a restart; with Harbor's Helm chart, set the variable " +
	"HARBOR_ALLOW_PRIVATE_NETWORK_ACCESS=true for both core and jobservice"

// RefusesAddress reports whether the error of storing a webhook may mean that Harbor sends none to its address. Harbor has no
// code of its own for that.
func RefusesAddress(err error) bool {
	refusal, ok := errors.AsType[*harbor.Error](err)
	return ok && refusal.Status == http.StatusBadRequest
}
