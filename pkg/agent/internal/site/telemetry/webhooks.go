package telemetry

// These are the reasons for which a registry's webhook is refused. They are the labels of Counts.Webhooks.
const (
	RefusedSecret  = "secret"
	RefusedSize    = "size"
	RefusedBody    = "incomplete"
	RefusedInvalid = "invalid"
)

var webhookReasons = []string{RefusedSecret, RefusedSize, RefusedBody, RefusedInvalid}
