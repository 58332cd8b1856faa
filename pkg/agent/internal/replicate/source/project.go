package source

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/transport/liveness"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// A Harbor needs a project before the first push into it. The agent creates the project with the same settings
// as at headquarters. It asks the group above for these settings, and each group passes the question on. If
// headquarters can't be reached, a group answers with the project in its own Harbor, which was created in the
// same way.

// projectTimeout limits the question about a project, including all groups that pass it on.
const projectTimeout = liveness.Timeout

// NewProject returns the settings with which to create the project of a repository that this site's Harbor
// lacks. It combines this site's configuration with the project at headquarters. It implements
// registry.Config.NewProject.
func (n *Neighbors) NewProject(ctx context.Context, repo string) (registry.ProjectSettings, error) {
	settings := registry.ProjectSettings{Metadata: map[string]string{}}
	if desired.IsOwnRepository(repo) {
		return settings, nil
	}

	var atHeadquarters registry.ProjectSettings // stays empty if the project at headquarters is not needed or not known
	rules := n.Config.Registry.Projects
	if rules.AskAbove() && !n.isProjectRenamed(repo) {
		var err error
		if atHeadquarters, err = n.projectOrEmpty(ctx, repo); err != nil {
			return settings, err
		}
	}

	// config.Same means "the same as at headquarters".
	if rules.Metadata == config.Same {
		maps.Copy(settings.Metadata, atHeadquarters.Metadata)
	}
	// prevent_vul is Harbor's setting that refuses pulls of vulnerable images.
	if settings.Metadata["prevent_vul"] == "true" && !n.Config.Headquarters() {
		// With auto_scan, Harbor would scan an image again whenever a tag moves to it, and refuse pulls in the
		// meantime. The agent asks for the necessary scans itself.
		delete(settings.Metadata, "auto_scan")
	}

	settings.Metadata["public"] = n.publicSetting(repo, atHeadquarters)

	// The fabric's settings can still make a public project private.
	if settings.Metadata["public"] == "true" {
		isPrivate, err := n.needsLogin(ctx, repo, atHeadquarters)
		if err != nil {
			return settings, err
		}
		settings.Metadata["public"] = fmt.Sprint(!isPrivate)
	}

	settings.StorageLimit = rules.StorageLimit()
	if rules.Quota == config.Same {
		settings.StorageLimit = atHeadquarters.StorageLimit
	}
	return settings, nil
}

// projectOrEmpty is like askForProject, but returns empty settings and no error if the project is not found.
func (n *Neighbors) projectOrEmpty(ctx context.Context, repo string) (registry.ProjectSettings, error) {
	settings, err := n.askForProject(ctx, repo)
	if errors.Is(err, transfer.ErrNotFound) {
		return registry.ProjectSettings{}, nil
	}
	return settings, err
}

// publicSetting returns the value of Harbor's setting "public" that this site's configuration gives to the project
// of a repository. atHeadquarters is empty if the project at headquarters is not known.
func (n *Neighbors) publicSetting(repo string, atHeadquarters registry.ProjectSettings) string {
	visibility := n.Config.Registry.Projects.Visibility
	if visibility != config.Same {
		return fmt.Sprint(visibility == config.Public)
	}

	isKnown := atHeadquarters.Metadata != nil
	if !isKnown && n.wasPublicBeforeRestore(repo) {
		return "true"
	}
	return atHeadquarters.Metadata["public"]
}

// wasPublicBeforeRestore reports whether the project of a repository was public in a Harbor that headquarters
// has lost. The catalog's list of public projects is then the only trace of that setting.
func (n *Neighbors) wasPublicBeforeRestore(repo string) bool {
	table := pull.TableOf(n.Node.Catalog().Access())
	project := naming.ProjectOf(repo)
	isRestored := table.ProjectsRestored || slices.Contains(table.AbsentProjects, project)
	return isRestored && slices.Contains(table.PublicProjects, project) && !n.isProjectRenamed(repo)
}

