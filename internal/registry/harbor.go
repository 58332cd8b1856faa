package registry

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"net/http"
	"net/url"
	"regexp"
	"strings"
)

// harborAPI is the path prefix of Harbor's own API, which exists beside the registry API at /v2/.
const harborAPI = "/api/v2.0"

// harborProjectName is the format of project names in Harbor 2.
var harborProjectName = regexp.MustCompile(`^[a-z0-9]+(?:[._-][a-z0-9]+)*$`)

// EnsureRepository creates the Harbor project that a push into repo needs, with the settings from
// Config.NewProject. The project is the first part of the name, such as shop for shop/web. For other
// registries it does nothing. Once a project is known to exist, it is not checked again until a request finds
// it missing.
func (c *Client) EnsureRepository(ctx context.Context, repo string) error {
	if err := checkRepository(repo); err != nil {
		return err
	}
	if !c.isHarbor {
		return nil
	}
	project, _, err := c.splitProject(repo)
	if err != nil {
		return err
	}

	unlock, err := c.projectLocks.lock(ctx, project)
	if err != nil {
		return fmt.Errorf("make project %s: %w", project, err)
	}
	defer unlock()

	c.mu.Lock()
	knownToExist := c.existingProjects[project]
	c.mu.Unlock()
	if knownToExist {
		return nil
	}

	exists, err := c.projectExists(ctx, repo, project)
	if err != nil {
		return err
	}
	if !exists {
		if err := c.createProject(ctx, repo, project); err != nil {
			return err
		}
		// Tokens that were issued before the project existed have no rights in it.
		c.auth.forgetTokens()
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.existingProjects[project] = true
	return nil
}

// splitProject splits a repository's name in the registry into the Harbor project and the name within the
// project. It returns ErrNameWithoutProject if the name has only one part.
func (c *Client) splitProject(repo string) (project, name string, err error) {
	project, name, ok := strings.Cut(c.nameInRegistry(repo), "/")
	if !ok {
		return "", "", &Error{
			Op:         string(OpUseRepository),
			Repository: repo,
			Message:    "in Harbor a repository is PROJECT/NAME, and this one has no project",
			kind:       ErrNameWithoutProject,
			cause:      ErrInvalid,
		}
	}
	return project, name, nil
}

// projectExists asks Harbor whether the project exists. repo is the repository that needs the project.
func (c *Client) projectExists(ctx context.Context, repo, project string) (bool, error) {
	resp, err := c.do(ctx, call{
		op:         OpFindProject,
		repo:       repo,
		method:     http.MethodHead,
		basicAuth:  true,
		path:       harborAPI + "/projects?project_name=" + url.QueryEscape(project),
		okStatuses: []int{http.StatusOK, http.StatusNotFound},
	})
	if err != nil {
		return false, err
	}
	closeBody(resp)
	return resp.StatusCode == http.StatusOK, nil
}

// createProject creates the Harbor project for repo. It also succeeds if the project already exists.
func (c *Client) createProject(ctx context.Context, repo, project string) error {
	settings, err := c.newProjectBody(ctx, repo, project)
	if err != nil {
		return err
	}
	body, err := json.Marshal(settings)
	if err != nil {
		return err
	}

	resp, err := c.do(ctx, call{
		op:         OpCreateProject,
		repo:       repo,
		method:     http.MethodPost,
		basicAuth:  true,
		path:       harborAPI + "/projects",
		header:     http.Header{"Content-Type": {"application/json"}},
		body:       func() io.Reader { return strings.NewReader(string(body)) },
		bodySize:   int64(len(body)),
		okStatuses: []int{http.StatusCreated, http.StatusConflict},
	})
	if err != nil {
		return c.explainCreationError(err, project)
	}

	closeBody(resp)
	c.log.Info("created a project", "repository", project)
	return nil
}

// explainCreationError marks the error of a request to create a project as ErrProjectName or ErrNoProject, if one
// of them applies. It returns other errors unchanged.
func (c *Client) explainCreationError(err error, project string) error {
	var e *Error
	if !errors.As(err, &e) {
		return err
	}

	if e.Status == http.StatusBadRequest {
		e.kind = ErrProjectName
		return e
	}
	lacksRight := errors.Is(err, ErrDenied) || errors.Is(err, ErrUnauthorized)
	if !lacksRight {
		return err
	}

	// Harbor checks the right before the name, so an invalid name can appear as a missing right. Report
	// the name then, because granting the right would not help.
	if !harborProjectName.MatchString(project) {
		e.kind = ErrProjectName
		return e
	}
	e.Message = c.clean(fmt.Sprintf("project %s does not exist, and the account of the agent may not create it: "+
		"create it in Harbor, or use a system robot account that may create projects (%s)", project, e.Message))
	e.kind = ErrNoProject
	return e
}

// errProjectNotFound marks a request that was refused because its Harbor project doesn't exist.
// diagnoseMissingProject sets this mark, and withProject answers it by creating the project.
//
// Code in this package can't test for ErrNoProject instead, because a refused creation matches that too.
var errProjectNotFound = fmt.Errorf("%w: %w", ErrNoProject, ErrNotFound)

// isUnknownHarborPath reports whether Harbor has refused a request because it does not serve that path, as
// with the referrers API before version 2.8. Harbor answers such a request with 401 before it looks at the
// credentials.
func (e *Error) isUnknownHarborPath() bool {
	return e.Status == http.StatusUnauthorized && !e.hasChallenge && e.messageHas("un-recognized request")
}

// mayLackProject reports whether req may have failed with e because its Harbor project doesn't exist. Harbor
// answers a request with a token for such a project with a 401 that has no challenge (WWW-Authenticate header).
func (c *Client) mayLackProject(req call, e *Error) bool {
	if !c.isHarbor || req.repo == "" {
		return false
	}
	usedToken := !req.basicAuth
	return usedToken && e.Status == http.StatusUnauthorized && !e.hasChallenge
}

// diagnoseMissingProject finds out whether a request failed with e because its project doesn't exist. If that is
// possible, it asks Harbor for the project:
//
//   - If the project is missing, it marks e with errProjectNotFound, and returns false.
//   - If the project exists, it was created in the meantime. The result is true, because the request may now succeed.
//   - If the question fails, it leaves e unchanged, and returns false.
func (c *Client) diagnoseMissingProject(ctx context.Context, req call, e *Error) (retry bool) {
	if !c.mayLackProject(req, e) {
		return false
	}

	project, _, err := c.splitProject(req.repo)
	if err != nil {
		return false
	}
	exists, err := c.projectExists(ctx, req.repo, project)
	if err != nil {
		return false
	}

	// Tokens issued before the project was created have no rights in it.
	c.auth.forgetTokens()
	if exists {
		return true
	}

	c.mu.Lock()
	delete(c.existingProjects, project)
	c.mu.Unlock()

	e.kind = ErrNotFound // With this kind, the 401 no longer matches ErrUnauthorized.
	e.cause = errProjectNotFound
	if e.Message == "" {
		e.Message = "project " + project + " is not there"
	}
	return false
}

// withProject calls f. If f fails because the repository's Harbor project is missing, withProject creates the
// project and calls f once more.
func (c *Client) withProject(ctx context.Context, repo string, f func() error) error {
	err := f()
	if !errors.Is(err, errProjectNotFound) {
		return err
	}

	if err := c.EnsureRepository(ctx, repo); err != nil {
		return err
	}
	return f()
}

// harborRepositories lists repositories with Harbor's API. It checks the credentials first, because the API
// does not refuse wrong credentials: it answers as it does for an anonymous user.
func (c *Client) harborRepositories(ctx context.Context) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		if err := c.Ping(ctx); err != nil {
			yield("", err)
			return
		}

		type entry struct {
			Name string `json:"name"`
		}
		req := call{op: OpListRepositories, path: harborAPI + "/repositories"}
		for repo, err := range apiPages[entry](ctx, c, req, url.Values{"sort": {"repository_id"}}) {
			if err == nil && !ValidRepository(repo.Name) {
				continue
			}
			if !yield(repo.Name, err) {
				return
			}
		}
	}
}

