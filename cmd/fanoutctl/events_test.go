package main

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

func (f *fake) Episodes(_ context.Context, r *adminv1.EpisodesRequest) (*adminv1.EpisodesResponse, error) {
	if f.episodes == nil {
		return nil, status.Error(codes.Unimplemented, "unknown method Episodes")
	}
	return f.episodes(r)
}

// aNight is an agent at 8 o'clock. It fails at the second question, and the quota has ended from the third on.
func aNight() *fake {
	at := func(hour int) *timestamppb.Timestamp {
		return timestamppb.New(time.Date(2026, 11, 25, hour, 0, 0, 0, time.UTC))
	}
	outage := func(hour int, group string, count uint32, affected ...string) *catalogv1.Episode {
		return &catalogv1.Episode{Number: uint64(hour), Problem: group, Cause: "unreachable", Group: group, GroupLost: true,
			Count: count, Start: at(hour), LastStart: at(hour), End: at(hour + 1), Affected: affected}
	}
	var calls atomic.Int32
	return &fake{episodes: func(r *adminv1.EpisodesRequest) (*adminv1.EpisodesResponse, error) {
		quota := &catalogv1.Episode{Number: 7, Problem: "q", Cause: "quota", Group: "hq/gd", Site: "gd-a", Summary: "it is used up",
			Count: 1, Start: at(7), LastStart: at(7)}
		if n := calls.Add(1); n == 2 {
			return nil, status.Error(codes.Unavailable, "the agent restarts")
		} else if n > 2 {
			quota.End = at(8)
		}
		since := timestamppb.New(at(8).AsTime().Add(-r.GetLast().AsDuration()))
		return &adminv1.EpisodesResponse{Site: "hq-a", Group: "hq", Since: since, AsOf: at(8), RecordedSince: at(-48),
			Episodes: []*catalogv1.Episode{outage(1, "hq/gd", 1, "hq/gd/sz"),
				outage(3, "hq/hn", 9), outage(4, "hq/hn", 1), outage(5, "hq/hn", 4), quota}}, nil
	}, events: func(_ *adminv1.EventsRequest, s grpc.ServerStreamingServer[adminv1.EventsResponse]) error {
		for _, e := range []*adminv1.EventsResponse{{Time: at(-9), Reason: "Elected"}, {Time: at(1), Reason: "GroupLost"},
			{Time: at(3), Reason: "Published"}} {
			e.Type, e.Site = "Normal", "hq-a"
			if err := s.Send(e); err != nil {
				return err
			}
		}
		return nil
	}}
}

func TestEvents_Since(t *testing.T) {
	const want = `2026-11-25 01:00:00Z  Warning  GroupLost           hq-a        hq/gd: unreachable; affects hq/gd/sz
2026-11-25 02:00:00Z  Normal   GroupBack           hq-a        hq/gd: unreachable ended after 1h00m
2026-11-25 05:00:00Z  Warning  GroupLost           hq-a        hq/hn: unreachable; 3h00m in total, ended 2026-11-25 06:00:00Z  (14 times since 2026-11-25 03:00:00Z)
2026-11-25 07:00:00Z  Warning  ProblemBegan        gd-a        gd-a of hq/gd: quota: it is used up; ongoing, 1h00m so far
`
	if r := runInVirtualTime(t, aNight(), "events", "--since", "7d"); r.out != want || !strings.Contains(r.err, "begins at 2026-11-23 00:00:00Z") {
		t.Errorf("%+v", r)
	}
	for flags, want := range map[string]string{
		"":                                  "Elected GroupLost GroupBack Published GroupLost ProblemBegan",
		"--since 12h --all":                 "GroupLost GroupBack Published GroupLost ProblemBegan",
		"--since 12h --follow --timeout 1m": "GroupLost GroupBack GroupLost ProblemBegan ProblemEnded",
	} {
		r := runInVirtualTime(t, aNight(), strings.Fields("events "+flags)...)
		var reasons []string
		for line := range strings.Lines(r.out) {
			reasons = append(reasons, strings.Fields(line)[3])
		}
		if r.code != exitOK || strings.Join(reasons, " ") != want {
			t.Errorf("%s: %+v", flags, r)
		}
	}
	if r := runInVirtualTime(t, &fake{}, "events", "--since", "12h"); r.code == exitOK || !strings.Contains(r.err, "too old for --since") {
		t.Errorf("an older agent: %+v", r)
	}
	if err := (&eventList{since: "night"}).parseSince(); err == nil {
		t.Error("a word is accepted as a time")
	}
}
