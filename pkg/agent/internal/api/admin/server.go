// Package admin implements the service that fanoutctl, the web page and other agents call. Its handlers are grouped
// by topic, and each group holds only the parts that it uses. Package route forwards calls to other agents.
package admin

import (
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// Server implements adminv1.AdminServiceServer. All its handlers have the same Base.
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
