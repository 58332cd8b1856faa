package main

import (
	"net"
	"net/url"

	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/harbor"
)

// hookAddress returns the address at which Harbor probably reaches the webhooks of an agent: that at which other
// agents reach it, also if Harbor is on this machine, since it runs in containers. If there is none, it is one that works
// only on this machine, or "" if Harbor is on another one.
func hookAddress(cfg *config.Config, harborURL string) string {
	listen, port, _ := net.SplitHostPort(cfg.HTTP.Listen)
	host := listen
	if ip := net.ParseIP(host); host == "" || ip != nil && ip.IsUnspecified() || onlyHere(host) {
		host, _, _ = net.SplitHostPort(cfg.Fabric.Advertise)
	}
	if names := cfg.HTTP.Hosts.List(); len(names) > 0 && !cfg.HTTP.HostsOnlyForPage &&
		net.ParseIP(host) == nil && !onlyHere(host) {
		host = names[0] // it answers under no other name
	}
	if onlyHere(host) {
		if u, err := url.Parse(harborURL); err != nil || !onlyHere(u.Hostname()) {
			return ""
		}
		if onlyHere(listen) {
			host = listen
		}
	}
	scheme := "http"
	if cfg.HTTP.TLS.Cert != "" {
		scheme = "https"
	}
	return scheme + "://" + net.JoinHostPort(host, port) + harbor.HookPath
}

// hookDoubt warns of an address that Harbor's containers can't reach; "": there is no doubt.
func hookDoubt(hook string) string {
	if u, err := url.Parse(hook); err != nil || !onlyHere(u.Hostname()) {
		return ""
	}
	return "Warning: if Harbor runs in containers, it can't reach " + hook + ", and pushes wait for the next sweep. Set --webhook to an address of this machine that it can reach."
}

// hookListen returns http.listen, changed if only this machine can reach it and the webhook comes from elsewhere.
func hookListen(cfg *config.Config, hook string) string {
	host, port, _ := net.SplitHostPort(cfg.HTTP.Listen)
	if u, err := url.Parse(hook); err == nil && onlyHere(host) && !onlyHere(u.Hostname()) {
		return net.JoinHostPort("0.0.0.0", port)
	}
	return cfg.HTTP.Listen
}

// onlyHere reports whether a host is the machine itself, whoever uses the name.
func onlyHere(host string) bool {
	ip := net.ParseIP(host)
	return host == "localhost" || ip != nil && ip.IsLoopback()
}
