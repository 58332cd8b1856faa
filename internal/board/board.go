// Package board has the document that says which version of each application runs where. "fanoutctl get versions" and
// the web page display it.
package board

import (
	"time"

	"github.com/fanout-io/fanout/internal/rules/running"
)

// Board has a row for each application, and a column for the top group and for each group directly below it.
type Board struct {
	SchemaVersion int        `json:"schemaVersion"`
	AsOf          *time.Time `json:"asOf,omitempty"`
	// CutOff and NoRoot say why the board may be incomplete, as in the document of the tree.
	CutOff *CutOff `json:"cutOff,omitempty"`
	NoRoot string  `json:"noRoot,omitempty"`

	Columns      []Column      `json:"columns"`
	Applications []Application `json:"applications"`
}

// CutOff is a group without a connection to headquarters.
type CutOff struct {
	Group string     `json:"group"`
	Since *time.Time `json:"since,omitempty"`
}

// Column is a group with the groups below it. The column of the top group has only that group.
type Column struct {
	Group  string  `json:"group"`
	Groups []Group `json:"groups"`
}

// Group is a group with a registry. adminv1.BoardGroup describes the fields.
type Group struct {
	Group        string     `json:"group"`
	Sites        []string   `json:"sites"`
	HasClusters  bool       `json:"hasClusters,omitempty"`
	ClustersAsOf *time.Time `json:"clustersAsOf,omitempty"`
	Error        string     `json:"error,omitempty"`
}

// Application is a row. adminv1.BoardApplication describes the first fields.
type Application struct {
	Name       string `json:"name"`
	Repository string `json:"repository,omitempty"`
	Tag        string `json:"tag,omitempty"`
	// Cells has a cell for each column that has the application, in the order of the columns.
	Cells []Cell `json:"cells"`
}

// Cell is an application in one column.
type Cell struct {
	Group string `json:"group"`
	// Versions are the versions that the sites are known to serve. The most common one comes first.
	Versions []string `json:"versions"`
	// Marks says what is special about the cell, the most important mark first.
	Marks []Mark `json:"marks"`
	// Differs means that the cell has a mark, or another version than most sites have.
	Differs  bool      `json:"differs"`
	Entries  []Entry   `json:"entries"`
	Clusters []Cluster `json:"clusters,omitempty"`
}

// Mark is something that a reader must know about a cell.
type Mark string

// The marks, the most important one first.
const (
	// Behind means that a site does not serve what it should.
	Behind Mark = "behind"
	// Clusters means that a cluster runs another version, or that the version fails there.
	Clusters Mark = "clusters"
	// Unknown means that a site or a cluster is silent, or that a group has not answered about its clusters.
	Unknown Mark = "unknown"
	// Rollout means that a rollout has not finished, or has left its version behind.
	Rollout Mark = "rollout"
	// Mixed means that the sites serve different versions.
	Mixed Mark = "mixed"
)

var marksInOrder = []Mark{Behind, Clusters, Unknown, Rollout, Mixed}

// Entry lists the sites with the same state. adminv1.BoardEntry describes the fields.
type Entry struct {
	Version  string `json:"version"`
	Modified bool   `json:"modified,omitempty"`
	Want     string `json:"want"`
	State    string `json:"state"`
	// Behind means that the sites are known not to serve what they should.
	Behind  bool     `json:"behind,omitempty"`
	Rollout string   `json:"rollout,omitempty"`
	Next    string   `json:"next,omitempty"`
	Phase   string   `json:"phase,omitempty"`
	Sites   []string `json:"sites"`
}

// Cluster is a cluster at which an application is not as it should be. adminv1.BoardCluster describes the fields.
type Cluster struct {
	Group   string `json:"group"`
	Cluster string `json:"cluster"`
	Version string `json:"version"`
	State   string `json:"state"`
}

// IsSilent reports whether the last report of the cluster has expired, or its group has not answered.
func (c Cluster) IsSilent() bool { return c.State == running.Unknown }
