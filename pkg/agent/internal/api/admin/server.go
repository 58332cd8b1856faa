// Package admin implements the gRPC service that fanoutctl, the web page and other agents call. Its handlers
// are divided into structs by topic, and each struct holds only the parts of the agent that it uses. Package
// guard checks a call before it reaches a handler, and package route forwards calls to other agents.
package admin

import (
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// Server implements adminv1.AdminServiceServer by embedding the handlers of all topics. They all share one
// Base.
type Server struct {
	*AccessHandlers
	*BugReportHandlers
	*CatalogHandlers
	*EventHandlers
	*GroupHandlers
	*LinkHandlers
	*PublishHandlers
	*RecordHandlers
	*RolloutHandlers
	*SettingsHandlers
	*SiteHandlers
	*StatusHandlers
	unimplemented
}

var _ adminv1.AdminServiceServer = (*Server)(nil)

// unimplemented embeds the generated defaults one level deeper than the handlers, so that the handlers take precedence.
type unimplemented struct {
	adminv1.UnimplementedAdminServiceServer
}