// harborArtifact resolves a tag or a digest with Harbor's API. The descriptor has no size. The account needs
// the right to read artifacts.
func (c *Client) harborArtifact(ctx context.Context, repo, reference string) (*Descriptor, error) {
	path, err := c.harborArtifactPath(repo, reference)
	if err != nil {
		return nil, err
	}

	req := call{
		op:         OpLookUp,
		repo:       repo,
		ref:        reference,
		method:     http.MethodGet,
		basicAuth:  true,
		path:       path,
		okStatuses: []int{http.StatusOK},
	}
	resp, err := c.do(ctx, req)
	if err != nil {
		return nil, err
	}
	defer closeBody(resp)

	var artifact struct {
		Digest    string `json:"digest"`
		MediaType string `json:"manifest_media_type"`
	}
	if err := c.decodeJSON(ctx, req, resp, &artifact); err != nil {
		return nil, err
	}

	if !ValidDigest(artifact.Digest) {
		return nil, req.invalidResponse(resp, "the answer has no digest")
	}
	return &Descriptor{MediaType: artifact.MediaType, Digest: artifact.Digest}, nil
}

// harborArtifactPath returns the path of an artifact in Harbor's API. reference is a tag or a digest.
func (c *Client) harborArtifactPath(repo, reference string) (string, error) {
	listPath, err := c.harborArtifactListPath(repo)
	if err != nil {
		return "", err
	}
	return listPath + "/" + reference, nil
}

// harborArtifactListPath returns the path of a repository's list of artifacts in Harbor's API.
func (c *Client) harborArtifactListPath(repo string) (string, error) {
	project, name, err := c.splitProject(repo)
	if err != nil {
		return "", err
	}

	// The name is escaped twice, in case a proxy unescapes it once.
	escapedName := url.PathEscape(url.PathEscape(name))
	return harborAPI + "/projects/" + url.PathEscape(project) + "/repositories/" + escapedName + "/artifacts", nil
}
