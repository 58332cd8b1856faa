package embedded

import (
	"context"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"
)

// ReclaimOptions describes a collection for a disk that is short of space. registry.ReclaimOptions describes the fields.
type ReclaimOptions struct {
	Grace         time.Duration
	PreviousUntil time.Time
	Uploading     func(repo, id string) bool
	IgnoreKeep    bool
}

// hurried returns a collector that follows some options, and spares the unfinished pushes of clients.
func (c *collector) hurried(o ReclaimOptions) *collector {
	h := *c
	h.grace = min(c.grace, o.Grace)
	h.previousUntil = o.PreviousUntil
	h.keep = func(repo string) (map[string]bool, error) {
		keep := c.pushes.in(repo)
		if c.keep == nil || o.IgnoreKeep {
			return keep, nil
		}
		needed, err := c.keep(repo)
		maps.Copy(keep, needed)
		return keep, err
	}
	if o.IgnoreKeep && c.forget != nil {
		h.forget = func(repo string, digests ...string) error {
			_ = c.forget(repo, digests...) // on a full disk it can't be stored
			return nil
		}
	}
	return &h
}

// Reclaim removes the uploads that nobody continues, and collects garbage unless collections are off.
func (e *Registry) Reclaim(ctx context.Context, o ReclaimOptions) error {
	c := e.garbage.hurried(o)
	uploadsErr := c.removeUploads(c.cutoff(o.Grace), func(repo, id string) bool {
		data, err := os.Stat(filepath.Join(c.repositoryPath(repo), "_uploads", id, dataFile))
		if err != nil || data.Size() == 0 { // it takes no space, and its owner is not known before the first write
			return true
		}
		return c.pushes.in(repo)[id] || o.Uploading != nil && o.Uploading(repo, id)
	})
	if e.cfg.Collect <= 0 {
		return uploadsErr
	}
	got, err := c.run(ctx)
	postponed := ctx.Err() != nil || errors.Is(err, errCollecting) || errors.Is(err, errKeep)
	if !postponed {
		e.report(got, err)
	}
	return errors.Join(uploadsErr, err)
}

// Reclaimable says how many bytes Reclaim could free. registry.Reclaimable describes the fields.
type Reclaimable struct {
	Garbage, Expendable int64
	Previous            map[time.Time]int64
}

// Reclaimable measures what could be removed. expendable selects the tags that the caller is willing to delete.
func (e *Registry) Reclaimable(ctx context.Context, o ReclaimOptions,
	expendable func(repo, tag string) bool) (Reclaimable, error) {
	sum := Reclaimable{Previous: map[time.Time]int64{}}
	if e.cfg.Collect <= 0 {
		return sum, nil
	}
	c := e.garbage.hurried(o)
	repos, err := c.repositories()
	if err != nil {
		return sum, err
	}
	s := survey{needed: map[string]bool{}, tagged: map[string]bool{}, lastServed: map[string]time.Time{}}
	for _, repo := range repos {
		if err := errors.Join(ctx.Err(), s.add(c, repo, expendable)); err != nil {
			return sum, err
		}
	}
	for _, repo := range repos {
		s.followLongLinks(c, repo)
	}
	linked, err := c.linked(ctx)
	for digest := range linked {
		if s.needed[digest] {
			continue
		}
		blob, err := os.Stat(filepath.Join(c.blobPath(digest), dataFile))
		switch lastServed := s.lastServed[digest]; {
		case err != nil:
		case !lastServed.IsZero():
			sum.Previous[lastServed] += blob.Size()
		case s.tagged[digest]:
			sum.Expendable += blob.Size()
		default:
			sum.Garbage += blob.Size()
		}
	}
	return sum, err
}

// survey says what keeps each digest, in all repositories together.
type survey struct {
	needed     map[string]bool      // it must stay
	tagged     map[string]bool      // an expendable tag leads to it
	lastServed map[string]time.Time // when a tag last showed a previous image that has it
}

func (s survey) add(c *collector, repo string, expendable func(repo, tag string) bool) error {
	needed, err := c.keep(repo)
	if err != nil {
		return err
	}
	maps.Copy(s.needed, needed)
	if s.mark(c, repo, needed, expendable) == nil {
		return nil
	}
	// A collection removes nothing from a repository that it can't read.
	layers, err := entries(c.layersPath(repo), linkFile)
	for _, l := range layers {
		s.needed[l.digest] = true
	}
	return err
}

// followLongLinks notes that what keeps a SHA-512 digest also keeps the stored blob.
func (s survey) followLongLinks(c *collector, repo string) {
	links, _ := c.longLinks(repo) // collector.linked reports the error
	for _, digest := range links {
		stored, err := c.readLongLink(repo, digest)
		if err != nil {
			continue
		}
		s.needed[stored] = s.needed[stored] || s.needed[digest]
		s.tagged[stored] = s.tagged[stored] || s.tagged[digest]
		if s.lastServed[digest].After(s.lastServed[stored]) {
			s.lastServed[stored] = s.lastServed[digest]
		}
	}
}

// mark follows the tags of a repository as a collection would after the grace period.
func (s survey) mark(c *collector, repo string, needed map[string]bool, expendable func(repo, tag string) bool) error {
	v := &repositoryView{c: c, repo: repo, named: map[string]named{}, kept: map[string]bool{}}
	later := time.Now().Add(clockSlack)
	if err := v.read(later); err != nil {
		return err
	}
	all := v.tags
	v.tags = slices.DeleteFunc(slices.Clone(all), func(t tagged) bool { return expendable(repo, t.name) })
	if _, err := v.mark(needed, later); err != nil {
		return err
	}
	maps.Copy(s.needed, v.kept)
	for _, t := range all {
		if err := v.keep(t.digest); err != nil {
			return err
		}
	}
	maps.Copy(s.tagged, v.kept)
	return v.eachPrevious(func(image entry) error {
		v.kept = map[string]bool{}
		err := v.keep(image.digest)
		for digest := range v.kept {
			if image.used.After(s.lastServed[digest]) {
				s.lastServed[digest] = image.used
			}
		}
		return err
	})
}
