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

// readyTimeout is how long the running agent may take to say whether it is ready.
const readyTimeout = 10 * time.Second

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
	req, err := http.NewRequestWithContext(cmd.Context(), http.MethodGet, scheme+"://"+cfg.HTTP.Listen+"/readyz?verbose", nil)
	if err != nil {
		return err
	}
	req.Host = "localhost" // http.hosts may not list its own address
	// The certificate is for the names that others use.
	transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true}
	resp, err := (&http.Client{Transport: transport, Timeout: readyTimeout}).Do(req)
	if err != nil {
		return fmt.Errorf("the agent does not answer at http.listen: %w", err)
	}
	defer resp.Body.Close()
	checks := map[string]string{}
	if err := json.NewDecoder(io.LimitReader(resp.Body, 1<<20)).Decode(&checks); err != nil {
		return fmt.Errorf("%s answers at http.listen, which is not an agent: another program has this address", resp.Status)
	}
	if resp.StatusCode == http.StatusOK {
		_, err := fmt.Fprintf(cmd.OutOrStdout(), "%s: ready\n", cfg.Site)
		return err
	}

	var missing []string
	for _, name := range slices.Sorted(maps.Keys(checks)) {
		if why := checks[name]; why != "ok" {
			missing = append(missing, name+": "+why)
		}
	}
	return errors.New(cfg.Site + " is not ready: " + strings.Join(missing, "; "))
}
