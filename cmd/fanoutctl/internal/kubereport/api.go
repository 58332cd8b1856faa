package kubereport

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/wait"
)

// serviceAccountDir is where Kubernetes mounts the service account of a pod.
const serviceAccountDir = "/var/run/secrets/kubernetes.io/serviceaccount"

// These constants limit the list of one resource in one namespace.
const (
	pageSize     = 500 // objects per request
	maxPages     = 100
	maxPageBytes = 64 << 20
)

// Cluster reads the objects in some namespaces of a Kubernetes cluster, and reports which images run there.
type Cluster struct {
	url        string   // the base URL of the API server
	accountDir string   // the directory with the token and the CA of the service account
	namespaces []string // sorted, without duplicates
}

// namespacePattern matches the valid names of namespaces.
var namespacePattern = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$`)

// InPod returns the cluster in which this process runs, limited to the given namespaces. It reads the address
// of the API server from the environment variables that Kubernetes sets in each pod.
func InPod(namespaces []string, getenv func(string) string) (*Cluster, error) {
	for _, name := range namespaces {
		if !namespacePattern.MatchString(name) {
			return nil, fmt.Errorf("%.80q is not a valid namespace: write up to 63 lowercase letters, digits and hyphens", name)
		}
	}

	host := getenv("KUBERNETES_SERVICE_HOST")
	port := getenv("KUBERNETES_SERVICE_PORT")
	if host == "" || port == "" {
		return nil, errors.New("the reporter for Kubernetes must run in a pod: set reporter.namespaces in the Helm chart")
	}

	return &Cluster{
		url:        "https://" + net.JoinHostPort(host, port),
		accountDir: serviceAccountDir,
		namespaces: slices.Compact(slices.Sorted(slices.Values(namespaces))),
	}, nil
}

// resource is a kind of object that the API server lists.
type resource struct {
	kind    string // such as "Deployment"
	apiPath string // the API group and version in URLs, such as "apis/apps/v1"
	name    string // the name in URLs, such as "deployments"

	// optional is true if the cluster may lack this kind. The list is then empty.
	optional bool
	// onlyMetadata is true if the reporter requests only the metadata of the objects.
	onlyMetadata bool
}

// These are the resources that the reporter lists. The first two belong to Flux: a source fetches an artifact
// with manifests from a registry, and an applier applies them to the cluster.
var (
	sourceResource = resource{
		kind:     kindOCIRepository,
		apiPath:  "apis/source.toolkit.fluxcd.io/v1",
		name:     "ocirepositories",
		optional: true,
	}
	applierResources = []resource{
		{kind: kindKustomization, apiPath: "apis/kustomize.toolkit.fluxcd.io/v1", name: "kustomizations", optional: true},
		{kind: kindHelmRelease, apiPath: "apis/helm.toolkit.fluxcd.io/v2", name: "helmreleases", optional: true},
	}

	applicationResource = resource{
		kind:     kindApplication,
		apiPath:  "apis/argoproj.io/v1alpha1",
		name:     "applications",
		optional: true,
	}

	// A controller here is an object that runs pods from a template.
	controllerResources = []resource{
		{kind: kindDeployment, apiPath: "apis/apps/v1", name: "deployments"},
		{kind: kindStatefulSet, apiPath: "apis/apps/v1", name: "statefulsets"},
		{kind: kindDaemonSet, apiPath: "apis/apps/v1", name: "daemonsets"},
		{kind: kindJob, apiPath: "apis/batch/v1", name: "jobs"},
	}

	cronJobResource    = resource{kind: kindCronJob, apiPath: "apis/batch/v1", name: "cronjobs", optional: true}
	replicaSetResource = resource{kind: kindReplicaSet, apiPath: "apis/apps/v1", name: "replicasets", onlyMetadata: true}
	podResource        = resource{kind: kindPod, apiPath: "api/v1", name: "pods"}
)

// read lists all objects for one round, that is, for one report. It lists owners before the objects that they
// own, so that the state of a pod is never older than the status of its owner.
func (c *Cluster) read(ctx context.Context) (*objects, error) {
	sess, err := c.openSession()
	if err != nil {
		return nil, fmt.Errorf("the pod's service account can't be read: %w; set automountServiceAccountToken to true", err)
	}
	defer sess.client.CloseIdleConnections()

	// Flux's appliers matter only if there are sources for them to apply.
	all := &objects{}
	all.sources, err = list[source](ctx, sess, sourceResource)
	if err != nil {
		return nil, err
	}
	if len(all.sources) > 0 {
		all.appliers, err = list[applier](ctx, sess, applierResources...)
		if err != nil {
			return nil, err
		}
	}

	all.applications, err = list[application](ctx, sess, applicationResource)
	if err := all.tolerateForbidden(err); err != nil {
		return nil, err
	}
	all.cronJobs, err = list[cronJob](ctx, sess, cronJobResource)
	if err := all.tolerateForbidden(err); err != nil {
		return nil, err
	}

	all.controllers, err = list[controller](ctx, sess, controllerResources...)
	if err != nil {
		return nil, err
	}
	all.replicaSets, err = list[object](ctx, sess, replicaSetResource)
	if err != nil {
		return nil, err
	}
	all.pods, err = list[pod](ctx, sess, podResource)
	if err != nil {
		return nil, err
	}
	return all, nil
}

// tolerateForbidden returns the error of a list, unless the reporter was not allowed to make it. The Role of an older
// Helm chart lacks some kinds. The report is then made without them, and the error is kept only for a warning.
func (all *objects) tolerateForbidden(err error) error {
	if errors.Is(err, errForbidden) {
		all.forbidden = errors.Join(all.forbidden, err)
		return nil
	}
	return err
}

// session is the connection to the API server for one round. Each round opens a new session, because
// Kubernetes replaces the token and the CA while a pod runs.
type session struct {
	*Cluster
	client *http.Client
	token  string
}

// openSession reads the current token and CA of the service account, and returns a session that uses them.
func (c *Cluster) openSession() (*session, error) {
	token, err := os.ReadFile(filepath.Join(c.accountDir, "token"))
	if err != nil {
		return nil, err
	}

	ca, err := os.ReadFile(filepath.Join(c.accountDir, "ca.crt"))
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(ca) {
		return nil, errors.New("ca.crt has no certificate")
	}

	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, ForceAttemptHTTP2: true}
	return &session{
		Cluster: c,
		client:  &http.Client{Transport: transport},
		token:   strings.TrimSpace(string(token)),
	}, nil
}

// kindSetter is the constraint for *T in list, which needs the pointer type to call setKind. Callers of list
// name only T, and the compiler infers the pointer type.
type kindSetter[T any] interface {
	*T
	setKind(string)
}

// list returns the objects of the given resources in all namespaces of the session. It skips an optional
// resource that the cluster does not have.
func list[T any, P kindSetter[T]](ctx context.Context, s *session, resources ...resource) (all []T, _ error) {
	for _, res := range resources {
		for _, namespace := range s.namespaces {
			items, err := listPages[T](ctx, s, res, namespace)
			if res.optional && errors.Is(err, errUnknownKind) {
				break // the other namespaces lack the kind, too
			}
			if err != nil {
				return nil, fmt.Errorf("listing %s in namespace %s: %w", res.name, namespace, err)
			}

			// The API server omits the kind in the items of a list.
			for i := range items {
				P(&items[i]).setKind(res.kind)
			}
			all = append(all, items...)
		}
	}
	return all, nil
}

// listPages returns the objects of one resource in one namespace. It requests them page by page.
func listPages[T any](ctx context.Context, s *session, res resource, namespace string) (all []T, _ error) {
	query := url.Values{"limit": {strconv.Itoa(pageSize)}}
	for range maxPages {
		var page struct {
			Metadata *struct{ Continue string } // each list has it; Continue is the token for the next page
			Items    []T
		}
		address := fmt.Sprintf("%s/%s/namespaces/%s/%s?%s", s.url, res.apiPath, namespace, res.name, query.Encode())
		if err := s.getPatiently(ctx, address, res.onlyMetadata, &page); err != nil {
			return nil, err
		}
		if page.Metadata == nil {
			return nil, errors.New("the answer is no list: check the API server")
		}

		all = append(all, page.Items...)
		if page.Metadata.Continue == "" {
			return all, nil
		}
		query.Set("continue", page.Metadata.Continue)
	}
	return nil, fmt.Errorf("there are more than %d: delete those that have ended", maxPages*pageSize)
}

var (
	errUnknownKind = errors.New("the API server does not know this kind")
	errForbidden   = errors.New(`the service account may not do that: run "helm upgrade" to restore its Role, ` +
		"or remove the namespace from reporter.namespaces")
)

const (
	// maxRetries is how often one request is repeated when the API server asks for that.
	maxRetries = 3
	// maxRetryWait is the longest wait for such a repetition. The round fails if the server asks for more.
	maxRetryWait = 10 * time.Second
	// maxRetryAfter bounds the time that the server may ask for.
	maxRetryAfter = 10 * time.Minute
)

// busyError means that the API server has refused a request with the header Retry-After.
type busyError struct{ retryAfter time.Duration }

func (e busyError) Error() string {
	return fmt.Sprintf("the API server is busy, and asks to wait for %s: check its load", e.retryAfter)
}

// getPatiently is like get, but repeats a request after a short wait if the API server asks for that. So one
// throttled request does not cost the whole round.
func (s *session) getPatiently(ctx context.Context, address string, onlyMetadata bool, into any) error {
	for retries := 0; ; retries++ {
		err := s.get(ctx, address, onlyMetadata, into)
		busy, isBusy := errors.AsType[busyError](err)
		if !isBusy || retries == maxRetries || busy.retryAfter > maxRetryWait {
			return err
		}
		if !wait.Sleep(ctx, busy.retryAfter) {
			return err
		}
	}
}

// get requests a list from the API server, and decodes the JSON of the response into the value that into
// points to. If onlyMetadata is true, it asks the server to omit everything but the objects' metadata.
func (s *session) get(ctx context.Context, address string, onlyMetadata bool, into any) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, address, nil)
	if err != nil {
		return err
	}

	req.Header.Set("Authorization", "Bearer "+s.token)
	req.Header.Set("User-Agent", "fanout-reporter")
	req.Header.Set("Accept", "application/json")
	if onlyMetadata {
		req.Header.Set("Accept", "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json")
	}

	resp, err := s.client.Do(req)
	if err != nil {
		return fmt.Errorf("%w; check that the pod can reach the API server", err)
	}
	defer resp.Body.Close()

	switch resp.StatusCode {
	case http.StatusOK:
		if err := json.NewDecoder(io.LimitReader(resp.Body, maxPageBytes)).Decode(into); err != nil {
			return fmt.Errorf("the answer can't be read: %w", err)
		}
		return nil
	case http.StatusNotFound:
		return errUnknownKind
	case http.StatusUnauthorized:
		return errors.New("the API server refuses the token of the service account: delete the pod, so that it gets a new one")
	case http.StatusForbidden:
		return errForbidden
	}

	// Kubernetes gives Retry-After in seconds, and never as a date.
	if seconds, err := strconv.ParseUint(resp.Header.Get("Retry-After"), 10, 32); err == nil {
		return busyError{retryAfter: min(time.Duration(seconds)*time.Second, maxRetryAfter)}
	}
	return fmt.Errorf("the API server answers with the status %d: check its health", resp.StatusCode)
}
