package main

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/pflag"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/names/hosts"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/join"
	"github.com/fanout-io/fanout/pkg/tree"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// podNamePattern matches the names that the Helm chart gives its pods: the name of the Helm release, a hyphen,
// and a number.
var podNamePattern = regexp.MustCompile(`^([a-z](?:[a-z0-9-]{0,48}[a-z0-9])?)-(0|[1-9][0-9]?)$`)

// helmLine builds the helm command that "token create --helm" prints, which passes a join token to a pod. With
// --image, the command installs a new Helm release. Otherwise it upgrades the existing one.
//
// Each pod is a site, and each Helm release is a group: the release sz has the sites sz-0, sz-1 and so on. In
// this file, "release" always means a Helm release. The methods are called in this order: check, adaptToGroup,
// and, once headquarters has stored the token, command.
type helmLine struct {
	// These fields are the values of the flags. enabled is --helm.
	enabled                          bool
	image, chart, release, namespace string

	// podPrefix is the name of the pods without their number.
	podPrefix string
	// replicas is the number of pods, including the new one.
	replicas int
}

func (h *helmLine) addFlags(f *pflag.FlagSet) {
	f.BoolVar(&h.enabled, "helm", false, "print a helm command, for a site that is a pod such as sz-0")
	f.StringVar(&h.image, "image", "", "with --helm: fanout's image, to install a new release (default: change the release that exists)")
	f.StringVar(&h.chart, "chart", "deploy/helm/fanout", "with --helm: where helm finds the chart")
	f.StringVar(&h.release, "release", "", "with --helm: name of the Helm release (default: that of the site, without its number)")
	f.StringVar(&h.namespace, "namespace", "fanout", "with --helm: namespace of the release")
}

// isInstall reports whether the command installs a new Helm release. That is the case for a new group, and for
// a group that has lost its cluster.
func (h *helmLine) isInstall() bool { return h.image != "" }

// check validates the flags, and derives the names and the number of pods from the site in req.
func (h *helmLine) check(f *pflag.FlagSet, req *adminv1.CreateTokenRequest) error {
	if !h.enabled {
		if slices.ContainsFunc([]string{"image", "chart", "release", "namespace"}, f.Changed) {
			return wrongUsage("--image, --chart, --release and --namespace are only for --helm", "Add --helm.")
		}
		return nil
	}
	if req.GetUser() != "" {
		return wrongUsage("--helm is only for sites", "Leave it out.")
	}

	prefix, number, ok := splitPodName(req.GetSite())
	if !ok {
		return wrongUsage(fmt.Sprintf("--site %q is not the name of a pod", req.GetSite()),
			"Write the name of the Helm release and the number of the pod, such as sz-0 for the first pod of the release sz.")
	}
	if number >= tree.MaxMembers {
		return wrongUsage(fmt.Sprintf("a group can have at most %d pods", tree.MaxMembers), "Their numbers begin with 0.")
	}
	if h.isInstall() && number > 0 {
		return wrongUsage("a new release begins with the pod "+prefix+"-0",
			"To add "+req.GetSite()+" to its release, leave out --image.")
	}

	h.podPrefix = prefix
	h.release = cmp.Or(h.release, prefix)
	h.replicas = number + 1
	return nil
}

// splitPodName splits a name such as "sz-0" into its prefix and its number. ok is false if the chart would not
// give a pod that name.
func splitPodName(name string) (prefix string, number int, ok bool) {
	parts := podNamePattern.FindStringSubmatch(name)
	if parts == nil {
		return "", 0, false
	}
	number, _ = strconv.Atoi(parts[2])
	return parts[1], number, true
}

