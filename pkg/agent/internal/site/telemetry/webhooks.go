package telemetry

// Reasons for which a webhook is refused, as labels of a metric.
const (
	RefusedSecret  = "secret"
	RefusedSize    = "size"
	RefusedBody    = "incomplete"
	RefusedInvalid = "invalid"
)

var webhookReasons = []string{RefusedSecret, RefusedSize, RefusedBody, RefusedInvalid}
