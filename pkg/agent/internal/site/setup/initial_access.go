package setup

import (
	"fmt"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/plan"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// LoadInitialAccess reads who may do what at a new headquarters; nil: the configuration names no file.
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
