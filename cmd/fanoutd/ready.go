package main

import (
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
)

const (
	// readyTimeout limits the request to the running agent.
	readyTimeout = 10 * time.Second
	// maxReadyBytes is the maximum size of the agent's response.
	maxReadyBytes = 1 << 20
)

// checkReady asks the running agent with the given configuration file whether it is ready. If it is not, the
// error lists the checks that have not passed.
func checkReady(cmd *cobra.Command, file string) error {
	cfg, err := loadConfig(file, nil)
	if err != nil {
		return err
	}

	scheme := "http"
	if cfg.HTTP.TLS.Cert != "" {
		scheme = "https"
	}
	url := scheme + "://" + cfg.HTTP.Listen + "/readyz?verbose"
	req, err := http.NewRequestWithContext(cmd.Context(), http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	req.Host = "localhost" // the setting http.hosts may not include the agent's listen address

	// The certificate can't be verified, because it is for the names that other machines use.
	transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true}
	client := &http.Client{Transport: transport, Timeout: readyTimeout}
	resp, err := client.Do(req)
	if err != nil {
		return fmt.Errorf("the agent does not answer at http.listen: %w", err)
	}
	defer resp.Body.Close()

	checks := map[string]string{} // by name: "ok", or the reason why the check has not passed
	if err := json.NewDecoder(io.LimitReader(resp.Body, maxReadyBytes)).Decode(&checks); err != nil {
		return fmt.Errorf("%s answers at http.listen, which is not an agent: another program has this address", resp.Status)
	}
	if resp.StatusCode == http.StatusOK {
		_, err := fmt.Fprintf(cmd.OutOrStdout(), "%s: ready\n", cfg.Site)
		return err
	}

	var failedChecks []string
	for _, name := range slices.Sorted(maps.Keys(checks)) {
		if why := checks[name]; why != "ok" {
			failedChecks = append(failedChecks, name+": "+why)
		}
	}
	return errors.New(cfg.Site + " is not ready: " + strings.Join(failedChecks, "; "))
}
