package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// supply is what headquarters sends to the groups below it.
type supply struct {
	access *catalogv1.Access                    // has the grants, and what fanout has taken over from Harbor
	groups map[string]*adminv1.DescribeResponse // with their subscriptions, as far as somebody asked
}

// describe asks for the subscriptions of the groups of some sites. Those of headquarters get everything.
func (r *replication) describe(ctx context.Context, sites []string) error {
	var open []string
	for _, g := range r.fabric.Groups {
		if r.supply.groups[g.Group] == nil && strings.Contains(g.Group, "/") && among(g, sites) {
			open = append(open, g.Group)
		}
	}
	answers := make([]*adminv1.DescribeResponse, len(open))
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(compareAtOnce)
	for i, group := range open {
		g.Go(func() (err error) {
			answers[i], err = client.Call(ctx, r.agents.Describe, &adminv1.DescribeRequest{Name: "group/" + group})
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return err
	}
	for i, group := range open {
		r.supply.groups[group] = answers[i]
	}
	return nil
}

// among reports whether a group has one of the sites.
func among(g view.Group, sites []string) bool {
	return slices.ContainsFunc(g.Members, func(m view.Member) bool { return slices.Contains(sites, m.Site) })
}

// doubt says why it is not certain what a site shows, and that fanout could deliver there; "": it is.
func doubt(m view.Member) string {
	switch m.State {
	case "unreachable":
		since := ""
		if m.LastContact != nil {
			since = " since " + m.LastContact.UTC().Format(time.DateTime+"Z")
		}
		return m.Site + " does not answer" + since + ": it may show other images than it has reported, and nobody would deliver there"
	case "unknown":
		return m.Site + " has not reported yet what it shows"
	case "degraded":
		return strings.TrimSuffix(fmt.Sprintf("%s is degraded: %s. To fix it, %s", m.Site, m.Reason, m.Mend), ". To fix it, ")
	}
	return ""
}

// lacking says what the sites of a rule would not get from headquarters. selected are the repositories there that the
// rule sends, and patterns also describe later ones. unseen means that the sites did not compare all that is selected.
func (r *replication) lacking(ctx context.Context, x rule, patterns, selected []string) (notes []string, unseen bool, err error) {
	if err := r.describe(ctx, x.sites); err != nil {
		return nil, false, err
	}
	note := func(format string, args ...any) { notes = append(notes, fmt.Sprintf(format, args...)) }
	for _, g := range r.fabric.Groups {
		d := r.supply.groups[g.Group]
		if d == nil || !among(g, x.sites) {
			continue
		}
		granted := func(name string) bool { return catalog.MayHave(r.supply.access, g.Group, name) }
		subscribed := func(name string) bool { return d.Demand == nil || catalog.MatchScope(d.Demand, name) }
		unseen = unseen || slices.ContainsFunc(selected, func(name string) bool { return !granted(name) || !subscribed(name) })
		refused := outside(patterns, selected, granted)
		if len(refused) > 0 {
			note("nobody would deliver %s to %s, since headquarters does not grant it: see fanoutctl access apply", some(refused), g.Group)
		}
		unwanted := outside(patterns, selected, subscribed)
		if len(unwanted) > 0 {
			note("nobody would deliver %s to %s, which does not subscribe to it: add it to subscribe.repositories of all agents there, and restart them",
				some(unwanted), g.Group)
		}
		if keep := int(d.GetKeep()); keep > 0 && r.mostTags(selected) > keep {
			note("%s keeps only the newest tags of each repository (subscribe.keep: %d), and the rule sends all", g.Group, keep)
		}
	}
	return notes, unseen, nil
}

// outside returns what a group does not get: patterns of which it gets nothing or nothing new, and else repositories.
func outside(patterns, repositories []string, gets func(string) bool) (names []string) {
	for _, p := range patterns {
		some := false
		var lacks []string
		for _, name := range repositories {
			switch {
			case !catalog.MatchPatterns([]string{p}, nil, name):
			case gets(name):
				some = true
			default:
				lacks = append(lacks, name)
			}
		}
		// Wildcards match themselves, so a pattern can be compared like a name, unless it has others than these.
		if !strings.ContainsAny(p, `{[?\`) && !gets(p) && (!some || len(lacks) == 0) {
			lacks = []string{p}
		}
		names = append(names, lacks...)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// mostTags returns how many tags one of the repositories has at headquarters at most.
func (r *replication) mostTags(repositories []string) (most int) {
	tags := map[string]int{}
	for _, ref := range r.images {
		if slices.Contains(repositories, ref.Repository) {
			tags[ref.Repository]++
			most = max(most, tags[ref.Repository])
		}
	}
	return most
}
