package harborrights

import (
	"errors"
	"net/http"

	"github.com/fanout-io/fanout/pkg/harbor"
)

// AllowWebhooksAdvice explains how an administrator allows Harbor to send webhooks to a private address.
const AllowWebhooksAdvice = "set network.allow_private_network_access: true in harbor.yml, or from Harbor 2.16 on add the agent to " +
	"webhook_egress.allowlist, and apply that with ./prepare and a restart; with Harbor's Helm chart, set the variable " +
	"HARBOR_ALLOW_PRIVATE_NETWORK_ACCESS=true for both core and jobservice"

// RefusesAddress reports whether err, the error from storing a webhook, may mean that Harbor refuses to send
// webhooks to that address. Harbor has no specific error code for this case, so every status 400 counts.
func RefusesAddress(err error) bool {
	refusal, ok := errors.AsType[*harbor.Error](err)
	return ok && refusal.Status == http.StatusBadRequest
}