// needsLogin reports whether the fabric's settings forbid a public project for a repository. atHeadquarters
// has the settings of the project at headquarters if the caller knows them, and is empty otherwise.
//
// At headquarters the result is always false. The projects there define what is private, so the fabric's
// settings don't change them.
func (n *Neighbors) needsLogin(ctx context.Context, repo string, atHeadquarters registry.ProjectSettings) (bool, error) {
	rules := pull.For(n.Node.Catalog(), n.Config.Group)
	switch {
	case n.Config.Headquarters() || !rules.NeedsLogin(repo):
		return false, nil
	case rules.AlwaysNeedsLogin(repo):
		return true, nil
	}

	// The list of public projects in the catalog may lack a new project, so the answer of headquarters decides.
	if isKnown := atHeadquarters.Metadata != nil; !isKnown {
		var err error
		if atHeadquarters, err = n.projectOrEmpty(ctx, repo); err != nil {
			return false, err
		}
	}
	return atHeadquarters.Metadata["public"] != "true", nil
}

// PrivateAbove reports whether other sites confirm that the project of a repository is private at headquarters.
func (n *Neighbors) PrivateAbove(ctx context.Context, repo string) (bool, error) {
	atHeadquarters, err := n.projectOrEmpty(ctx, repo)
	return atHeadquarters.Metadata["public"] == "false", err
}

// isProjectRenamed reports whether this site puts a repository into another project than headquarters does.
// Such a project may contain images from several projects of headquarters, including private ones, so it must
// not copy the settings of one of them.
func (n *Neighbors) isProjectRenamed(repo string) bool {
	return naming.ProjectOf(n.Names.Name(repo)) != naming.ProjectOf(repo)
}

// askForProject asks other sites for the settings that the project of a repository has at headquarters. If no site
// sends them, the error is one of these:
//
//   - transfer.ErrNotFound, if any site lacks the settings, denies the request, or runs an older version. At
//     headquarters, every failure gives this error.
//   - transfer.ErrUnavailable otherwise.
func (n *Neighbors) askForProject(ctx context.Context, repo string) (registry.ProjectSettings, error) {
	ctx, cancel := context.WithTimeout(ctx, projectTimeout)
	defer cancel()

	// failure is returned if no site sends the settings. An answer "not found" outranks the errors of other sites.
	failure := fmt.Errorf("%w: no site above can be asked about the project of %s", transfer.ErrUnavailable, repo)
	if n.Config.Headquarters() {
		failure = transfer.ErrNotFound
	}

	for _, source := range n.projectSources() {
		resp, err := n.describeProjectAt(ctx, source, repo)
		switch status.Code(err) {
		case codes.OK:
			return registry.ProjectSettings{Metadata: resp.GetMetadata(), StorageLimit: resp.GetStorageLimit()}, nil
		case codes.NotFound, codes.Unimplemented, codes.PermissionDenied:
			failure = transfer.ErrNotFound
		default:
			if !errors.Is(failure, transfer.ErrNotFound) {
				failure = fmt.Errorf("%w: asking %s about the project of %s: %w", transfer.ErrUnavailable, source.Site, repo, err)
			}
		}
	}
	return registry.ProjectSettings{}, failure
}

// describeProjectAt asks one site for the settings of a repository's project.
func (n *Neighbors) describeProjectAt(
	ctx context.Context, source transfer.Source, repo string,
) (*transferv1.DescribeProjectResponse, error) {
	client, err := n.DialTransfer(ctx, source.Addr)
	if err != nil {
		return nil, err
	}
	return client.DescribeProject(ctx, &transferv1.DescribeProjectRequest{Caller: n.Caller(), Repository: repo})
}

// projectSources returns the sites to ask about a project. A member of headquarters asks the other members.
// Elsewhere a member asks the carrier, which fetches over the group's link. The carrier asks the parent group,
// and so does a member that has no carrier to ask.
func (n *Neighbors) projectSources() []transfer.Source {
	members := n.otherMembers()
	if n.Config.Headquarters() {
		return members
	}

	roster := n.Node.Roster()
	if !roster.IsCarrier {
		for _, m := range members {
			if m.Site == roster.Carrier {
				return []transfer.Source{m}
			}
		}
	}

	var parents []transfer.Source
	for _, p := range roster.Parents {
		parents = append(parents, transfer.Source{Site: p.Site, Addr: p.Addr})
	}
	return parents
}

