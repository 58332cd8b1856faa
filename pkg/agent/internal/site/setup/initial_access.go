package setup

import (
	"fmt"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/plan"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// LoadInitialAccess reads the file access.initial, which has the roles and grants with which a new
// headquarters starts. It returns nil if the configuration names no such file.
func LoadInitialAccess(cfg *config.Config) (*catalogv1.Access, error) {
	file := cfg.Access.Initial
	if file == "" {
		return nil, nil
	}

	data, err := files.ReadFile(file)
	if err != nil {
		return nil, fmt.Errorf("access.initial: %w", err)
	}
	table, err := plan.ParseInitialAccess(file, data)
	if err != nil {
		return nil, fmt.Errorf("access.initial: %w", err)
	}
	return table, nil
}
