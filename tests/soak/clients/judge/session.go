package main

import (
	"context"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"etcd-syncer/clients/forwarder"
)

const (
	patience          = 3 * time.Minute
	requestsAfterMove = 500
	// Watches that had fallen behind on the primary, and resume on the standby.
	lateWatches = 3
)

// session is one client connection and its history, over any number of moves.
type session struct {
	address   *forwarder.Forwarder
	client    *clientv3.Client
	primary   string
	history   *history
	revisions []int64
	round
}

// round is the state from "begin" to "verdict".
type round struct {
	traffic     *traffic
	watches     []chan []watch
	watching    context.Context
	stopWatches context.CancelFunc
	end         string // The value for endKey.
	before      period // As far as it was archived.
	standby     string
	opened      read
	kept        int64
}

func newSession(primary string) (*session, error) {
	address, err := forwarder.New(primary)
	if err != nil {
		return nil, err
	}
	client, err := connect(address.Address())
	if err != nil {
		return nil, err
	}
	return &session{address: address, client: client, primary: primary, history: newHistory()}, nil
}

func (s *session) begin(pause time.Duration) {
	s.end = fmt.Sprint("end after ", s.history.revision)
	s.watching, s.stopWatches = context.WithCancel(context.Background())
	s.startWatch(s.history.revision + 1)
	s.traffic = startTraffic(s.client, s.revisions, pause)
}

func (s *session) startWatch(from int64) {
	result := make(chan []watch, 1)
	s.watches = append(s.watches, result)
	go func() { result <- follow(s.watching, s.client, from, s.end) }()
}

// archive reads on in the primary's history.
func (s *session) archive() error {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	more, err := periodAfter(ctx, s.primary, max(s.before.last, s.history.revision))
	if err != nil {
		return err
	}
	s.before = period{append(s.before.events, more.events...), more.last}
	return nil
}

func (s *session) move(standby string, kept int64) error {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	direct, err := connect(standby)
	if err != nil {
		return err
	}
	defer direct.Close()
	if s.opened, err = get(ctx, direct, keyPrefix, 0); err != nil {
		return err
	}
	s.standby, s.kept = standby, kept
	s.address.Move(standby)
	// A long outage must not delay the next attempt to connect.
	s.client.ActiveConnection().ResetConnectBackoff()
	for range lateWatches {
		s.startWatch(s.traffic.seenRevision(true) + 1)
	}
	return nil
}

func (s *session) verdict() (verdict, error) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	// A watch that hangs is stopped at the deadline, and has missed events.
	context.AfterFunc(ctx, s.stopWatches)
	if err := s.traffic.stopAfter(ctx, requestsAfterMove); err != nil {
		return verdict{}, err
	}
	if err := s.traffic.write(ctx, write{key: endKey, value: s.end}); err != nil {
		return verdict{}, err
	}
	err := s.archive()
	if err != nil {
		return verdict{}, err
	}
	r := &s.traffic.record
	r.before, r.opened, r.kept = s.before, s.opened, s.kept
	if r.after, err = periodAfter(ctx, s.standby, s.opened.revision); err != nil {
		return verdict{}, err
	}
	for _, result := range s.watches {
		r.watches = append(r.watches, <-result...)
	}
	s.primary, s.revisions = s.standby, s.traffic.revisions
	s.round = round{}
	return check(s.history, r), nil
}