// DescribeProject answers another site's question for the settings that the project of a repository has at
// headquarters. It implements transfer.ServerConfig.Project.
func (srv *Server) DescribeProject(ctx context.Context, req *transferv1.DescribeProjectRequest) (
	*transferv1.DescribeProjectResponse, error,
) {
	repo := req.GetRepository()
	caller := req.GetCaller()
	if !registry.ValidRepository(repo) {
		return nil, fmt.Errorf("%w: %q is not a repository", transfer.ErrInvalid, repo)
	}
	if err := srv.authorizeProject(ctx, caller, repo); err != nil {
		return nil, err
	}

	isCallerMember := caller.GetGroup() == srv.Config.Group
	if srv.Config.Headquarters() {
		return srv.describeProjectAtHeadquarters(ctx, repo, isCallerMember)
	}
	return srv.describeProjectBelow(ctx, repo, isCallerMember)
}

// describeProjectAtHeadquarters answers with the project in this site's registry, or else with that in the
// registry of another member.
func (srv *Server) describeProjectAtHeadquarters(
	ctx context.Context, repo string, isCallerMember bool,
) (*transferv1.DescribeProjectResponse, error) {
	settings, localErr := srv.localProject(ctx, repo)
	if localErr == nil {
		return projectResponse(settings), nil
	}

	// A caller that is a member asks the other members itself.
	if !isCallerMember {
		if settings, err := srv.askForProject(ctx, repo); err == nil {
			return projectResponse(settings), nil
		}
	}
	return nil, bareIfNotFound(localErr)
}

// describeProjectBelow passes the question on toward headquarters. If that brings no answer, it answers with the
// project in this site's registry.
func (srv *Server) describeProjectBelow(
	ctx context.Context, repo string, isCallerMember bool,
) (*transferv1.DescribeProjectResponse, error) {
	var askErr error
	// For another member of this group, only the carrier passes the question on.
	if !isCallerMember || srv.Node.Roster().IsCarrier {
		settings, err := srv.askForProject(ctx, repo)
		if err == nil {
			return projectResponse(settings), nil
		}
		askErr = err
	}

	settings, localErr := srv.localProject(ctx, repo)
	if localErr == nil {
		return projectResponse(settings), nil
	}
	return nil, cmp.Or(askErr, bareIfNotFound(localErr))
}

// bareIfNotFound strips the details from an error that wraps transfer.ErrNotFound. It returns others unchanged.
func bareIfNotFound(err error) error {
	if errors.Is(err, transfer.ErrNotFound) {
		return transfer.ErrNotFound
	}
	return err
}

func projectResponse(s registry.ProjectSettings) *transferv1.DescribeProjectResponse {
	return &transferv1.DescribeProjectResponse{Metadata: s.Metadata, StorageLimit: s.StorageLimit}
}

// localProject returns the settings of the repository's project in this site's registry. Its error is
// transfer.ErrNotFound if the registry can't provide them, and transfer.ErrUnavailable for any other failure.
func (srv *Server) localProject(ctx context.Context, repo string) (registry.ProjectSettings, error) {
	if srv.Local.Registry == nil || srv.isProjectRenamed(repo) {
		return registry.ProjectSettings{}, transfer.ErrNotFound
	}

	s, err := srv.Local.Registry.ProjectSettings(ctx, repo)
	switch {
	case errors.Is(err, registry.ErrUnsupported),
		errors.Is(err, registry.ErrNotFound),
		errors.Is(err, registry.ErrDenied),
		errors.Is(err, registry.ErrInvalid):
		err = fmt.Errorf("%w: %w", transfer.ErrNotFound, err)
	case err != nil:
		err = fmt.Errorf("%w: %w", transfer.ErrUnavailable, err)
	}
	return s, err
}

// authorizeProject returns an error unless the caller may ask about the project of a repository. It must be a
// site of this group, or of a group below that subscribes to the repository.
func (srv *Server) authorizeProject(ctx context.Context, caller *transferv1.Caller, repo string) error {
	if err := AuthorizePeer(ctx, srv.Config.TLS.Enabled(), caller.GetGroup(), caller.GetSite()); err != nil {
		return err
	}
	if caller.GetGroup() == srv.Config.Group {
		return nil
	}

	group, ok := srv.Node.Catalog().Group(caller.GetGroup())
	isBelow := ok && strings.HasPrefix(caller.GetGroup(), srv.Config.Group+"/")
	if !isBelow || !catalog.MatchScope(group.GetDemand(), repo) {
		return fmt.Errorf("%w: %s is not in the scope of %s", transfer.ErrDenied, repo, caller.GetGroup())
	}
	return nil
}