// adaptToGroup adjusts h and req to the pods that the group already has. If req has no registry hosts, it gets
// the hosts of those pods, because all pods share one Service. It returns an error if the group's members don't
// fit the Helm release.
func (h *helmLine) adaptToGroup(ctx context.Context, c *client.Client, req *adminv1.CreateTokenRequest) error {
	req.ShareHosts = true // Otherwise headquarters would refuse a host that another pod of the group has.

	fabric, err := getTree(ctx, c)
	if err != nil {
		return err
	}

	var members []*adminv1.TreeMember
	for _, g := range fabric.GetGroups() {
		if g.GetGroup() == req.GetGroup() {
			members = g.GetMembers()
		}
	}

	if err := h.coverExistingPods(req.GetGroup(), members); err != nil {
		return err
	}
	if len(req.RegistryHosts) == 0 {
		if req.RegistryHosts, err = commonHosts(members); err != nil {
			return err
		}
	}

	// An upgrade needs a release that exists, and an installation can create only the first pod.
	switch {
	case !h.isInstall() && len(members) == 0:
		return &advice.Error{
			What: req.GetGroup() + " has no pod yet",
			Hint: "To install its release, name fanout's image with --image. If you have done that, wait until " + h.podPrefix + "-0 has joined.",
		}
	case h.isInstall() && h.replicas > 1:
		return &advice.Error{
			What: req.GetGroup() + " has several pods already",
			Hint: "To give one of them a token, leave out --image. If their cluster is gone, run: fanoutctl group forget " + req.GetGroup(),
		}
	}
	return nil
}

// coverExistingPods raises h.replicas so that an upgrade removes none of the group's members. It returns an error
// if a member is not a pod of the release.
func (h *helmLine) coverExistingPods(group string, members []*adminv1.TreeMember) error {
	for _, m := range members {
		prefix, number, isPod := splitPodName(m.GetSite())
		if !isPod || prefix != h.podPrefix {
			return &advice.Error{
				What: fmt.Sprintf("%s has the member %s, which is not a pod of the release %s", group, m.GetSite(), h.release),
				Hint: "A group is one release. Correct --group or --site. If that member is gone, run: fanoutctl group forget " + group,
			}
		}
		h.replicas = max(h.replicas, number+1)
	}
	return nil
}

// commonHosts returns the hosts that all embedded registries of a group have. It returns an error if their
// hosts differ, or if one registry has no host. It ignores the names of Kubernetes Services (*.svc), because
// nodes can't resolve them.
func commonHosts(members []*adminv1.TreeMember) (common []string, err error) {
	for _, m := range members {
		if m.GetRegistryType() != "embedded" {
			continue
		}

		var memberHosts []string
		for _, url := range m.GetRegistryUrls() {
			if host := hosts.OfURL(url); !strings.HasSuffix(host, ".svc") {
				memberHosts = append(memberHosts, host)
			}
		}

		differs := common != nil && !slices.Equal(common, memberHosts)
		if len(memberHosts) == 0 || differs {
			return nil, wrongUsage("--registry-host is missing, and the pods of the group don't all have the same hosts",
				"Name the hosts under which the nodes pull.")
		}
		common = memberHosts
	}
	return common, nil
}

// command returns the helm command line for a token that headquarters has stored.
func (h *helmLine) command(resp *adminv1.CreateTokenResponse, token join.Token) string {
	words := []string{"helm", "upgrade", h.release, h.chart, "-n", h.namespace, "--reuse-values"}
	if h.isInstall() {
		words = []string{"helm", "install", h.release, h.chart, "-n", h.namespace, "--create-namespace"}
	}
	words = append(words,
		"--set", fmt.Sprintf("join.enabled=true,replicas=%d", h.replicas),
		"--set-string", strings.Join(h.stringValues(resp, token), ","))

	for i, word := range words {
		words[i] = phrase.ShellQuote(word)
	}
	return strings.Join(words, " ")
}

// stringValues returns the values of the chart that are strings, each as KEY=VALUE. They must be passed with
// --set-string, because a token can look like a number.
func (h *helmLine) stringValues(resp *adminv1.CreateTokenResponse, token join.Token) (values []string) {
	stored := resp.GetToken()
	registryHosts := stored.GetRegistryHosts()
	helmList := func(items []string) string { return "{" + strings.Join(items, ",") + "}" }

	// An upgrade reuses these values from the installation.
	if h.isInstall() {
		values = append(values, "image="+h.image, "fullnameOverride="+h.podPrefix, "group="+stored.GetGroup())
		if len(registryHosts) > 0 {
			values = append(values, "registry.type=embedded")
		}
	}
	if len(registryHosts) > 0 {
		values = append(values, "expose.hosts="+helmList(registryHosts))
	}

	var caChecksums []string
	for _, sum := range resp.GetAuthorities() {
		caChecksums = append(caChecksums, join.FormatChecksum(sum))
	}
	return append(values,
		"join.addresses="+helmList(resp.GetAddresses()),
		"join.authorities="+helmList(caChecksums),
		"join.tokens."+stored.GetSite()+"="+string(token))
}
